//! Fuzzes multipart bodies. The input is a body with the boundary `b`.
//!
//! Clients choose a new boundary for each retry. The same parts under another boundary must be
//! replayed, and a body with an additional part must be rejected.

#![no_main]

#[path = "../../../src/http/payload/multipart.rs"]
mod multipart;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use http::{Request, Response, StatusCode};
use libfuzzer_sys::fuzz_target;
use onceflight::IdempotencyTable;
use onceflight::http::Idempotency;
use onceflight::store::MemoryStore;

const OTHER_BOUNDARY: &str = "another-boundary";
const EXTRA_PART: &[u8] = b"Content-Disposition: form-data; name=\"extra\"\r\n\r\n1";

#[derive(Debug, PartialEq)]
enum Outcome {
    Executed,
    Replayed,
    Rejected,
}

static SERVER: LazyLock<Idempotency> = LazyLock::new(|| {
    // The TTL bounds the memory of a long run. It equals libFuzzer's timeout for one input.
    let table = IdempotencyTable::builder().ttl(Duration::from_secs(10));
    Idempotency::new(table.over(Arc::new(MemoryStore::new())).expect("a table"))
});

fuzz_target!(|body: &[u8]| {
    // The input also serves as a `Content-Type`, which must not cause a panic.
    let _ = multipart::parts(body.split(|byte| *byte == b'\n').next().unwrap_or(body), body);

    let Some(parts) = multipart::parts(b"multipart/mixed; boundary=b", body) else { return };
    if memchr::memmem::find(body, OTHER_BOUNDARY.as_bytes()).is_some() {
        return;
    }
    let parts = &parts[1..parts.len() - 1];
    let retry = encode(parts);
    let content_type = format!("multipart/mixed; boundary={OTHER_BOUNDARY}");
    let reparsed = multipart::parts(content_type.as_bytes(), &retry).expect("a whole body");
    assert_eq!(&reparsed[1..reparsed.len() - 1], parts);

    let extended = encode(&[parts, &[EXTRA_PART]].concat());
    for subtype in ["mixed", "form-data"] {
        let key = next_key();
        assert_eq!(send(key, subtype, "b", body), Outcome::Executed);
        // A form with an invalid part is compared by its bytes, so its retry may be rejected.
        let replay = send(key, subtype, OTHER_BOUNDARY, &retry);
        let is_rejected = replay == Outcome::Rejected;
        assert!(replay == Outcome::Replayed || subtype == "form-data" && is_rejected);
        let different = send(key, subtype, OTHER_BOUNDARY, &extended);
        assert_eq!(different, Outcome::Rejected);
    }
});

fn next_key() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn encode(parts: &[&[u8]]) -> Vec<u8> {
    let delimiter = format!("--{OTHER_BOUNDARY}");
    let mut body = Vec::new();
    for part in parts {
        body.extend([delimiter.as_bytes(), b"\r\n", part, b"\r\n"].concat());
    }
    [&body, delimiter.as_bytes(), b"--\r\n"].concat()
}

fn send(key: u64, subtype: &str, boundary: &str, body: &[u8]) -> Outcome {
    let request = Request::post("/upload")
        .header("idempotency-key", key)
        .header("content-type", format!("multipart/{subtype}; boundary={boundary}"));
    let mut is_executed = false;
    let response = SERVER.handle(request.body(body).expect("a request"), |_| {
        is_executed = true;
        Response::builder().status(StatusCode::CREATED).body(Vec::new()).expect("a response")
    });
    match response.status() {
        StatusCode::CREATED if is_executed => Outcome::Executed,
        StatusCode::CREATED => Outcome::Replayed,
        StatusCode::UNPROCESSABLE_ENTITY => Outcome::Rejected,
        other => panic!("unexpected status {other}"),
    }
}
