//! Deployment scenarios: Kubernetes rollouts, nginx in front, and changed settings.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, mpsc};
use std::{env, fs, io, thread};

use hyper::StatusCode;

use crate::admin::metric;
use crate::harness::{
    Backend, DeadBackend, LIMIT, Proxy, Scratch, get, join_all, read_head, run, scripted,
    spawn_clients, wait_until,
};
use crate::idempotency::{pay, problem};
use crate::raw::Client;
use crate::server::text;

/// Returns the value after the first `name` in the manual's deployment.
fn manifest_value(name: &str) -> &'static str {
    let manual = include_str!("../../docs/proxy/deploy.md");
    let deployment = manual.split_once("kind: Deployment").unwrap().1;
    deployment.split_once(name).expect(name).1.lines().next().unwrap().trim()
}

/// Returns the path of a probe on the admin address.
fn probe(name: &str) -> &'static str {
    let (path, port) =
        manifest_value(name).split_once("path: ").unwrap().1.split_once(", port: ").unwrap();
    assert_eq!(manifest_value("--admin=:"), port.trim_end_matches('}'));
    path
}

/// Simulates the kubelet with the manual's flags and probes. Only the addresses and the shutdown
/// delay differ.
#[test]
fn rollout_rejects_no_request() {
    let scratch = Scratch::new();
    let socket = scratch.file();
    let site = UnixListener::bind(&socket).unwrap();
    thread::spawn(move || {
        for stream in site.incoming().map(Result::unwrap) {
            BufReader::new(&stream).lines().map(Result::unwrap).find(String::is_empty);
            write!(&stream, "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\nok")
                .unwrap();
        }
    });
    let seconds = |text: &str| text.parse::<u64>().unwrap();
    let ends = (seconds(manifest_value("--shutdown-delay-ms="))
        + seconds(manifest_value("--drain-ms=")))
        / 1000;
    assert!(ends < seconds(manifest_value("terminationGracePeriodSeconds:")));
    assert!(
        manifest_value("--backend=unix:")
            .starts_with(manifest_value("mountPath:").trim_end_matches(['}', ']']))
    );

    let backend = format!("unix:{socket}");
    let flags =
        ["--backend", &backend, "--admin", "127.0.0.1:0", "--log", manifest_value("--log=")];
    let mut proxy = Proxy::start(&[&flags[..], &["--shutdown-delay-ms", "600000"]].concat());
    let probes = |proxy: &Proxy| {
        ["readinessProbe", "livenessProbe"].map(|it| get(&proxy.admin_url(probe(it))).status)
    };
    let request = "GET / HTTP/1.1\r\nhost: x\r\n\r\n";
    let mut balancer = Client::connect(&proxy);
    assert!(!balancer.send(request).response().contains("connection: close"));
    assert_eq!(probes(&proxy), [200, 200]);
    proxy.signal("TERM");
    proxy.wait_for(|line| line.contains("requests are served until then"));
    assert_eq!(probes(&proxy), [503, 200]);
    for mut client in [balancer, Client::connect(&proxy)] {
        let reply_text = client.send(request).read_to_end();
        assert!(
            reply_text.contains("connection: close\r\n") && reply_text.ends_with("ok"),
            "{reply_text}"
        );
    }
    proxy.signal("TERM");
    for line in proxy.end().1 {
        assert!(serde_json::from_str::<serde_json::Value>(&line).is_ok(), "{line}");
    }

    let mut proxy = Proxy::start(&[&flags[..], &["--shutdown-delay-ms", "1"]].concat());
    proxy.signal("TERM");
    assert_eq!(proxy.exit().code(), Some(0));
}

/// nginx uses HTTP/1.0 to its upstreams by default.
#[test]
fn http_1_0_client_disconnect_reaches_the_backend() {
    let (sender, received) = mpsc::channel();
    let url = scripted(move |_, mut stream| {
        read_head(&mut stream);
        sender.send("request").unwrap();
        let _ = stream.read(&mut [0]);
        sender.send("end").unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    let mut nginx = Client::connect(&proxy);
    nginx.send("GET /report HTTP/1.0\r\nhost: x\r\nconnection: close\r\n\r\n");
    assert_eq!(received.recv_timeout(LIMIT), Ok("request"));
    drop(nginx);
    assert_eq!(received.recv_timeout(LIMIT), Ok("end"));
}

#[test]
fn half_closed_http_1_0_client_gets_its_whole_response() {
    let backend = Backend::held();
    let proxy = Proxy::for_backend(&backend, &[]);
    let mut client = Client::connect(&proxy);
    client.send("GET / HTTP/1.0\r\n\r\n").0.shutdown(Shutdown::Write).unwrap();
    assert_eq!(client.read_bytes(1), "H");
    backend.release();
    let reply_text = client.read_to_end();
    assert!(
        reply_text.starts_with("TTP/1.0 200 OK\r\n") && reply_text.ends_with("1: GET / \n"),
        "{reply_text}"
    );
}

#[test]
fn check_works_beside_a_running_proxy_and_creates_nothing() {
    let (scratch, dead) = (Scratch::new(), DeadBackend::new());
    let running = Proxy::start(&["--backend", &dead.url]);
    let store = scratch.store();
    let right = [
        "proxy",
        "--check",
        "--backend",
        &dead.url,
        "--listen",
        &running.address,
        "--store",
        &store,
    ];
    assert_eq!(run(&right).status.code(), Some(0));
    assert!(!Path::new(&scratch.file()).exists());
    for (wrong, expected) in [
        (&["--backend", "ftp://a"][..], "--backend: "),
        (&["--admin", "8081"], "isn't an address"),
        (&["--store", "nowhere:"], "there is no store for this URL"),
        (&["--store", "sqlite:/no/such/folder/keys.db"], "/no/such/folder"),
        (&["--error-page", "/no/such/file"], "--error-page: /no/such/file"),
        (&["--tls-cert", "/no/such/file", "--tls-key", "key"], "--tls-cert: /no/such/file"),
        (
            &["--backend-cert", "/no/such/file", "--backend-key", "key"],
            "--backend-cert: /no/such/file",
        ),
        (&["--public", "blog"], "'--public <PATHS>': expected one URL path"),
        (&["--caller-cookie", "*_id"], "expected one cookie name"),
    ] {
        let output = run(&[&right[..], wrong, &["--log", "json"]].concat());
        let lines = output.stderr.lines().map(|line| serde_json::from_str(&line.unwrap()).unwrap());
        let last: serde_json::Value = lines.last().unwrap();
        assert!(
            !output.status.success() && last["message"].as_str().unwrap().contains(expected),
            "{last}"
        );
    }
}

#[test]
fn reload_names_flags_that_need_a_restart() {
    let (scratch, dead) = (Scratch::new(), DeadBackend::new());
    let file = scratch.file();
    fs::write(&file, "ttl 1h\nlease 10s\nvia\npublic /a\n").unwrap();
    let proxy = Proxy::start(&["--backend", &dead.url, "--config", &file]);
    fs::write(&file, "ttl 2h\nlease=10s\nobserve\npublic '/b/*'\ncount-cookie a\n").unwrap();
    proxy.signal("HUP");
    proxy.wait_for_line("WARN: these changed flags need a restart: --observe, --ttl, --via");
}

#[test]
fn metrics_count_statuses_and_undecided_keys() {
    let scratch = Scratch::new();
    let backend = Backend::start(|_, _| text(StatusCode::INTERNAL_SERVER_ERROR, ""));
    let flags = ["--admin", "127.0.0.1:0", "--at-most-once", "--store", &scratch.store()];
    let proxy = Proxy::for_backend(&backend, &flags);
    get(&proxy.url("/"));
    pay(&proxy.url("/"), "1", "tea");
    assert_eq!(problem(&pay(&proxy.url("/"), "1", "tea")), "outcome-unknown");
    assert_eq!(metric(&proxy, "onceflight_responses_total{status=\"500\"}"), 2);
    assert_eq!(metric(&proxy, "onceflight_responses_total{status=\"409\"}"), 1);
    // The metric is omitted while the store is slow.
    wait_until("the count", || {
        let page = String::from_utf8(get(&proxy.admin_url("/metrics")).body).unwrap();
        page.contains("\nonceflight_undecided_keys 1\n")
    });
}

#[test]
fn retry_may_differ_in_ignored_fields() {
    let backend = Backend::start(|_, _| text(StatusCode::OK, ""));
    let proxy =
        Proxy::for_backend(&backend, &["--ignore-field", "sent_at", "--ignore-field", "try"]);
    for (body, role) in [
        (r#"{"item":"tea","sent_at":1,"try":1}"#, "led"),
        (r#"{"item":"tea","sent_at":2,"try":2}"#, "replayed"),
        (r#"{"item":"milk","sent_at":1,"try":1}"#, "refused"),
    ] {
        let order = hyper::Request::post(proxy.url("/")).header("idempotency-key", "1");
        let order = order.header("content-type", "application/json").body(body).unwrap();
        assert_eq!(crate::harness::send_request(order).role(), role, "{body}");
    }
}

#[test]
fn store_files_are_private_to_their_owner() {
    let scratch = Scratch::new();
    let backend = Backend::start(|_, _| text(StatusCode::OK, ""));
    let proxy = Proxy::for_backend(&backend, &["--store", &scratch.store()]);
    pay(&proxy.url("/"), "1", "tea");
    for end in ["", "-wal", "-shm"] {
        let mode = fs::metadata(scratch.file() + end).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{end}");
    }
}

/// Starts a relay to Redis that forwards nothing while `is_cut` is set, and returns its URL.
fn redis_relay(is_cut: &Arc<AtomicBool>) -> String {
    let url = env::var("ONCEFLIGHT_TEST_REDIS").expect("run this under `scripts/servers.sh run`");
    let redis = url.rsplit(['@']).next().unwrap().trim_start_matches("redis://");
    let redis = redis.split(['/', '?']).next().unwrap().to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = url.replace(&redis, &listener.local_addr().unwrap().to_string());
    let is_cut = Arc::clone(is_cut);
    let relay = move |mut from: TcpStream, mut to: TcpStream| -> io::Result<()> {
        let mut bytes = [0; 4096];
        while let Ok(len @ 1..) = from.read(&mut bytes)
            && !is_cut.load(SeqCst)
        {
            to.write_all(&bytes[..len])?;
        }
        to.shutdown(Shutdown::Both).and(from.shutdown(Shutdown::Both))
    };
    thread::spawn(move || {
        for client in listener.incoming().map(Result::unwrap) {
            let server = TcpStream::connect(&redis).unwrap();
            for (from, to) in [(&client, &server), (&server, &client)] {
                let (relay, from, to) =
                    (relay.clone(), from.try_clone().unwrap(), to.try_clone().unwrap());
                thread::spawn(move || relay(from, to));
            }
        }
    });
    url
}

#[test]
fn shutdown_waits_for_redis_to_store_a_delivered_response() {
    let is_cut = Arc::<AtomicBool>::default();
    let store = redis_relay(&is_cut);
    let backend = Backend::held();
    let flags = ["--store", &store, "--at-most-once", "--lease", "10m", "--drain-ms", "600000"];
    let mut old = Proxy::for_backend(&backend, &flags);
    let key = format!("{:?}-{store}", std::time::SystemTime::now()).replace(' ', "");
    let (url, first) = (old.url("/"), key.clone());
    let customer = spawn_clients(1, move |_| pay(&url, &first, "tea"));
    backend.wait_for(1);
    is_cut.store(true, SeqCst);
    backend.release();
    assert_eq!(join_all(customer)[0].status, 200);
    old.signal("TERM");
    old.wait_for(|line| line.starts_with("INFO: waiting for the store"));
    is_cut.store(false, SeqCst);
    assert_eq!(old.exit().code(), Some(0));
    assert_eq!(pay(&Proxy::for_backend(&backend, &flags).url("/"), &key, "tea").role(), "replayed");
}
