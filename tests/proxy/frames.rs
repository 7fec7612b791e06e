//! HTTP/2 requests that a client library refuses to send, so these tests write the frames.

use std::io::{self, Read, Write};

use crate::fragments::echo_backend;
use crate::harness::Proxy;
use crate::raw::Client;

const DATA: u8 = 0x0;
const HEADERS: u8 = 0x1;
const SETTINGS: u8 = 0x4;
const END_STREAM_AND_HEADERS: u8 = 0x5;

fn connect(proxy: &Proxy) -> Client {
    let mut client = Client::connect(proxy);
    client.send("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").send(frame(SETTINGS, 0, 0, b""));
    client
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let [high, low] = u16::try_from(payload.len()).unwrap().to_be_bytes();
    [&[0, high, low, kind, flags][..], &stream.to_be_bytes(), payload].concat()
}

/// Encodes a header field whose name and value are shorter than 127 bytes.
fn field(name: &str, value: &str) -> Vec<u8> {
    let mut encoded = vec![0];
    for string in [name, value] {
        encoded.push(string.len().try_into().unwrap());
        encoded.extend(string.bytes());
    }
    encoded
}

fn header_block(method: &str, target: &str) -> Vec<u8> {
    let fields = [(":method", method), (":scheme", "http"), (":authority", "x"), (":path", target)];
    fields.into_iter().flat_map(|(name, value)| field(name, value)).collect()
}

/// Sends frames, and returns the payload of the next frame of the expected kind.
fn exchange(client: &mut Client, frames: &[u8], expected: u8) -> io::Result<Vec<u8>> {
    client.0.write_all(frames)?;
    loop {
        let mut head = [0; 9];
        client.0.read_exact(&mut head)?;
        let [_, high, low, kind, ..] = head;
        let mut payload = vec![0; u16::from_be_bytes([high, low]).into()];
        client.0.read_exact(&mut payload)?;
        if kind == expected {
            return Ok(payload);
        }
    }
}

#[test]
fn fragment_is_dropped() {
    let backend = echo_backend();
    let proxy = Proxy::for_backend(&backend, &[]);
    let request = frame(HEADERS, END_STREAM_AND_HEADERS, 1, &header_block("POST", "/orders#new"));
    assert_eq!(exchange(&mut connect(&proxy), &request, DATA).unwrap(), b"<POST /orders>\n");
}

/// Each request has about 200 kB of headers, and is reset for a forbidden one before its head has ended.
#[cfg(target_os = "linux")]
#[test]
fn rejected_headers_are_not_retained() {
    const RST_STREAM: u8 = 0x3;
    const CONTINUATION: u8 = 0x9;
    const REQUESTS: usize = 100;

    let backend = echo_backend();
    let proxy = Proxy::for_backend(&backend, &[]);
    let mut client = connect(&proxy);
    let notes = field("x-note", &"a".repeat(120)).repeat(100);
    let before = proxy.resident();
    let mut sent = 0;
    for stream in (1..).step_by(2).take(REQUESTS) {
        let mut request = frame(HEADERS, 0, stream, &header_block("GET", "/"));
        request.extend(frame(CONTINUATION, 0, stream, &notes).repeat(15));
        request.extend(frame(CONTINUATION, 0, stream, &field("connection", "close")));
        exchange(&mut client, &request, RST_STREAM).expect("the connection should stay open");
        sent += request.len();
    }
    let growth = proxy.resident().saturating_sub(before);
    assert!(growth < sent / 2, "the proxy grew by {growth} bytes for {sent} bytes of headers");
    assert_eq!(backend.seen(), 0);
}
