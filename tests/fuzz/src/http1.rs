//! Fuzzes the proxy's HTTP/1 reader against hyper, for requests and for responses.
//!
//! The two may reject different messages. If both accept a message, however, they must agree on its
//! start line, headers and body. A disagreement about where a message ends would allow request
//! smuggling.

#![no_main]
#![allow(dead_code, reason = "the included modules also serve the proxy's writer")]

#[path = "../../../src/bin/onceflight/http1/decode.rs"]
mod decode;
#[path = "../../../src/bin/onceflight/http1/header_case.rs"]
mod header_case;
#[path = "../../../src/bin/onceflight/http1/malformed.rs"]
mod malformed;
#[path = "../../../src/bin/onceflight/http1/parse.rs"]
mod parse;
#[path = "../../../src/bin/onceflight/http1/reader.rs"]
mod reader;
#[path = "../../../src/bin/onceflight/http1/syntax.rs"]
mod syntax;

/// Replaces the proxy's socket, which is the reader's default stream.
mod net {
    pub type Stream = std::io::Cursor<Vec<u8>>;
}

use std::cell::RefCell;
use std::future::poll_fn;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use libfuzzer_sys::fuzz_target;
use reader::Reader;
use tokio::io::{self, AsyncReadExt, AsyncWriteExt};

const MAX_HEAD: usize = 64 << 10;

#[derive(Debug, PartialEq)]
struct Message {
    start_line: String,
    headers: HeaderMap,
    body: Vec<u8>,
}

impl Message {
    fn new(start_line: String, mut headers: HeaderMap, body: Vec<u8>) -> Self {
        // The reader consumes the framing headers, and adds `private` if it drops a cookie.
        for name in [CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING, CACHE_CONTROL] {
            headers.remove(name);
        }
        // RFC 9112 lets a recipient replace a line fold with any number of spaces.
        for value in headers.values_mut() {
            let words = value.as_bytes().split(u8::is_ascii_whitespace).filter(|it| !it.is_empty());
            let joined = words.collect::<Vec<_>>().join(&b' ');
            *value = HeaderValue::from_bytes(&joined).expect("a valid header value");
        }
        Self { start_line, headers, body }
    }
}

fuzz_target!(init: check_harness(), |data: &[u8]| {
    compare(data);
});

/// Checks that valid messages reach the comparison, since a target that compares nothing passes.
fn check_harness() {
    let chunked = "transfer-encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n";
    let requests = format!("POST / HTTP/1.1\r\n{chunked}GET /next HTTP/1.1\r\n\r\n");
    assert_eq!(compare(requests.as_bytes()), 2);
    assert_eq!(compare(format!("HTTP/1.1 200 OK\r\n{chunked}").as_bytes()), 1);
}

/// Returns the number of messages that both readers accepted.
fn compare(data: &[u8]) -> usize {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    runtime.block_on(async {
        let mut pairs: Vec<_> =
            our_requests(data).await.into_iter().zip(hyper_requests(data).await).collect();
        if let Some(ours) = our_response(data).await {
            pairs.extend(hyper_response(data).await.map(|theirs| (ours, theirs)));
        }
        for (ours, theirs) in &pairs {
            assert_eq!(ours, theirs);
        }
        pairs.len()
    })
}

fn request_line(head: &http::request::Parts) -> String {
    // The reader escapes quotes in the target.
    format!("{} {} {:?}", head.method, head.uri.to_string().replace('"', "%22"), head.version)
}

fn status_line(head: &http::response::Parts) -> String {
    format!("{:?} {}", head.version, head.status)
}

async fn our_body(reader: &mut Reader<&[u8]>) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    while let Some(frame) = poll_fn(|cx| reader.poll_frame(cx)).await {
        body.extend(frame.ok()?.into_data().unwrap_or_default());
    }
    Some(body)
}

async fn our_requests(data: &[u8]) -> Vec<Message> {
    let (mut reader, mut messages) = (Reader::new(data, MAX_HEAD), Vec::new());
    while let Ok((head, info)) = poll_fn(|cx| reader.poll_request(cx)).await {
        let Some(body) = our_body(&mut reader).await else { break };
        messages.push(Message::new(request_line(&head), head.headers, body));
        if !info.is_reusable {
            break;
        }
    }
    messages
}

async fn our_response(data: &[u8]) -> Option<Message> {
    let mut reader = Reader::new(data, MAX_HEAD);
    loop {
        let head = poll_fn(|cx| reader.poll_response(cx, false)).await.ok()?.parts;
        if !head.status.is_informational() || head.status == StatusCode::SWITCHING_PROTOCOLS {
            let body = our_body(&mut reader).await?;
            return Some(Message::new(status_line(&head), head.headers, body));
        }
    }
}

async fn hyper_requests(data: &[u8]) -> Vec<Message> {
    let messages = RefCell::new(Vec::new());
    let service = service_fn(|request: Request<Incoming>| async {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes().into();
        messages.borrow_mut().push(Message::new(request_line(&head), head.headers, body));
        Ok::<_, hyper::Error>(Response::new(Empty::<Bytes>::new()))
    });
    let connection = TokioIo::new(io::join(data, io::sink()));
    let mut server = hyper::server::conn::http1::Builder::new();
    let _ = server.half_close(true).serve_connection(connection, service).await;
    messages.take()
}

async fn hyper_response(data: &[u8]) -> Option<Message> {
    let (client, mut server) = io::duplex(data.len() + MAX_HEAD);
    let data = data.to_vec();
    // hyper rejects a response that arrives before its request has been sent.
    tokio::spawn(async move {
        server.read_u8().await?;
        server.write_all(&data).await
    });
    let mut builder = hyper::client::conn::http1::Builder::new();
    builder
        .allow_obsolete_multiline_headers_in_responses(true)
        .allow_spaces_after_header_name_in_responses(true);
    let (mut sender, connection) = builder.handshake(TokioIo::new(client)).await.ok()?;
    tokio::spawn(connection);
    let response = sender.send_request(Request::new(Empty::<Bytes>::new())).await.ok()?;
    let (head, body) = response.into_parts();
    let body = body.collect().await.ok()?.to_bytes().into();
    Some(Message::new(status_line(&head), head.headers, body))
}
