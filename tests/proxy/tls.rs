//! TLS to clients and to the backend, including a peer that does not use it.

use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};

use hyper::StatusCode;
use test_support::authority::Authority;

use crate::admin::metric;
use crate::harness::{Backend, Proxy, get, wait_until};
use crate::raw::Client;
use crate::server::text;

fn text_of(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Starts a backend that reports how the client connected to the proxy.
fn echo_backend() -> Backend {
    Backend::start(|_, request| {
        let scheme = request.headers()["x-forwarded-proto"].to_str().unwrap();
        text(StatusCode::OK, format!("{scheme} to {}", request.headers()["host"].to_str().unwrap()))
    })
}

#[test]
fn tls_works_for_clients_and_backends() {
    let authority = Authority::new();
    let (certificate, key) = authority.issue("DNS:localhost,IP:127.0.0.1");
    let trusted = authority.certificate();
    let backend = echo_backend();
    let flags = ["--tls-cert", text_of(&certificate), "--tls-key", text_of(&key)];
    let proxy = Proxy::for_backend(&backend, &flags);
    let port = proxy.address.rsplit(':').next().unwrap();
    for (protocol, version) in [("--http2", "2"), ("--http1.1", "1.1")] {
        let output = Command::new("curl")
            .args(["-sS", "--max-time", "60", protocol, "--cacert", text_of(&trusted)])
            .args(["-w", "%{http_version}", &format!("https://localhost:{port}/")])
            .output()
            .expect("curl");
        let reply_text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(reply_text, format!("https to localhost:{port}\n{version}"), "{output:?}");
    }

    // One proxy in front of the other.
    let url = format!("https://localhost:{port}");
    let before = |trusted: &str| {
        Proxy::with_env(Some(("SSL_CERT_FILE", trusted)), &backend, &["--backend", &url])
    };
    let reply = get(&before(text_of(&trusted)).url("/"));
    assert_eq!(reply.status, 200, "{}", String::from_utf8_lossy(&reply.body));
    let stranger = Authority::new();
    let reply = get(&before(text_of(&stranger.certificate())).url("/"));
    let reply_text = String::from_utf8(reply.body).unwrap();
    assert!(reply.status == 502 && reply_text.contains("invalid peer certificate"), "{reply_text}");

    // `openssl req -x509` creates a CA certificate by default.
    let key = trusted.with_extension("key");
    let flags = ["--tls-cert", text_of(&trusted), "--tls-key", text_of(&key)];
    let self_signed = Proxy::for_backend(&backend, &flags);
    let url = self_signed.url("").replace("http:", "https:");
    let proxy =
        Proxy::with_env(Some(("SSL_CERT_FILE", text_of(&trusted))), &backend, &["--backend", &url]);
    let reply_text = String::from_utf8(get(&proxy.url("/")).body).unwrap();
    assert!(reply_text.contains("CA:FALSE"), "{reply_text}");
}

#[test]
fn shutdown_does_not_wait_for_idle_clients() {
    let authority = Authority::new();
    let (certificate, key) = authority.issue("DNS:localhost");
    let mut flags = vec!["--tls-cert", text_of(&certificate), "--tls-key", text_of(&key)];
    flags.extend(["--drain-ms", "600000", "--admin", "127.0.0.1:0"]);
    let mut proxy = Proxy::for_backend(&echo_backend(), &flags);
    let _before_the_handshake = Client::connect(&proxy);
    let after_it = "import socket, ssl, sys\n\
        context = ssl._create_unverified_context()\n\
        context.set_alpn_protocols(['h2'])\n\
        host, port = sys.argv[1].split(':')\n\
        client = context.wrap_socket(socket.create_connection((host, int(port))))\n\
        print(client.selected_alpn_protocol(), flush=True)\n\
        sys.stdin.read()";
    let mut client = Command::new("python3")
        .args(["-c", after_it, &proxy.address])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("python3");
    let mut reply_text = [0; 2];
    client.stdout.as_mut().unwrap().read_exact(&mut reply_text).unwrap();
    assert_eq!(&reply_text, b"h2");
    wait_until("both clients", || metric(&proxy, "onceflight_connections") >= 2);
    proxy.signal("TERM");
    assert_eq!(proxy.exit().code(), Some(0));
    drop(client.stdin.take());
    client.wait().unwrap();
}

#[test]
fn tls_mismatch_is_reported_immediately_and_logged() {
    let backend = echo_backend();
    let plain = Proxy::for_backend(&backend, &[]);
    // These bytes start a TLS handshake.
    let reply_text =
        Client::connect(&plain).send(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03").read_to_end();
    assert!(reply_text.starts_with("HTTP/1.1 400 "), "{reply_text}");
    plain.wait_for_line(
        "WARN: 127.0.0.1 sent HTTPS to this plain HTTP port; use http://, or set --tls-cert",
    );

    let authority = Authority::new();
    let (certificate, key) = authority.issue("DNS:localhost");
    let flags = ["--tls-cert", text_of(&certificate), "--tls-key", text_of(&key)];
    let secure = Proxy::for_backend(&backend, &flags);
    let reply_text =
        Client::connect(&secure).send("GET / HTTP/1.1\r\nhost: x\r\n\r\n").read_to_end();
    assert!(
        reply_text.starts_with("HTTP/1.1 400 ") && reply_text.contains("use https://"),
        "{reply_text}"
    );
    secure.wait_for_line("WARN: 127.0.0.1 sent plain HTTP to this HTTPS port");
    assert_eq!(backend.seen(), 0);
}
