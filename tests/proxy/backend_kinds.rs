//! Backends on Unix sockets, with only HTTP/2, with client certificates, and during a restart.

use std::convert::Infallible;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::Arc;
use std::{fs, thread};

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use test_support::authority::Authority;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::harness::{
    DeadBackend, LIMIT, Proxy, Scratch, get, join_all, read_head, scripted, send_request,
    spawn_clients,
};

/// Responds to each request with its first line.
fn listen_at(socket: &str) {
    let listener = UnixListener::bind(socket).unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().map(Result::unwrap) {
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            write!(&stream, "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{}", head[0]).unwrap();
        }
    });
}

#[test]
fn unix_socket_url_accepts_nginx_syntax() {
    let scratch = Scratch::new();
    let socket = scratch.file();
    listen_at(&socket);
    for (url, expected) in [
        (format!("unix:{socket}"), "/a"),
        (format!("unix://{socket}"), "/a"),
        (format!("http://unix:{socket}"), "/a"),
        (format!("http://unix:{socket}:"), "/a"),
        (format!("http://unix:{socket}:/shop/"), "/shop/a"),
    ] {
        let reply = get(&Proxy::start(&["--backend", &url]).url("/a"));
        assert_eq!(reply.body, format!("GET {expected} HTTP/1.1").as_bytes(), "{url}");
    }
}

#[test]
fn only_gets_wait_for_a_restarting_backend() {
    let scratch = Scratch::new();
    let socket = scratch.file();
    let proxy =
        Proxy::start(&["--backend", &format!("unix:{socket}"), "--restart-wait-ms", "600000"]);
    let url = proxy.url("/a");
    let visitor = spawn_clients(1, move |_| get(&url));
    proxy.wait_for(|line| line.starts_with("WARN: the backend is unavailable"));
    assert_eq!(send_request(Request::post(proxy.url("/orders")).body("tea").unwrap()).status, 502);
    listen_at(&socket);
    assert_eq!(join_all(visitor)[0].body, b"GET /a HTTP/1.1");
}

#[test]
fn interrupted_get_is_retried_exactly_once() {
    let url = scripted(|number, mut stream| {
        read_head(&mut stream);
        if number % 3 == 2 {
            write!(stream, "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{number}").unwrap();
        }
    });
    let proxy = Proxy::start(&["--backend", &url, "--restart-wait-ms", "600000"]);
    assert_eq!(get(&proxy.url("/")).body, b"2");
    assert_eq!(get(&proxy.url("/")).status, 502);
}

#[test]
fn browsers_get_the_error_page_after_the_restart_wait() {
    let (scratch, dead) = (Scratch::new(), DeadBackend::new());
    let file = scratch.file();
    fs::write(&file, "<h1>Back soon</h1>").unwrap();
    let proxy =
        Proxy::start(&["--backend", &dead.url, "--restart-wait-ms", "50", "--error-page", &file]);
    let browse = || {
        send_request(Request::get(proxy.url("/")).header("accept", "text/html").body(()).unwrap())
    };
    let page = browse();
    assert_eq!((page.status, page.header("content-type")), (502, "text/html; charset=utf-8"));
    assert_eq!(page.body, b"<h1>Back soon</h1>");
    assert!(get(&proxy.url("/")).body.starts_with(b"the backend can't be reached"));
    fs::write(&file, "<h1>Back at noon</h1>").unwrap();
    proxy.signal("HUP");
    proxy.wait_for(|line| line.starts_with("INFO: reloaded"));
    assert_eq!(browse().body, b"<h1>Back at noon</h1>");
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Starts an HTTP/2-only backend that echoes the request with gRPC trailers, and returns its port.
fn http_2_backend(tls: Option<TlsAcceptor>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let port = listener.local_addr().unwrap().port();
    let accepting = async move {
        let listener = tokio::net::TcpListener::from_std(listener).unwrap();
        while let Ok((stream, _)) = listener.accept().await {
            match &tls {
                None => serve_connection(stream),
                Some(tls) => tls.accept(stream).await.into_iter().for_each(serve_connection),
            }
        }
    };
    thread::spawn(|| runtime().block_on(accepting));
    port
}

fn serve_connection(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
    let service = service_fn(async |request: Request<Incoming>| {
        let (head, body) = request.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        let reply_text = format!("{} {} {}", head.method, head.uri, body.escape_ascii());
        let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
        let body = Full::<Bytes>::from(reply_text).with_trailers(async { Some(Ok(trailers)) });
        Ok::<_, Infallible>(Response::new(body))
    });
    let http2 = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    tokio::spawn(http2.serve_connection(TokioIo::new(stream), service));
}

/// The client uses cleartext HTTP/2, which is common inside a cluster.
#[test]
fn grpc_call_is_forwarded_with_trailers() {
    let proxy = Proxy::start(&["--backend", &format!("http://127.0.0.1:{}", http_2_backend(None))]);
    let calling = async {
        let stream = TokioIo::new(tokio::net::TcpStream::connect(&proxy.address).await.unwrap());
        let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream);
        let (mut sender, connection) = handshake.await.unwrap();
        tokio::spawn(connection);
        for (key, role) in [(None, "alone"), (Some("1"), "led"), (Some("1"), "replayed")] {
            let call = Request::post("http://shop.example/shop.Shop/Order")
                .header("content-type", "application/grpc")
                .header("te", "trailers");
            let call = key.into_iter().fold(call, |call, key| call.header("idempotency-key", key));
            let response = sender.send_request(call.body(Full::<Bytes>::from("tea")).unwrap());
            let (head, body) = response.await.unwrap().into_parts();
            let body = body.collect().await.unwrap();
            assert_eq!(head.headers["x-onceflight"], role);
            assert_eq!(body.trailers().unwrap()["grpc-status"], "0", "{role}");
            assert_eq!(body.to_bytes(), "POST http://shop.example/shop.Shop/Order tea");
        }
    };
    runtime().block_on(async { timeout(LIMIT, calling).await.unwrap() });
}

#[test]
fn http_2_only_backend_is_supported() {
    let url = format!("http://127.0.0.1:{}/shop", http_2_backend(None));
    let proxy =
        Proxy::start(&["--backend", &url, "--backend-http2", "--backend-host", "a.example"]);
    for _ in 0..2 {
        assert_eq!(get(&proxy.url("/a?b")).body, b"GET http://a.example/shop/a?b ");
    }
}

#[test]
fn client_certificate_is_sent_to_the_backend() {
    let text = |path: &Path| path.to_str().unwrap().to_owned();
    let authority = Authority::new();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority.certificate()).unwrap()).unwrap();
    let (certificate, key) = authority.issue("IP:127.0.0.1");
    let chain = vec![CertificateDer::from_pem_file(certificate).unwrap()];
    #[allow(deprecated, reason = "it is the program's provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(clients.build().unwrap())
        .with_single_cert(chain, PrivateKeyDer::from_pem_file(key).unwrap())
        .unwrap();
    config.alpn_protocols = vec![b"h2".into()];
    let url = format!("https://127.0.0.1:{}", http_2_backend(Some(Arc::new(config).into())));

    let (certificate, key) = authority.issue("DNS:proxy.example");
    let [trusted, certificate, key] =
        [authority.certificate(), certificate, key].map(|it| text(&it));
    let flags = [
        "--backend",
        &url,
        "--backend-http2",
        "--backend-cert",
        &certificate,
        "--backend-key",
        &key,
    ];
    for (flags, status) in [(&flags[..], 200), (&flags[..3], 502)] {
        let proxy = Proxy::spawn(Some(("SSL_CERT_FILE", &trusted)), flags);
        assert_eq!(get(&proxy.url("/")).status, status, "{flags:?}");
    }
}
