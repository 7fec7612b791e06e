//! The command line, shutdown and the demonstration.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};

use hyper::StatusCode;

use crate::admin::metric;
use crate::harness::{
    Backend, DeadBackend, LIMIT, Proxy, Steps, get, join_all, run, spawn_clients,
};
use crate::idempotency::pay;
use crate::raw::Client;
use crate::server::text;

const STOPPING: &str = "INFO: stopping: finishing the requests in flight";

#[test]
fn sigterm_finishes_requests_in_flight() {
    let backend = Backend::held();
    let mut proxy = Proxy::for_backend(&backend, &[]);
    let mut idle = TcpStream::connect(&proxy.address).unwrap();
    idle.set_read_timeout(Some(LIMIT)).unwrap();
    let url = proxy.url("/");
    let clients = spawn_clients(4, move |_| get(&url));
    assert_eq!(proxy.steps(4), Steps { leads: 1, waits: 3, replays: 0, alone: 0 });
    backend.wait_for(1);
    proxy.signal("TERM");
    proxy.wait_for_line(STOPPING);
    assert!(TcpStream::connect(&proxy.address).is_err(), "it still accepts");
    assert_eq!(idle.read(&mut [0]).unwrap(), 0, "an idle connection is closed");

    backend.release();
    for reply in join_all(clients) {
        assert_eq!((reply.status, reply.header("connection")), (200, "close"));
    }
    assert_eq!(proxy.exit().code(), Some(0));
}

#[test]
fn shutdown_waits_for_requests_until_the_drain_timeout() {
    let backend = Backend::held();
    let mut proxy = Proxy::for_backend(&backend, &[]);
    let mut sender = Client::connect(&proxy);
    sender.send("POST / HTTP/1.1\r\nhost: x\r\nexpect: 100-continue\r\ncontent-length: 2\r\n\r\n");
    assert_eq!(sender.read_bytes(12), "HTTP/1.1 100");
    proxy.signal("TERM");
    proxy.wait_for_line(STOPPING);
    backend.release();
    assert!(sender.send("ab").read_to_end().ends_with("\r\n\r\n1: POST / ab\n"));
    assert_eq!(proxy.exit().code(), Some(0));

    backend.hold();
    let mut proxy = Proxy::for_backend(&backend, &["--drain-ms", "50"]);
    let mut client = Client::connect(&proxy);
    client.send("GET / HTTP/1.1\r\nhost: x\r\n\r\n");
    backend.wait_for(2);
    proxy.signal("TERM");
    assert_eq!(proxy.exit().code(), Some(0));
    backend.release();
}

#[test]
fn connection_over_the_limit_waits() {
    let backend = Backend::start(|_, _| text(StatusCode::OK, ""));
    let proxy = Proxy::for_backend(&backend, &["--max-connections", "2", "--admin", "127.0.0.1:0"]);
    let request = "GET / HTTP/1.1\r\nhost: x\r\n\r\n";
    let mut open = [(); 2].map(|()| Client::connect(&proxy));
    for client in &mut open {
        assert_eq!(client.send(request).read_bytes(12), "HTTP/1.1 200");
    }
    let mut third = Client::connect(&proxy);
    third.send(request);
    // The kernel accepts the third connection, but the proxy does not serve it yet.
    assert_eq!(metric(&proxy, "onceflight_connections"), 2);
    assert_eq!(backend.seen(), 2);
    let [first, _second] = open;
    drop(first);
    assert_eq!(third.read_bytes(12), "HTTP/1.1 200");
}

#[test]
fn key_over_the_in_flight_limit_is_503() {
    let backend = Backend::held();
    let proxy = Proxy::for_backend(&backend, &["--max-in-flight", "1"]);
    // At the limit, a request without a key is forwarded without coalescing.
    let (a, b) = (proxy.url("/a"), proxy.url("/b"));
    let first = spawn_clients(2, move |number| get([&a, &b][number]));
    backend.wait_for(2);
    // Keyed requests have their own count.
    let url = proxy.url("/");
    let second = spawn_clients(1, move |_| pay(&url, "1", ""));
    backend.wait_for(3);
    let rejected = pay(&proxy.url("/"), "2", "");
    assert_eq!(
        (rejected.status, rejected.role(), rejected.header("retry-after")),
        (503, "refused", "1")
    );
    backend.release();
    assert_eq!((join_all(first)[0].status, join_all(second)[0].status), (200, 200));
}

#[test]
fn second_signal_exits_immediately() {
    let backend = Backend::held();
    let mut proxy = Proxy::for_backend(&backend, &[]);
    let mut client = TcpStream::connect(&proxy.address).unwrap();
    write!(client, "GET / HTTP/1.1\r\nhost: x\r\n\r\n").unwrap();
    backend.wait_for(1);
    proxy.signal("TERM");
    proxy.wait_for_line(STOPPING);
    proxy.signal("TERM");
    assert_eq!(proxy.exit().code(), Some(1));
}

#[test]
fn sigint_ends_an_idle_proxy() {
    let backend = DeadBackend::new();
    let mut proxy = Proxy::start(&["--backend", &backend.url]);
    proxy.signal("INT");
    assert_eq!(proxy.exit().code(), Some(0));
}

#[test]
fn demo_prints_its_counts_and_exits() {
    let output = run(&["proxy", "--demo-exit"]);
    let printed = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(0), "{printed}");
    assert!(printed.starts_with("listening on 127.0.0.1:"), "{printed}");
    for line in [
        "64 arrived, 63 waited; 1 of 64 reached the backend; 64 answered",
        "60 arrived, 57 waited; 3 of 60 reached the backend; 60 answered",
        "waited; 2 of 64 reached the backend; 64 answered",
        "64 arrived, 0 waited; 0 of 64 reached the backend; 64 answered",
    ] {
        assert!(printed.contains(line), "{printed}");
    }
    assert!(!printed.contains('\x1b'), "not a terminal: {printed}");
    let log = String::from_utf8(output.stderr).unwrap();
    assert!(!log.contains("weigher"), "a user cannot configure the internal tables: {log}");
}

#[test]
fn a_wrong_command_line_is_explained() {
    for (wrong, expected) in [
        (&["proxy", "--nonsense"][..], "unexpected argument '--nonsense'"),
        (&["proxy", "--bakend", "x"], "a similar argument exists: '--backend'"),
        (&["proxy", "--backend", "ftp://127.0.0.1"], "--backend: expected http://"),
        (&["proxy", "--backend", "http://127.0.0.1:90000"], "--backend: 90000 is not a port"),
        (&["proxy", "--backend", "http://[::1]:90a0/shop"], "--backend: "),
        (&["proxy", "--backend-host", "http://x"], "'--backend-host <HOST>': expected a host"),
        (&["proxy", "--store", "sqlite:/tmp/shop.db\r"], "Windows line ends"),
        (&["proxy", "--tls-cert", "cert.pem"], "--tls-cert and --tls-key must be used together"),
        (
            &["proxy", "--at-most-once", "--take-over"],
            "--at-most-once cannot be used with --take-over",
        ),
        (&["proxy", "--log", "xml"], "possible values: text, json"),
        (&["proxy", "--backend", "127.0.0.1:80"], "--backend: "),
        (&["proxy", "--window-ms", "soon"], "'soon' for '--window-ms <MS>': expected a time"),
        (&["proxy", "--ignore-header", "not a name"], "'--ignore-header <NAME>'"),
        (
            &["proxy", "--ignore-header", "Cookie"],
            "cookie identifies the caller or selects a variant",
        ),
        (
            &["proxy", "--ignore-header", "if-match"],
            "if-match identifies the caller or selects a variant",
        ),
        (&["proxy", "--coalesce", "get,pots"], "\"pots\" is not a method"),
        (&["proxy", "--coalesce", " , "], "--coalesce get,head,post"),
        (&["proxy", "--coalesce"], "--coalesce"),
        (&["proxy", "--ttl", "5 apples"], "'--ttl <TIME>': expected a time"),
        (&["proxy", "--max-body", "lots"], "'--max-body <BYTES>': expected a size"),
        (
            &["proxy", "--backend", "http://127.0.0.1:1", "--listen", "8080"],
            "isn't an address such as",
        ),
        (&["proxy", "--alias", "shop.example"], "add an --alias for each other host name"),
        (&["proxy", "--lease", "0s"], "--lease must be longer than 0"),
        (&["proxy", "--store", "nowhere:"], "there is no store for this URL"),
        (
            &["proxy", "--store", "redis://127.0.0.1:1", "--max-kept", "1000"],
            "--max-kept applies only to SQLite and to --store memory:",
        ),
        (&["proxy", "--max-connections", "0"], "--max-connections must be at least 1"),
        (&["proxy", "--max-body-memory", "1000"], "--max-body-memory must be at least twice"),
        (&["proxy", "--max-body", "1000000000"], "--max-body-memory must be at least twice"),
        (&["proxy", "extra"], "extra"),
        (&["check"], "<URL>"),
        (&["check", "ftp://127.0.0.1/"], "expected http://"),
        (&["check", "127.0.0.1", "--method", "GET"], "--method must be POST"),
        (&["check", "127.0.0.1", "--parallel", "101"], "--parallel must be between 2 and 100"),
        (&["check", "127.0.0.1", "--header", "a"], "expected 'NAME: VALUE'"),
        (&["check", "127.0.0.1", "--header", "Idempotency-Key: a"], "generates its own key"),
        (&["check", "127.0.0.1", "--body-file", "/no/such/file"], "--body-file: /no/such/file"),
        (&["nonsense"], "unrecognized subcommand 'nonsense'"),
        (&[], "Usage: onceflight <COMMAND>"),
    ] {
        let output = run(wrong);
        assert_eq!(output.status.code(), Some(2), "{wrong:?}");
        let printed = String::from_utf8(output.stderr).unwrap();
        assert!(printed.contains(expected) && printed.contains("--help"), "{wrong:?}: {printed}");
    }
    let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let backend = DeadBackend::new();
    let output = run(&["proxy", "--backend", &backend.url, "--listen", &address]);
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8(output.stderr).unwrap().contains(&address));
}

/// Only the cores of one proxy may share an address.
#[test]
fn a_second_proxy_at_the_same_address_doesnt_start() {
    let backend = DeadBackend::new();
    let proxy = Proxy::start(&["--backend", &backend.url]);
    let output = run(&["proxy", "--backend", &backend.url, "--listen", &proxy.address]);
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn help_and_version_are_printed() {
    for (arguments, expected) in [
        (&["--help"][..], "Usage: onceflight <COMMAND>"),
        (&["--version"], concat!("onceflight ", env!("CARGO_PKG_VERSION"))),
        (&["proxy", "--help"], "Usage: onceflight proxy"),
        (&["help"], "Usage: onceflight <COMMAND>"),
        (&["help", "proxy"], "Usage: onceflight proxy"),
        (&["check", "--help"], "Usage: onceflight check"),
        (&["inspect", "--help"], "Usage: onceflight inspect"),
        (&["evict", "-h"], "Usage: onceflight evict"),
        (&["purge", "--help"], "Usage: onceflight purge"),
    ] {
        let output = run(arguments);
        assert_eq!(output.status.code(), Some(0), "{arguments:?}");
        assert!(String::from_utf8(output.stdout).unwrap().contains(expected), "{arguments:?}");
    }
}
