//! Backend connections that close early, wait for a client, hang, or are idle.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::sync::mpsc;

use hyper::StatusCode;

use crate::harness::{Backend, LIMIT, Proxy, get, read_head, scripted};
use crate::idempotency::{pay, problem};
use crate::raw::Client;
use crate::server::text;

/// A load balancer closes connections like this while its server is starting. The key must be
/// released.
#[test]
fn unsent_request_releases_its_key() {
    let (sender, received) = mpsc::channel();
    let url = scripted(move |_, mut stream| {
        let _ = stream.shutdown(Shutdown::Write);
        sender.send(stream.read(&mut [0]).unwrap_or(0)).unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    // The request sometimes arrives before the close, so the test retries with new keys.
    for key in (1..=1000).map(|key: u32| key.to_string()) {
        assert_eq!(pay(&proxy.url("/"), &key, "tea").status, 502);
        if received.recv_timeout(LIMIT).unwrap() == 0 {
            assert_eq!(pay(&proxy.url("/"), &key, "tea").status, 502, "it may be sent again");
            return;
        }
    }
    panic!("every request was sent");
}

/// The client timeout limits such a pause instead.
#[test]
fn paused_upload_does_not_trigger_the_backend_timeout() {
    let url = scripted(|_, mut stream| {
        if read_head(&mut stream).starts_with("POST") {
            stream.read_exact(&mut [0; 4]).unwrap();
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\ndone").unwrap();
        }
        let _ = stream.read(&mut [0]);
    });
    let proxy = Proxy::start(&["--backend", &url, "--backend-timeout-ms", "100"]);
    let mut client = Client::connect(&proxy);
    client.send("POST /upload HTTP/1.1\r\nhost: x\r\ncontent-length: 4\r\n\r\nab");
    // These requests take longer than the backend timeout while the upload is paused.
    for _ in 0..2 {
        assert_eq!(get(&proxy.url("/silent")).status, 504);
    }
    assert!(client.send("cd").response().ends_with("done"));
}

/// Otherwise the connection would hold its file descriptor forever.
#[test]
fn hung_execution_eventually_times_out() {
    let (left, leaves) = mpsc::channel();
    let url = scripted(move |_, mut stream| {
        read_head(&mut stream);
        left.send(stream.read(&mut [0]).unwrap_or(0)).unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url, "--backend-timeout-ms", "10"]);
    let first = pay(&proxy.url("/"), "1", "");
    assert_eq!((first.status, first.header("retry-after")), (504, "1"));
    assert_eq!(leaves.recv_timeout(LIMIT).unwrap(), 0);
    assert_eq!(problem(&pay(&proxy.url("/"), "1", "")), "outcome-unknown");
}

#[test]
fn idle_backend_connections_leave_descriptors_for_clients() {
    let backend = Backend::start(|_, _| text(StatusCode::OK, "done"));
    backend.hold();
    let proxy = Proxy::with_file_limit(128, &["--backend", &backend.url]);
    let send_request = |client: &mut Client, number: usize| {
        client.send(format!("GET /{number} HTTP/1.1\r\nhost: x\r\n\r\n"));
    };
    let mut clients: Vec<_> = (0..48).map(|_| Client::connect(&proxy)).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        send_request(client, number);
    }
    backend.wait_for(48);
    backend.release();
    for client in &mut clients {
        assert!(client.response().starts_with("HTTP/1.1 200 "));
    }
    for number in 48..62 {
        let mut client = Client::connect(&proxy);
        send_request(&mut client, number);
        assert!(client.response().starts_with("HTTP/1.1 200 "), "{number}");
        clients.push(client);
    }
}

/// A server may execute a request as soon as it has received the head.
#[test]
fn request_with_an_invalid_first_chunk_is_not_forwarded() {
    let (sender, received) = mpsc::channel();
    let url = scripted(move |_, mut stream| sender.send(stream.read(&mut [0]).unwrap()).unwrap());
    let proxy = Proxy::start(&["--backend", &url]);
    for body in ["tea", "3\r\nteapot"] {
        let start = "POST / HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n";
        let reply_text = Client::connect(&proxy).send([start, body].concat()).read_to_end();
        assert!(reply_text.starts_with("HTTP/1.1 400 "), "{reply_text}");
        assert_eq!(received.recv_timeout(LIMIT), Ok(0), "{body}");
    }
}

#[test]
fn bytes_after_a_response_are_not_used_for_another_request() {
    let url = scripted(|number, mut stream| {
        let answer = |text| format!("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n{text}");
        while !read_head(&mut stream).is_empty() {
            stream.write_all((answer(number) + &answer(0)).as_bytes()).unwrap();
        }
    });
    let proxy = Proxy::start(&["--backend", &url]);
    let mut client = Client::connect(&proxy);
    for connection in ["1", "2", "3"] {
        let reply_text = client.send("GET / HTTP/1.1\r\nhost: x\r\n\r\n").response();
        assert!(reply_text.ends_with(connection), "{reply_text}");
    }
}

/// A server that is shutting down may wait for the proxy to close its side.
#[test]
fn idle_connection_is_closed_after_the_backend_half_closes() {
    let (sender, received) = mpsc::channel();
    let url = scripted(move |_, mut stream| {
        read_head(&mut stream);
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        sender.send(stream.read(&mut [0]).unwrap()).unwrap();
    });
    let proxy = Proxy::start(&["--backend", &url]);
    assert_eq!(get(&proxy.url("/")).status, 200);
    assert_eq!(received.recv_timeout(LIMIT), Ok(0));
}
