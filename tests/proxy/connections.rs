//! Client connections: keep-alive, disconnects and eviction.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use hyper::StatusCode;
use test_support::authority::Authority;

use crate::admin::metric;
use crate::harness::{Backend, LIMIT, Proxy, Scratch, Steps, get, read_head, scripted};
use crate::idempotency::pay;
use crate::raw::Client;
use crate::server::text;

/// With a short backlog, most of a thousand concurrent clients would wait a second to connect.
#[cfg(target_os = "linux")]
#[test]
fn listen_backlog_is_the_system_maximum() {
    let backend = Backend::start(|_, _| text(StatusCode::OK, ""));
    let proxy = Proxy::for_backend(&backend, &[]);
    let port = proxy.url("").rsplit_once(':').unwrap().1.to_owned();
    let listed = Command::new("ss").args(["-Hltn", &format!("sport = :{port}")]).output();
    let listed = listed.expect("ss should be installed, from the package iproute2");
    let listed = String::from_utf8(listed.stdout).unwrap();
    let max = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
    assert!(!listed.is_empty());
    for socket in listed.lines() {
        assert_eq!(socket.split_whitespace().nth(2), Some(max.trim()), "{socket}");
    }
}

#[test]
fn idle_clients_are_evicted_at_the_descriptor_limit() {
    let backend = Backend::start(|_, _| text(StatusCode::OK, ""));
    let scratch = Scratch::new();
    let store = scratch.store();
    let flags = ["--backend", &backend.url, "--store", &store, "--admin", "127.0.0.1:0"];
    let proxy = Proxy::with_file_limit(160, &flags);
    let mut working = Client::connect(&proxy);
    let request = "GET / HTTP/1.1\r\nhost: x\r\n\r\n";
    assert!(working.send(request).response().starts_with("HTTP/1.1 200 "));
    let _idle: Vec<_> = (0..140).map(|_| Client::connect(&proxy)).collect();
    proxy.wait_for(|line| line.contains("clients are connected") && line.contains("ulimit -n"));
    assert!(working.send(request).response().starts_with("HTTP/1.1 200 "));
    assert_eq!((get(&proxy.url("/")).status, pay(&proxy.url("/"), "1", "").status), (200, 200));
    assert!(metric(&proxy, "onceflight_connections") <= 96);
}

/// A client must be admitted eventually, even if all others were busy when it connected.
#[test]
fn clients_that_become_idle_are_evicted_at_the_descriptor_limit() {
    let backend = Backend::held();
    let proxy = Proxy::with_file_limit(160, &["--backend", &backend.url]);
    let send_request = |client: &mut Client, path: &str| {
        client.send(format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n"));
    };
    backend.release();
    let mut first = [(); 2].map(|()| {
        let mut client = Client::connect(&proxy);
        send_request(&mut client, "/");
        assert!(client.response().starts_with("HTTP/1.1 200 "));
        client
    });
    backend.hold();
    assert_eq!(proxy.steps(2), Steps { leads: 2, waits: 0, replays: 0, alone: 0 });
    let mut others: Vec<_> = (0..94).map(|_| Client::connect(&proxy)).collect();
    for client in &mut others {
        send_request(client, "/soon");
    }
    assert_eq!(proxy.steps(94), Steps { leads: 1, waits: 93, replays: 0, alone: 0 });
    backend.wait_for(3);
    // The oldest clients, which would be evicted first, stay busy for the rest of the test.
    first.iter_mut().zip(["/late", "/later"]).for_each(|(client, path)| send_request(client, path));
    assert_eq!(proxy.steps(2), Steps { leads: 2, waits: 0, replays: 0, alone: 0 });
    let mut one_more = Client::connect(&proxy);
    send_request(&mut one_more, "/more");
    proxy.wait_for(|line| line.contains("96 clients are connected"));
    backend.release_first(3);
    for client in &mut others {
        assert!(client.response().starts_with("HTTP/1.1 200 "));
    }
    backend.wait_for(6);
    backend.release();
    assert!(one_more.response().starts_with("HTTP/1.1 200 "));
}

/// An HTTP/2 client that sends the given frames, and acknowledges pings for a limited time. It
/// prints the response, or how the proxy closed the connection.
const HTTP_2: &str = r"
import socket, sys
host, port = sys.argv[1].split(':')
client = socket.create_connection((host, int(port)), 60)
client.sendall(b'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n' + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0]) + bytes.fromhex(sys.argv[2]))
stream = client.makefile('rb')
kinds = []
while kinds.count(6) < 10 and (head := stream.read(9)):
    body = stream.read(int.from_bytes(head[:3], 'big'))
    kinds.append(head[3])
    if head[3] == 0:
        print(body.decode(), end='')
    if head[3] == 3 or head[3] == 0 and head[4] & 1:
        sys.exit()
    if head[3] in (4, 6) and not head[4] & 1:
        answer = body if head[3] == 6 else b''
        client.sendall(bytes([0, 0, len(answer), head[3], 1, 0, 0, 0, 0]) + answer)
print('PING' if 6 in kinds else 'no ping', 'GOAWAY' if 7 in kinds else 'no goodbye')
";

#[test]
fn idle_http_2_client_is_disconnected_despite_pings() {
    let backend = Backend::start(|_, _| text(StatusCode::OK, ""));
    let flags = ["--client-timeout-ms", "2000"];
    let proxy = Proxy::for_backend(&backend, &flags);
    let client =
        Command::new("python3").args(["-Sc", HTTP_2, &proxy.address, ""]).output().unwrap();
    let reply_text = String::from_utf8_lossy(&client.stdout);
    assert_eq!(reply_text, "PING GOAWAY\n", "{}", String::from_utf8_lossy(&client.stderr));
}

/// Otherwise the client could hold a backend connection by acknowledging pings.
#[test]
fn stalled_http_2_upload_times_out() {
    let (events, ended) = mpsc::channel();
    let url = scripted(move |_, mut stream: TcpStream| {
        read_head(&mut stream);
        let _ = stream.read_to_end(&mut Vec::new());
        events.send(()).unwrap();
    });
    let flags = ["--client-timeout-ms", "1000"];
    let proxy = Proxy::start(&[&["--backend", &url][..], &flags].concat());
    // These frames are the head of `POST /` and the first four bytes of its body.
    let frames = "000006010400000001838684010178 00000400000000000168616c66";
    let client = Command::new("python3").args(["-Sc", HTTP_2, &proxy.address, frames]).output();
    let client = client.unwrap();
    let reply_text = String::from_utf8_lossy(&client.stdout);
    let errors = String::from_utf8_lossy(&client.stderr);
    assert_eq!(reply_text, "timed out reading the request\n", "{errors}");
    assert_eq!(ended.recv_timeout(LIMIT), Ok(()));
}

/// The response must not be aborted while the client reads it with its request unfinished.
#[test]
fn http_2_upload_may_be_idle_while_the_response_progresses() {
    let url = scripted(move |_, mut stream: TcpStream| {
        read_head(&mut stream);
        stream.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n").unwrap();
        for _ in 0..6 {
            thread::sleep(Duration::from_millis(400)); // in total, this exceeds the client timeout
            let _ = stream.write_all(b"4\r\ntick\r\n");
        }
        let _ = stream.write_all(b"0\r\n\r\n");
        let _ = stream.read_to_end(&mut Vec::new());
    });
    let flags = ["--client-timeout-ms", "1000"];
    let proxy = Proxy::start(&[&["--backend", &url][..], &flags].concat());
    let frames = "000006010400000001838684010178 00000400000000000168616c66";
    let client = Command::new("python3").args(["-Sc", HTTP_2, &proxy.address, frames]).output();
    let reply_text = client.unwrap().stdout;
    assert_eq!(String::from_utf8_lossy(&reply_text).matches("tick").count(), 6);
}

/// Resetting the stream while the rejection is in flight would hide it from the client.
#[test]
fn rejected_http_2_upload_receives_its_response() {
    let authority = Authority::new();
    let (certificate, key) = authority.issue("DNS:localhost");
    let [certificate, key] = [&certificate, &key].map(|path| path.to_str().unwrap());
    let backend = Backend::start(|_, _| text(StatusCode::OK, ""));
    let flags = ["--tls-cert", certificate, "--tls-key", key, "--max-body", "1000"];
    let proxy = Proxy::for_backend(&backend, &flags);
    let scratch = Scratch::new();
    let path = scratch.file();
    File::create(&path).unwrap().set_len(4 << 20).unwrap();
    for number in 0..6 {
        let output = Command::new("curl")
            .args(["-sSk", "--http2", "--max-time", "60", "-w", "%{http_code}", "-o", "/dev/null"])
            .args(["-H", &format!("Idempotency-Key: \"{number}\""), "-H", "Expect:"])
            .args(["-X", "POST", "-T", &path, &format!("https://{}/", proxy.address)])
            .output()
            .expect("curl");
        assert_eq!(String::from_utf8_lossy(&output.stdout), "413", "{output:?}");
    }
}

/// An upload must not wait for the backend of another stream.
#[test]
fn unread_http_2_upload_blocks_no_other_stream() {
    let authority = Authority::new();
    let (certificate, key) = authority.issue("DNS:localhost");
    let [certificate, key] = [&certificate, &key].map(|path| path.to_str().unwrap());
    let url = scripted(|_, mut stream: TcpStream| {
        if read_head(&mut stream).contains("/stuck") {
            loop {
                thread::park();
            }
        }
        io::copy(&mut (&stream).take(SHORT), &mut io::sink()).unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\ndone").unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url, "--tls-cert", certificate, "--tls-key", key]);
    let scratch = Scratch::new();
    let file = |name: &str, len: u64| {
        let path = format!("{}-{name}", scratch.file());
        File::create(&path).unwrap().set_len(len).unwrap();
        path
    };
    // The long file exceeds the socket buffers.
    let (long, short) = (file("long", 64 << 20), file("short", SHORT));
    let mut client = Command::new("curl")
        .args(["-sSkNZ", "--max-time", "60", "--http2", "-H", "Expect:"])
        .args(["-T", &long, &format!("https://{}/stuck", proxy.address)])
        .args(["-T", &short, &format!("https://{}/other", proxy.address)])
        .stdout(Stdio::piped())
        .spawn()
        .expect("curl");
    let mut reply_text = [0; 4];
    let read = client.stdout.as_mut().unwrap().read_exact(&mut reply_text);
    client.kill().unwrap();
    client.wait().unwrap();
    assert!(read.is_ok() && reply_text == *b"done");
}

/// This is large enough for the other upload to stall first.
const SHORT: u64 = 24 << 20;

/// Starts a backend that never responds. It reports each request with `true`, and the end of its
/// connection with `false`.
fn unresponsive_backend() -> (String, Receiver<bool>) {
    let (events, received_events) = mpsc::channel();
    let url = scripted(move |_, mut stream: TcpStream| {
        read_head(&mut stream);
        events.send(true).unwrap();
        let _ = stream.read(&mut [0]);
        let _ = events.send(false);
    });
    (url, received_events)
}

/// `last_client_disconnect_reaches_the_backend` covers clients without TLS.
#[test]
fn tls_client_disconnect_reaches_the_backend() {
    let authority = Authority::new();
    let (certificate, key) = authority.issue("DNS:localhost");
    let [certificate, key] = [&certificate, &key].map(|path| path.to_str().unwrap());
    let (url, received_events) = unresponsive_backend();
    let proxy = Proxy::start(&["--backend", &url, "--tls-cert", certificate, "--tls-key", key]);
    for protocol in ["--http1.1", "--http2"] {
        let mut client = Command::new("curl")
            .args(["-sSk", protocol, &format!("https://{}/", proxy.address)])
            .stderr(Stdio::null())
            .spawn()
            .expect("curl");
        assert_eq!(received_events.recv_timeout(LIMIT), Ok(true), "{protocol}");
        client.kill().unwrap();
        client.wait().unwrap();
        assert_eq!(received_events.recv_timeout(LIMIT), Ok(false), "{protocol}");
    }
}

/// Without the head, the client would not learn that the request was executed.
#[test]
fn head_is_sent_if_the_body_fails_immediately() {
    let url = scripted(|_, mut stream| {
        read_head(&mut stream);
        stream.write_all(b"HTTP/1.1 201 Created\r\ncontent-length: 5\r\n\r\n").unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    for number in 0..20 {
        let order = format!("POST /{number} HTTP/1.1\r\nhost: x\r\ncontent-length: 0\r\n\r\n");
        let reply_text = Client::connect(&proxy).send(order).read_to_end();
        assert!(reply_text.starts_with("HTTP/1.1 201 Created\r\n"), "{number}: {reply_text:?}");
    }
}

/// curl sends these characters unencoded.
#[test]
fn invalid_url_character_is_rejected_with_its_encoding() {
    let backend = Backend::start(|_, request| text(StatusCode::OK, request.uri().to_string()));
    let proxy = Proxy::for_backend(&backend, &[]);
    let send_request = |target: &str| {
        let request = format!("GET {target} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
        Client::connect(&proxy).send(request).read_to_end()
    };
    for typed in ["/a<b", "/search?q=a>b"] {
        let reply_text = send_request(typed);
        assert!(
            reply_text.starts_with("HTTP/1.1 400 ") && reply_text.contains("write < as %3C"),
            "{reply_text}"
        );
        let written = typed.replace('<', "%3C").replace('>', "%3E");
        assert!(send_request(&written).ends_with(&format!("{written}\n")));
    }
}
