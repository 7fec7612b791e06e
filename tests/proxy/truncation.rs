//! Messages that are truncated, or that end while the other direction continues. A partial message
//! must never appear complete.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use crate::harness::{LIMIT, Proxy, read_head, scripted};
use crate::raw::Client;

/// This exceeds the socket buffers.
const LEN: usize = 32 << 20;

/// Returns a proxy, and a receiver for its backend connections.
fn scripted_proxy(flags: &[&str]) -> (Proxy, Receiver<TcpStream>) {
    let (sender, streams) = mpsc::channel();
    let url = scripted(move |_, stream| sender.send(stream).unwrap());
    (Proxy::start(&[&["--backend", &url], flags].concat()), streams)
}

/// Reads a head from the next backend connection, and responds with these bytes.
fn answer(streams: &Receiver<TcpStream>, bytes: &str) -> TcpStream {
    let mut stream = streams.recv_timeout(LIMIT).unwrap();
    read_head(&mut stream);
    stream.write_all(bytes.as_bytes()).unwrap();
    stream
}

/// Reads until `end`, and returns the text.
fn until(stream: &mut TcpStream, end: &[u8]) -> String {
    let (mut received, mut byte) = (Vec::new(), [0]);
    stream.set_read_timeout(Some(LIMIT)).unwrap();
    while !received.ends_with(end) {
        stream.read_exact(&mut byte).unwrap();
        received.push(byte[0]);
    }
    String::from_utf8_lossy(&received).into()
}

#[test]
fn close_delimited_response_is_truncated_if_its_upload_fails() {
    let (proxy, streams) = scripted_proxy(&[]);
    let mut client = Client::connect(&proxy);
    client.send("POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 4\r\n\r\nab");
    let _backend = answer(&streams, "HTTP/1.0 200 OK\r\n\r\nhalf");
    let head = until(&mut client.0, b"half\r\n");
    assert!(head.contains("connection: close\r\n"), "its upload may never be read: {head}");
    assert_eq!(client.finish(), "", "no last chunk");
}

/// Only the upload's write sees the reset, because the proxy stops reading while its client is not
/// reading.
#[test]
fn close_delimited_response_is_truncated_after_a_reset() {
    let (proxy, streams) = scripted_proxy(&[]);
    let mut client = Client::connect(&proxy);
    client.send(format!("POST / HTTP/1.1\r\nhost: x\r\ncontent-length: {LEN}\r\n\r\nab"));
    let mut backend = answer(&streams, "HTTP/1.0 200 OK\r\n\r\n");
    backend.set_write_timeout(Some(LIMIT / 200)).unwrap();
    while backend.write_all(&vec![b'y'; 1 << 20]).is_ok() {}
    drop(backend); // the unread upload causes a reset
    client.send("cd");
    let mut reply_text = Vec::new();
    let _ = client.0.read_to_end(&mut reply_text);
    assert!(reply_text.starts_with(b"HTTP/1.1 200 ") && !reply_text.ends_with(b"0\r\n\r\n"));
}

#[test]
fn http_1_0_client_is_reset_if_its_response_is_truncated() {
    let (proxy, streams) = scripted_proxy(&[]);
    let mut client = Client::connect(&proxy);
    client.send("GET / HTTP/1.0\r\n\r\n");
    let backend =
        answer(&streams, "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\nhalf");
    until(&mut client.0, b"half");
    drop(backend);
    assert_eq!(
        client.0.read(&mut [0]).map_err(|it| it.kind()),
        Err(io::ErrorKind::ConnectionReset)
    );
}

#[test]
fn http_1_0_client_is_reset_if_the_proxy_exits_mid_response() {
    let (mut proxy, streams) = scripted_proxy(&["--drain-ms", "50"]);
    let mut client = Client::connect(&proxy);
    client.send("GET / HTTP/1.0\r\n\r\n");
    let _backend =
        answer(&streams, "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\nhalf");
    until(&mut client.0, b"half");
    proxy.signal("TERM");
    assert_eq!(proxy.exit().code(), Some(0));
    let read = client.0.read(&mut [0]);
    assert_eq!(read.map_err(|it| it.kind()), Err(io::ErrorKind::ConnectionReset));
}

#[test]
fn rejected_upload_ends_although_the_backend_stays_connected() {
    // The proxy stops draining an upload whose client has been silent for this long.
    const MAX_SILENCE: Duration = Duration::from_secs(2);
    const ROUNDS: usize = 10;
    // The body is filled first, because that can take longer than `MAX_SILENCE` under load.
    let body = vec![b'x'; LEN];
    let (proxy, streams) = scripted_proxy(&[]);
    for _ in 0..ROUNDS {
        let start = Instant::now();
        let mut client = Client::connect(&proxy);
        client.0.set_write_timeout(Some(LIMIT)).unwrap();
        client.send(format!("POST / HTTP/1.1\r\nhost: x\r\ncontent-length: {LEN}\r\n\r\n"));
        let _backend =
            answer(&streams, "HTTP/1.1 413 No\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
        let Err(error) = client.0.write_all(&body) else {
            return assert_eq!(client.read_bytes(12), "HTTP/1.1 413");
        };
        // If the machine may have stalled, the proxy was right to close, and the round is repeated.
        let is_closed = error.kind() != io::ErrorKind::WouldBlock;
        assert!(is_closed && start.elapsed() >= MAX_SILENCE, "{error}");
    }
    panic!("the proxy closed the connection in every round");
}

#[test]
fn tunnel_closes_when_its_client_stops_reading() {
    let (proxy, streams) = scripted_proxy(&["--client-timeout-ms", "1000"]);
    let mut client = Client::connect(&proxy);
    client.send("GET / HTTP/1.1\r\nhost: x\r\nconnection: upgrade\r\nupgrade: a\r\n\r\n");
    let mut backend = answer(&streams, "HTTP/1.1 101 Yes\r\nupgrade: a\r\n\r\n");
    backend.set_write_timeout(Some(LIMIT)).unwrap();
    let error = io::copy(&mut io::repeat(b'y'), &mut backend).unwrap_err();
    assert_ne!(error.kind(), io::ErrorKind::WouldBlock);
}

/// Many clients do not read until they have sent the whole request.
#[test]
fn upload_continues_while_its_response_is_unread() {
    let url = scripted(|_, mut stream| {
        read_head(&mut stream);
        let mut upload = stream.try_clone().unwrap().take(LEN as u64);
        let reading = thread::spawn(move || io::copy(&mut upload, &mut io::sink()).unwrap());
        write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", LEN + 1).unwrap();
        stream.write_all(&vec![b'y'; LEN]).unwrap();
        assert_eq!(reading.join().unwrap(), LEN as u64);
        stream.write_all(b"!").unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    let mut client = Client::connect(&proxy);
    client.0.set_write_timeout(Some(LIMIT)).unwrap();
    client.send(format!("POST / HTTP/1.1\r\nhost: x\r\ncontent-length: {LEN}\r\n\r\n"));
    client.0.write_all(&vec![b'x'; LEN]).unwrap();
    assert!(client.response().ends_with("y!"));
}

/// With HTTP/1.0, only closing the connection delimits such a response.
#[test]
fn response_ends_while_its_upload_continues() {
    let url = scripted(|_, mut stream| {
        read_head(&mut stream);
        let answer =
            "HTTP/1.1 403 Forbidden\r\ntransfer-encoding: chunked\r\n\r\n2\r\nno\r\n0\r\n\r\n";
        stream.write_all(answer.as_bytes()).unwrap();
        let _ = io::copy(&mut stream, &mut io::sink());
    });
    let proxy = Proxy::start(&["--backend", &url, "--client-timeout-ms", "600000"]);
    let reply_text = Client::connect(&proxy)
        .send("POST / HTTP/1.0\r\ncontent-length: 4\r\n\r\nab")
        .read_to_end();
    assert!(
        reply_text.starts_with("HTTP/1.0 403 ") && reply_text.ends_with("\r\n\r\nno"),
        "{reply_text}"
    );
}

/// The response has promised keep-alive, so the next request may already be in flight.
#[test]
fn shutdown_during_a_response_serves_the_next_request() {
    let (sender, streams) = mpsc::channel();
    let url = scripted(move |_, mut stream| {
        read_head(&mut stream);
        let head = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\na";
        stream.write_all(head.as_bytes()).unwrap();
        sender.send(stream).unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    let (mut client, mut idle) = (Client::connect(&proxy), Client::connect(&proxy));
    let order = "POST / HTTP/1.1\r\nhost: x\r\n\r\n";
    let end_response = || streams.recv_timeout(LIMIT).unwrap().write_all(b"b").unwrap();
    idle.send(order);
    end_response();
    idle.response();
    assert_eq!(client.send(order.repeat(2)).read_bytes(12), "HTTP/1.1 200");
    proxy.signal("TERM");
    assert_eq!(idle.read_to_end(), "", "all clients were dismissed");
    end_response();
    assert!(client.response().ends_with("ab"));
    end_response();
    let last = client.read_to_end();
    assert!(last.contains("connection: close\r\n") && last.ends_with("ab"), "{last}");
}

/// Encodes an HTTP/2 frame for the first stream.
fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, u8::try_from(payload.len()).unwrap(), kind, flags, 0, 0, 0, 1], payload].concat()
}

const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];

/// The stream is reset with `NO_ERROR`, and has no declared length.
#[test]
fn partial_http_2_body_is_not_treated_as_complete() {
    let reset = frame(3, 0, &[0; 4]);
    let (proxy, streams) = scripted_proxy(&[]);
    let mut client = Client::connect(&proxy);
    client.send("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").send(SETTINGS);
    // POST http://x/
    client.send(frame(1, 4, b"\x83\x86\x84\x01\x01x")).send(frame(0, 0, b"half"));
    let mut backend = streams.recv_timeout(LIMIT).unwrap();
    until(&mut backend, b"half\r\n");
    client.send(&reset);
    assert_eq!(Client(backend).read_to_end(), "", "no last chunk");

    let (proxy, streams) = scripted_proxy(&["--backend-http2"]);
    let mut client = Client::connect(&proxy);
    client.send("GET / HTTP/1.1\r\nhost: x\r\n\r\n");
    let mut backend = streams.recv_timeout(LIMIT).unwrap();
    // This reads to the end of the request's frame header.
    until(&mut backend, &frame(1, 5, b"")[3..]);
    let half = [&SETTINGS[..], &frame(1, 4, b"\x88"), &frame(0, 0, b"half")].concat();
    backend.write_all(&half).unwrap();
    until(&mut client.0, b"half\r\n");
    backend.write_all(&reset).unwrap();
    assert_eq!(client.finish(), "", "no last chunk");
}
