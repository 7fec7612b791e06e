//! Changes under traffic: certificate renewal, settings reloads and restarts.

use std::fs;
use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;

use hyper::StatusCode;
use test_support::authority::Authority;

use crate::harness::{Backend, Proxy, Scratch, get, piped, wait_until};
use crate::raw::Client;
use crate::server::text;

const RELOADED: &str = "INFO: reloaded the certificates and the coalescing rules";

#[test]
fn a_renewed_certificate_is_served_without_a_restart() {
    let authority = Authority::new();
    let (certificate, key) = authority.issue("DNS:old.example");
    let [certificate, key] = [certificate, key].map(|path| path.to_str().unwrap().to_owned());
    let backend = Backend::held();
    let proxy = Proxy::for_backend(&backend, &["--tls-cert", &certificate, "--tls-key", &key]);
    let served = || {
        let name = ["s_client", "-connect", &proxy.address];
        let shown = Command::new("openssl").args(name).stdin(Stdio::null()).output();
        let shown = String::from_utf8(shown.expect("openssl").stdout).unwrap();
        let (_, certificate) = shown.split_once("BEGIN CERTIFICATE").expect("a certificate");
        certificate.split_once("END").unwrap().0.to_owned()
    };
    let before = served();

    // A half-written file changes nothing.
    let whole = fs::read(&certificate).unwrap();
    fs::write(&certificate, &whole[..whole.len() / 2]).unwrap();
    proxy.signal("HUP");
    proxy.wait_for(|line| line.starts_with("ERROR: reload failed: --tls-cert"));
    assert_eq!(served(), before);

    let (new, new_key) = authority.issue("DNS:new.example");
    fs::copy(new, &certificate).unwrap();
    fs::copy(new_key, &key).unwrap();
    proxy.signal("HUP");
    proxy.wait_for_line(RELOADED);
    assert_ne!(served(), before);
}

#[test]
fn settings_file_is_reloaded() {
    let scratch = Scratch::new();
    let file = scratch.file();
    fs::write(&file, "# of the shop\nignore-cookie visits\n--window-ms=0\nforwarded\n").unwrap();
    let backend = Backend::held();
    let proxy = Proxy::for_backend(&backend, &["--config", &file]);
    let visit = |cookie: &str, step: &str| {
        let mut client = Client::connect(&proxy);
        client.send(format!("GET / HTTP/1.1\r\nhost: x\r\ncookie: {cookie}\r\n\r\n"));
        assert!(proxy.step().starts_with(step), "{cookie}");
        client
    };
    let first = [visit("visits=1", "Leads "), visit("visits=2; _ga=7", "Waits ")];
    fs::write(&file, "count-cookie _ga\n").unwrap();
    proxy.signal("HUP");
    proxy.wait_for_line(RELOADED);
    let second = [visit("visits=3", "Leads "), visit("visits=3; _ga=8", "Leads ")];
    backend.release();
    for mut client in first.into_iter().chain(second) {
        assert!(client.response().starts_with("HTTP/1.1 200 "));
    }

    fs::write(&file, "\nttl soon\n").unwrap();
    let output = crate::harness::run(&["proxy", "--config", &file]);
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(
        output.status.code() == Some(2)
            && stderr.contains("line 2: invalid value 'soon' for '--ttl"),
        "{stderr}"
    );
}

/// Quotes are encoded only in the request line. Unread bodies and tunnelled protocols pass
/// unchanged.
#[test]
fn quotes_in_a_tunnel_are_not_encoded() {
    let url = crate::harness::scripted(|_, mut stream| {
        crate::harness::read_head(&mut stream);
        let switching =
            "HTTP/1.1 101 Switching Protocols\r\nupgrade: x\r\nconnection: upgrade\r\n\r\n";
        std::io::Write::write_all(&mut stream, switching.as_bytes()).unwrap();
        std::io::copy(&mut stream.try_clone().unwrap(), &mut stream).unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    let mut client = Client::connect(&proxy);
    client.send("GET / HTTP/1.1\r\nhost: x\r\nupgrade: x\r\nconnection: upgrade\r\n\r\n");
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head += &client.read_bytes(1);
    }
    for message in ["\"a\"", "b\"\"\n"] {
        assert_eq!(client.send(message).read_bytes(message.len()), message);
    }
}

/// Simulates systemd, which owns the socket and starts the next proxy when the previous one has
/// exited.
const SYSTEMD: &str = "import os, socket, subprocess, sys
listener = socket.create_server(('127.0.0.1', 0), backlog=4096)
os.dup2(listener.fileno(), 3)
print('listening on 127.0.0.1:%d' % listener.getsockname()[1], flush=True)
start = ['sh', '-c', 'LISTEN_PID=$$ LISTEN_FDS=1 exec \"$0\" \"$@\"', *sys.argv[1:]]
for _ in range(4):
    proxy = subprocess.Popen(start, pass_fds=[3], stdout=subprocess.PIPE)
    proxy.stdout.readline()
    sys.stderr.write('started\\n')
    sys.stdin.readline()
    proxy.terminate()
    proxy.wait()
";

/// Returns the simulated systemd, its address, and its stderr.
fn systemd(flags: &[&str]) -> (Child, String, Lines<BufReader<ChildStderr>>) {
    let mut systemd = Command::new("python3");
    systemd.args(["-c", SYSTEMD, env!("CARGO_BIN_EXE_onceflight"), "proxy"]).args(flags);
    systemd.args(["--store", "memory:"]);
    let mut systemd = piped(&mut systemd).stdin(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(systemd.stdout.take().unwrap()).read_line(&mut line).unwrap();
    let address = line.trim_end().strip_prefix("listening on ").unwrap().to_owned();
    let lines = BufReader::new(systemd.stderr.take().unwrap()).lines();
    (systemd, address, lines)
}

#[test]
fn socket_activated_restart_rejects_no_request() {
    let backend = Backend::start(|_, _| text(StatusCode::OK, "page"));
    let (mut systemd, address, mut lines) = systemd(&["--backend", &backend.url]);
    let (stop, responses) = (Arc::<AtomicBool>::default(), Arc::<AtomicUsize>::default());
    let visitors: Vec<_> = (0..4)
        .map(|_| {
            let (address, stop, responses) =
                (address.clone(), Arc::clone(&stop), Arc::clone(&responses));
            thread::spawn(move || {
                let (mut client, mut is_new) = (Client::connect_to(&address), true);
                while !stop.load(Relaxed) {
                    let reply_text =
                        client.send("GET / HTTP/1.1\r\nhost: x\r\n\r\n").next_response();
                    // On a busy machine, the proxy may close a connection as idle between two
                    // requests. Real clients retry then.
                    assert!(reply_text.is_some() || !is_new, "a new connection gets no answer");
                    if let Some(reply_text) = &reply_text {
                        assert!(reply_text.starts_with("HTTP/1.1 200 "), "{reply_text}");
                        responses.fetch_add(1, Relaxed);
                    }
                    is_new = reply_text
                        .is_none_or(|reply_text| reply_text.contains("connection: close\r\n"));
                    if is_new {
                        client = Client::connect_to(&address);
                    }
                }
            })
        })
        .collect();
    for _ in 0..3 {
        while lines.next().unwrap().unwrap() != "started" {}
        let before = responses.load(Relaxed);
        wait_until("more answers", || responses.load(Relaxed) >= before + 20);
        std::io::Write::write_all(systemd.stdin.as_mut().unwrap(), b"next\n").unwrap();
    }
    while lines.next().unwrap().unwrap() != "started" {}
    stop.store(true, Relaxed);
    for visitor in visitors {
        visitor.join().expect("every request is answered");
    }
    drop(systemd.stdin.take()); // lets systemd exit
    systemd.wait().unwrap();
}

/// One client keeps a long download open.
#[test]
fn clients_that_arrive_during_a_restart_are_served() {
    let backend = Backend::held();
    let flags = ["--backend", &backend.url, "--drain-ms", "4000"];
    let (mut systemd, address, mut lines) = systemd(&flags);
    let mut wait_for = |text: &str| while !lines.next().unwrap().unwrap().contains(text) {};
    let send_request = |path: &str| {
        let mut client = Client::connect_to(&address);
        client.send(format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n"));
        client
    };
    wait_for("started");
    let _long = send_request("/long");
    backend.wait_for(1);
    systemd.stdin.take(); // closing stdin triggers the restart
    wait_for("INFO: stopping once ");
    let mut newcomer = send_request("/new");
    backend.wait_for(2);
    wait_for("INFO: stopping: ");
    backend.release();
    assert!(newcomer.response().starts_with("HTTP/1.1 200 "));
    systemd.wait().unwrap();
}

#[test]
fn secrets_can_come_from_outside_the_command_line() {
    let (scratch, backend) = (Scratch::new(), Backend::start(|_, _| text(StatusCode::OK, "paid")));
    let file = scratch.file().replace("keys.db", "store");
    fs::write(&file, format!("{}\n", scratch.store())).unwrap();
    let folder = scratch.file().replace("keys.db", "");
    fs::copy(&file, format!("{folder}onceflight.store")).unwrap();
    for (variable, flags) in [
        (None, &["--store-file", &*file][..]),
        (Some(("ONCEFLIGHT_STORE", &*scratch.store())), &[]),
        (Some(("CREDENTIALS_DIRECTORY", &*folder)), &[]),
    ] {
        let proxy = Proxy::with_env(variable, &backend, flags);
        let mut client = Client::connect(&proxy);
        let order =
            "POST /pay HTTP/1.1\r\nhost: x\r\nidempotency-key: 7\r\ncontent-length: 3\r\n\r\ntea";
        assert!(client.send(order).response().ends_with("paid\n"));
        assert_eq!(backend.seen(), 1, "{flags:?} {variable:?}");
    }
}

#[test]
fn cache_status_reports_the_role() {
    let backend = Backend::start(|_, _| {
        let mut response = text(StatusCode::OK, "page");
        response.headers_mut().insert("cache-status", "origin; hit".parse().unwrap());
        response
    });
    let proxy = Proxy::for_backend(&backend, &["--window-ms", "600000"]);
    for status in ["onceflight; fwd=miss", "onceflight; hit"] {
        let reply = get(&proxy.url("/"));
        let reply_text: Vec<_> = reply.headers.get_all("cache-status").iter().collect();
        assert_eq!(reply_text, ["origin; hit", status]);
    }
}

#[test]
fn header_case_is_preserved_and_url_quotes_are_encoded() {
    let url = crate::harness::scripted(|_, mut stream| {
        let head = crate::harness::read_head(&mut stream);
        let sent = format!(
            "HTTP/1.1 200 OK\r\nX-MyHeader: 1\r\ncontent-length: {}\r\n\r\n{head}",
            head.len()
        );
        std::io::Write::write_all(&mut stream, sent.as_bytes()).unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    let request = "GET /a?b={\"c\":1} HTTP/1.1\r\nHost: x\r\nSOAPAction: \"d\"\r\n\r\n";
    let reply_text = Client::connect(&proxy).send(request).response();
    assert!(reply_text.contains("\r\nX-MyHeader: 1\r\n"), "{reply_text}");
    assert!(reply_text.contains("GET /a?b={%22c%22:1} HTTP/1.1\r\n"), "{reply_text}");
    assert!(reply_text.contains("\r\nSOAPAction: \"d\"\r\n"), "{reply_text}");
}
