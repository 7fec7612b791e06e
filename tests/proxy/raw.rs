//! Byte-level tests of framing, request targets and connection handling.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt, Empty};
use hyper::body::Bytes;
use hyper::client::conn::http2::{self, SendRequest};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use socket2::{Domain, Socket, Type};
use test_support::authority::Authority;
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use crate::harness::{Backend, LIMIT, Proxy};
use crate::server::text;

/// A client that sends raw bytes.
pub struct Client(pub TcpStream);

impl Client {
    pub fn connect(proxy: &Proxy) -> Self {
        Self::connect_to(&proxy.address)
    }

    pub fn connect_to(address: &str) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(LIMIT)).unwrap();
        Self(stream)
    }

    /// Connects from the address 127.0.0.`last`.
    pub fn connect_from(last: u8, proxy: &Proxy) -> Self {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, last], 0)).into()).unwrap();
        socket.connect(&proxy.address.parse::<SocketAddr>().unwrap().into()).unwrap();
        socket.set_read_timeout(Some(LIMIT)).unwrap();
        Self(socket.into())
    }

    pub fn send(&mut self, bytes: impl AsRef<[u8]>) -> &mut Self {
        // A request that is rejected early may be closed before it is written completely.
        let _ = self.0.write_all(bytes.as_ref());
        self
    }

    /// Half-closes the connection, and reads until EOF.
    pub fn finish(&mut self) -> String {
        let _ = self.0.shutdown(Shutdown::Write);
        self.read_to_end()
    }

    /// Reads until the proxy closes the connection.
    pub fn read_to_end(&mut self) -> String {
        let mut reply_text = Vec::new();
        self.0.read_to_end(&mut reply_text).expect("the proxy closes");
        String::from_utf8_lossy(&reply_text).into_owned()
    }

    /// Reads the next response, which must have a `Content-Length`.
    pub fn response(&mut self) -> String {
        let mut reply_text = String::new();
        while !reply_text.ends_with("\r\n\r\n") {
            reply_text += &self.read_bytes(1);
        }
        let length = reply_text.lines().find_map(|line| line.strip_prefix("content-length: "));
        let length = length.expect("a length").parse().unwrap();
        reply_text + &self.read_bytes(length)
    }

    /// Reads the next response, or returns `None` if the proxy has closed the idle connection.
    pub fn next_response(&mut self) -> Option<String> {
        let mut first = [0];
        match self.0.read(&mut first) {
            Ok(1) => Some(char::from(first[0]).to_string() + &self.response()),
            _ => None,
        }
    }

    /// Reads exactly `len` bytes.
    pub fn read_bytes(&mut self, len: usize) -> String {
        let mut reply_text = vec![0; len];
        self.0.read_exact(&mut reply_text).unwrap();
        String::from_utf8(reply_text).unwrap()
    }
}

/// Starts a backend that echoes each request.
fn echo_backend() -> Backend {
    Backend::start(|_, request| {
        let body = String::from_utf8_lossy(request.body());
        let host = request.headers()["host"].to_str().unwrap();
        text(StatusCode::OK, format!("{} {} of {host}: {body}", request.method(), request.uri()))
    })
}

#[test]
fn ambiguous_framing_is_rejected_and_closes_the_connection() {
    let backend = echo_backend();
    let proxy = Proxy::for_backend(&backend, &[]);
    let smuggled = "GET /smuggled HTTP/1.1\r\nhost: x\r\n\r\n";
    for (what, head, body) in [
        ("two lengths", "content-length: 5\r\ncontent-length: 6", "hello"),
        ("a list of lengths", "content-length: 5, 5", "hello"),
        ("a signed length", "content-length: +5", "hello"),
        ("a negative length", "content-length: -1", "hello"),
        ("a hexadecimal length", "content-length: 0x5", "hello"),
        ("an empty length", "content-length:", "hello"),
        ("a length beyond all numbers", "content-length: 99999999999999999999", "hello"),
        ("another coding", "transfer-encoding: gzip", "hello"),
        ("a coding before chunks", "transfer-encoding: gzip, chunked", "0\r\n\r\n"),
        ("chunks twice", "transfer-encoding: chunked, chunked", "0\r\n\r\n"),
        (
            "two lines of chunks",
            "transfer-encoding: chunked\r\ntransfer-encoding: chunked",
            "0\r\n\r\n",
        ),
        ("two codings", "transfer-encoding: chunked\r\ntransfer-encoding: identity", "0\r\n\r\n"),
        ("a disguised coding", "transfer-encoding: \x0bchunked", "0\r\n\r\n"),
        ("a space before the colon", "content-length : 5", "hello"),
        ("a folded header", "x-a: b\r\n c: d\r\ncontent-length: 5", "hello"),
        ("a bare carriage return", "x-a: b\rcontent-length: 5", "hello"),
        ("NUL in a value", "x-a: b\0c", ""),
        ("a second host", "host: y", ""),
        ("no size", "transfer-encoding: chunked", "\r\nhello\r\n0\r\n\r\n"),
        ("a size of something else", "transfer-encoding: chunked", "g\r\nhello\r\n0\r\n\r\n"),
        ("a signed size", "transfer-encoding: chunked", "+5\r\nhello\r\n0\r\n\r\n"),
        ("a prefixed size", "transfer-encoding: chunked", "0x5\r\nhello\r\n0\r\n\r\n"),
        (
            "a size that overflows",
            "transfer-encoding: chunked",
            "10000000000000005\r\nhello\r\n0\r\n\r\n",
        ),
        ("a size with a bare line feed", "transfer-encoding: chunked", "5\nhello\r\n0\r\n\r\n"),
        ("a chunk longer than its size", "transfer-encoding: chunked", "4\r\nhello\r\n0\r\n\r\n"),
        ("a chunk shorter than its size", "transfer-encoding: chunked", "6\r\nhello\r\n0\r\n\r\n"),
        ("something behind the size", "transfer-encoding: chunked", "5 5\r\nhello\r\n0\r\n\r\n"),
    ] {
        let request = format!("POST / HTTP/1.1\r\nhost: x\r\n{head}\r\n\r\n{body}{smuggled}");
        let reply_text = Client::connect(&proxy).send(request).finish();
        assert!(reply_text.starts_with("HTTP/1.1 400 Bad Request\r\n"), "{what}: {reply_text}");
        assert_eq!(reply_text.matches("\r\ndate: ").count(), 1, "{what}: {reply_text}");
        assert!(reply_text.contains("connection: close\r\n"), "{what}: {reply_text}");
    }
    assert_eq!(backend.seen(), 0);
}

/// Chunked encoding overrides a length. An intermediary that used the length would see another
/// request in the following bytes, so they must not be served.
#[test]
fn no_request_is_read_after_a_body_with_two_lengths() {
    let backend = echo_backend();
    let proxy = Proxy::for_backend(&backend, &[]);
    let smuggled = "GET /smuggled HTTP/1.1\r\nhost: x\r\n\r\n";
    for lengths in [
        "content-length: 5\r\ntransfer-encoding: chunked",
        "transfer-encoding: chunked\r\ncontent-length: 5",
    ] {
        let request = format!("POST / HTTP/1.1\r\nhost: x\r\n{lengths}\r\n\r\n0\r\n\r\n{smuggled}");
        let reply_text = Client::connect(&proxy).send(request).finish();
        assert!(
            reply_text.starts_with("HTTP/1.1 200 OK\r\n")
                && reply_text.ends_with("POST / of x: \n"),
            "{reply_text}"
        );
        assert!(reply_text.contains("connection: close\r\n"), "{reply_text}");
    }
    assert_eq!(backend.seen(), 2);
}

#[test]
fn malformed_request_is_400() {
    let backend = echo_backend();
    let proxy = Proxy::for_backend(&backend, &[]);
    for request in [
        "nonsense\r\n\r\n",
        &"\r\n".repeat(17),
        "GET /\r\n\r\n",
        "GET / HTTP/1.1\r\n\r\n",
        "GET / HTTP/2.0\r\nhost: x\r\n\r\n",
        "GET  / HTTP/1.1\r\nhost: x\r\n\r\n",
        "GET x HTTP/1.1\r\nhost: x\r\n\r\n",
        "GET http://user@x/ HTTP/1.1\r\nhost: x\r\n\r\n",
        "GET http://x/ HTTP/1.1\r\n\r\n",
        "GET http://x:y/ HTTP/1.1\r\nhost: x\r\n\r\n",
        "GET https://x/ HTTP/1.1\r\nhost: x\r\n\r\n",
        "CONNECT x:80 HTTP/1.1\r\nhost: x\r\n\r\n",
        "OPTIONS * HTTP/1.1\r\nhost: x\r\n\r\n",
        "GET / HTTP/1.1\r\nhost: x\r\nno colon\r\n\r\n",
        "GET / HTTP/1.1\r\nhost: x\r\n: no name\r\n\r\n",
        "GET / HTTP/1.0\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n",
    ] {
        let reply_text = Client::connect(&proxy).send(request).finish();
        assert!(reply_text.starts_with("HTTP/1.1 400 Bad Request\r\n"), "{request}: {reply_text}");
        assert!(!reply_text.ends_with("\r\n\r\n"), "{request}: the response has no explanation");
    }
    // A client that half-closes within a request gets an error. One that sends nothing gets none.
    for cut in [
        "GET / HTTP/1.1\r\nho",
        "POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 9\r\n\r\nfour",
        "POST / HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n5\r\nfour",
    ] {
        let reply_text = Client::connect(&proxy).send(cut).finish();
        assert!(reply_text.starts_with("HTTP/1.1 400 "), "{cut}: {reply_text}");
    }
    assert_eq!(Client::connect(&proxy).finish(), "");
    assert_eq!(backend.seen(), 0);
}

#[test]
fn head_size_is_limited() {
    let backend = echo_backend();
    let proxy = Proxy::for_backend(&backend, &[]);
    let long = format!("GET / HTTP/1.1\r\nhost: x\r\nx-long: {}\r\n\r\n", "y".repeat(70_000));
    let many = format!("GET / HTTP/1.1\r\nhost: x\r\n{}\r\n", "x-many: y\r\n".repeat(200));
    let endless = "GET / HTTP/1.1\r\nx-endless: ".to_owned() + &"y".repeat(90_000);
    for request in [long, many, endless] {
        let reply_text = Client::connect(&proxy).send(request).finish();
        assert!(
            reply_text.starts_with("HTTP/1.1 431 ") && reply_text.contains("100 headers"),
            "{reply_text}"
        );
    }
    let line = "POST / HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n5;".to_owned();
    let reply_text = Client::connect(&proxy).send(line + &"y".repeat(90_000)).finish();
    assert!(reply_text.starts_with("HTTP/1.1 400 "), "{reply_text}");
    assert_eq!(backend.seen(), 0);
}

/// Returns a proxy, and an HTTP/2 connection to it with a 1 KiB flow-control window.
async fn connect_http_2(backend: &Backend) -> (Proxy, SendRequest<Empty<Bytes>>) {
    let authority = Authority::new();
    let (certificate, key) = authority.issue("DNS:localhost");
    let [certificate, key] = [&certificate, &key].map(|path| path.to_str().unwrap());
    let proxy = Proxy::for_backend(backend, &["--tls-cert", certificate, "--tls-key", key]);
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority.certificate()).unwrap()).unwrap();
    #[allow(deprecated, reason = "any provider of cryptography will do")]
    let mut tls = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    tls.alpn_protocols = vec![b"h2".into()];
    let stream = tokio::net::TcpStream::connect(&proxy.address).await.unwrap();
    let name = "localhost".try_into().unwrap();
    let stream = TlsConnector::from(Arc::new(tls)).connect(name, stream).await.unwrap();
    let mut client = http2::Builder::new(TokioExecutor::new());
    client.initial_stream_window_size(1 << 10);
    let (client, connection) = client.handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    (proxy, client)
}

#[test]
fn oversized_http_2_head_fails_only_its_stream() {
    let backend = echo_backend();
    backend.hold();
    Runtime::new().unwrap().block_on(async {
        let (_proxy, client) = connect_http_2(&backend).await;
        let send_request = |len: usize| {
            let value = "y".repeat(len - "x-long: \r\n".len());
            let request = Request::get("https://localhost/").header("x-long", value);
            let answer = client.clone().send_request(request.body(Empty::new()).unwrap());
            async { timeout(LIMIT, answer).await.expect("an answer").unwrap().status() }
        };
        let other = send_request(1 << 10);
        backend.wait_for(1);
        assert_eq!(send_request((64 << 10) + 1).await, 431);
        backend.release();
        assert_eq!(other.await, 200);
        assert_eq!(send_request(64 << 10).await, 200);
    });
    assert_eq!(backend.seen(), 2);
}

/// Shutdown must not truncate a download that the client has not received yet.
#[test]
fn shutdown_waits_for_a_slow_http_2_download() {
    let backend = Backend::start(|_, _| Response::new(vec![b'y'; 4 << 10].into()));
    Runtime::new().unwrap().block_on(async {
        let (mut proxy, mut client) = connect_http_2(&backend).await;
        let request = Request::get("https://localhost/").body(Empty::new()).unwrap();
        let response = client.send_request(request).await.unwrap();
        proxy.signal("TERM");
        // This exceeds the time that shutdown gives an idle client.
        sleep(Duration::from_secs(4)).await;
        let body = response.into_body().collect().await.expect("the rest").to_bytes();
        assert_eq!(body.len(), 4 << 10);
        assert_eq!(proxy.exit().code(), Some(0));
    });
}

#[test]
fn slow_client_gets_408_and_idle_client_is_closed() {
    let backend = echo_backend();
    let proxy = Proxy::for_backend(&backend, &["--client-timeout-ms", "200"]);
    assert_eq!(Client::connect(&proxy).read_to_end(), "");
    for slow in ["GET / HTT", "POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 9\r\n\r\nfour"] {
        let reply_text = Client::connect(&proxy).send(slow).read_to_end();
        assert!(reply_text.starts_with("HTTP/1.1 408 "), "{reply_text}");
    }
    // The client is never idle for long, but the timeout applies to the head as a whole.
    let mut drip = Client::connect(&proxy);
    let mut stream = drip.0.try_clone().unwrap();
    let dripping = std::thread::spawn(move || {
        let drops = std::iter::repeat_n(b"x", usize::MAX);
        drops.map_while(|drop| stream.write_all(drop).ok()).for_each(|()| {
            std::thread::sleep(std::time::Duration::from_millis(20));
        });
    });
    assert_eq!(drip.read_bytes(12), "HTTP/1.1 408");
    drop(drip);
    dripping.join().unwrap();
    assert_eq!(backend.seen(), 0);
}

#[test]
fn chunked_body_is_reassembled() {
    let backend = echo_backend();
    let proxy = Proxy::for_backend(&backend, &[]);
    let mut client = Client::connect(&proxy);
    let head = "POST /a HTTP/1.1\r\nhost: x\r\ntransfer-encoding: Chunked\r\n\r\n";
    // The connection stays usable after the last chunk.
    let twice = "5\r\nhello\r\n1;ext=\"a\" ;b\r\n,\r\n006\r\n world\r\n00\r\nx-trailer: 1\r\n\r\n";
    client.send(format!("{head}{twice}{head}0\r\n\r\nGET /b HTTP/1.0\r\n\r\n"));
    let reply_text = client.read_to_end();
    assert!(reply_text.contains("\r\n\r\nPOST /a of x: hello, world\n"), "{reply_text}");
    assert!(reply_text.contains("\r\n\r\nPOST /a of x: \n"), "{reply_text}");
    assert!(reply_text.contains(" of 127.0.0.1:") && reply_text.ends_with(": \n"), "{reply_text}");
}

#[test]
fn host_header_is_validated() {
    let backend = echo_backend();
    let proxy = Proxy::for_backend(&backend, &[]);
    let valid =
        ["x", "Shop.example.:8080", "my_app:", "10.0.0.1", "[::1]:80", "%C3%A4.example", ""];
    let invalid = ["a b", "x/y", "u@x", "x?y", "x#y", "x:y", "x:1:2", "[::1", "[x]", "%g", "\"x\""];
    for (hosts, status) in [(&valid[..], "200"), (&invalid[..], "400")] {
        for host in hosts {
            let request = format!("GET / HTTP/1.1\r\nhost: {host}\r\n\r\n");
            let reply_text = Client::connect(&proxy).send(request).response();
            assert!(reply_text.starts_with(&format!("HTTP/1.1 {status} ")), "{host}: {reply_text}");
        }
    }
    assert_eq!(backend.seen(), valid.len());
}

/// `HAProxy` terminates TLS, and forwards the client's scheme over cleartext HTTP/2.
#[tokio::test]
async fn cleartext_http_2_accepts_and_forwards_the_https_scheme() {
    let backend = Backend::start(|_, request| {
        text(StatusCode::OK, request.headers()["x-forwarded-proto"].to_str().unwrap().to_owned())
    });
    // The window would give the second request the first one's response if they counted as equal.
    let proxy = Proxy::for_backend(&backend, &["--window-ms", "600000"]);
    let stream = tokio::net::TcpStream::connect(&proxy.address).await.unwrap();
    let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut client, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    for scheme in ["http", "https"] {
        let request = hyper::Request::get(format!("{scheme}://shop.example/"));
        let response = client.send_request(request.body(Empty::<Bytes>::new()).unwrap()).await;
        let body = response.unwrap().into_body().collect().await.unwrap().to_bytes();
        assert_eq!(body, format!("{scheme}\n"));
    }
}

#[tokio::test]
async fn forwarded_header_has_the_scheme_of_cleartext_http_2() {
    let backend = Backend::start(|_, request| {
        text(StatusCode::OK, request.headers()["forwarded"].to_str().unwrap().to_owned())
    });
    let proxy = Proxy::for_backend(&backend, &["--forwarded", "--window-ms", "600000"]);
    let stream = tokio::net::TcpStream::connect(&proxy.address).await.unwrap();
    let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut client, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    for scheme in ["http", "https"] {
        let request = hyper::Request::get(format!("{scheme}://shop.example/"));
        let response = client.send_request(request.body(Empty::<Bytes>::new()).unwrap()).await;
        let body = response.unwrap().into_body().collect().await.unwrap().to_bytes();
        assert_eq!(body, format!("for=127.0.0.1;host=\"shop.example\";proto={scheme}\n"));
    }
}

#[test]
fn absolute_target_sets_the_host() {
    let backend = echo_backend();
    let proxy = Proxy::for_backend(&backend, &[]);
    let request = "GET http://y.example:81/a?b HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
    let reply_text = Client::connect(&proxy).send(request).read_to_end();
    assert!(reply_text.ends_with("\r\n\r\nGET /a?b of y.example:81: \n"), "{reply_text}");
}

#[test]
fn http_1_0_supports_keep_alive() {
    let backend = echo_backend();
    let proxy = Proxy::for_backend(&backend, &[]);
    let once = "GET /once HTTP/1.0\r\nhost: x\r\n\r\n";
    let reply_text = Client::connect(&proxy).send(once).read_to_end();
    assert!(reply_text.ends_with("GET /once of x: \n"), "{reply_text}");
    let again = "GET /again HTTP/1.0\r\nhost: x\r\nconnection: keep-alive\r\n\r\n";
    let reply_text = Client::connect(&proxy).send([again, once].concat()).read_to_end();
    assert!(
        reply_text.contains("connection: keep-alive\r\n")
            && reply_text.ends_with("GET /once of x: \n"),
        "{reply_text}"
    );
}
