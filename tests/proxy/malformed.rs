//! Sends thousands of malformed requests. The proxy must respond with a documented status or close
//! the connection, and keep running.

use std::thread;

use hyper::StatusCode;
use test_support::random::Random;

use crate::harness::{Backend, Proxy, get};
use crate::raw::Client;
use crate::server::text;

/// The random seeds. A failure reports its seed.
const SEEDS: std::ops::Range<u64> = 0..4;
const REQUESTS: u64 = 400;

/// Valid and invalid request fragments.
const METHODS: &[&str] =
    &["GET", "HEAD", "POST", "PUT", "DELETE", "PATCH", "OPTIONS", "G\0T", "get", ""];
const TARGETS: &[&str] =
    &["/", "/a?b=c", "*", "x:80", "http://x/", "//", "/%zz", "/\u{e9}", "/a b", ""];
const VERSIONS: &[&str] = &["HTTP/1.1", "HTTP/1.0", "HTTP/2.0", "HTTP/1.", "http/1.1", ""];
const HEADERS: &[&str] = &[
    "host: x",
    "host: y",
    "Host:x",
    "content-length: 5",
    "content-length: 0",
    "content-length: 4",
    "content-length: 18446744073709551615",
    "content-length: 5,5",
    "content-length: -1",
    "transfer-encoding: chunked",
    "transfer-encoding: gzip, chunked",
    "transfer-encoding:\tchunked ",
    "connection: close",
    "connection: keep-alive, host, content-length",
    "expect: 100-continue",
    "expect: 200-ok",
    "idempotency-key: \"1\"",
    "idempotency-key: 1",
    "idempotency-key: \"",
    "idempotency-key: \"1\";a",
    "upgrade: h2c",
    "te: trailers",
    "range: bytes=0-1",
    "x: \u{e9}\u{ff}",
    " folded",
    ": nameless",
    "x y: z",
    "x:\0",
    "x",
    "",
];
const ENDS: &[&str] = &["\r\n", "\n", "\r", "\r\r\n", ""];
const BODIES: &[&str] = &[
    "",
    "hello",
    "5\r\nhello\r\n0\r\n\r\n",
    "5\r\nhello\r\n0\r\nx: y\r\n\r\n",
    "5;a=b\r\nhello\r\n0\r\n\r\n",
    "4\r\nhello\r\n0\r\n\r\n",
    "ffffffffffffffff\r\nhello",
    "-1\r\n\r\n",
    "\r\n",
    "GET / HTTP/1.1\r\nhost: x\r\n\r\n",
    "\0\0\0\0\0",
];

/// The statuses that the proxy or the backend may return.
const ALLOWED_STATUSES: [u16; 8] = [200, 100, 400, 408, 409, 413, 422, 431];

/// A request generator that is fully determined by its seed.
struct Requests(Random);

impl Requests {
    fn any<'p>(&mut self, chunks: &[&'p str]) -> &'p str {
        chunks[self.0.index(chunks.len())]
    }

    /// Usually returns the first fragment, which is the valid one.
    fn mostly<'p>(&mut self, chunks: &[&'p str]) -> &'p str {
        if self.0.one_in(4) { self.any(chunks) } else { chunks[0] }
    }

    /// Builds a request from fragments. One in four then has bytes changed, removed or repeated.
    fn next(&mut self) -> Vec<u8> {
        let (method, target) = (self.any(METHODS), self.mostly(TARGETS));
        let (version, end) = (self.mostly(VERSIONS), self.mostly(ENDS));
        let mut request = format!("{method} {target} {version}{end}").into_bytes();
        request.extend_from_slice(self.mostly(&["host: x\r\n", ""]).as_bytes());
        for _ in 0..self.0.below(4) {
            request.extend_from_slice(self.any(HEADERS).as_bytes());
            request.extend_from_slice(self.mostly(ENDS).as_bytes());
        }
        request.extend_from_slice(b"\r\n");
        request.extend_from_slice(self.any(BODIES).as_bytes());
        if self.0.one_in(4) {
            for _ in 0..=self.0.below(4) {
                self.corrupt(&mut request);
            }
        }
        request
    }

    fn corrupt(&mut self, request: &mut Vec<u8>) {
        let at = self.0.index(request.len());
        match self.0.below(3) {
            0 => request[at] = self.0.next().to_le_bytes()[0],
            1 => request.truncate(at.max(1)),
            _ => {
                let doubled = request[at..].to_vec();
                request.extend_from_slice(&doubled);
            }
        }
    }
}

#[test]
fn random_requests_cause_no_panic_hang_or_5xx() {
    let backend = Backend::start(|_, _| text(StatusCode::OK, ""));
    let mut proxy = Proxy::for_backend(&backend, &["--max-body", "1000"]);
    let address = &proxy.address;
    let counts = thread::scope(|scope| {
        let runs: Vec<_> = SEEDS.map(|seed| scope.spawn(move || run(address, seed))).collect();
        runs.into_iter().map(|run| run.join().unwrap()).collect::<Vec<_>>()
    });
    // Each run must include both valid and invalid requests.
    for (served, rejected) in counts {
        assert!(served > 10 && rejected > 100, "{served} served, {rejected} rejected");
    }
    assert_eq!(get(&proxy.url("/")).status, 200);
    proxy.signal("TERM");
    // A clean exit shows that no connection hangs.
    let (status, log) = proxy.end();
    assert_eq!(status.code(), Some(0));
    assert!(!log.iter().any(|line| line.contains("panicked")), "{log:?}");
}

/// Returns how many requests the backend served, and how many were rejected.
fn run(proxy: &str, seed: u64) -> (usize, usize) {
    let (mut served, mut rejected) = (0, 0);
    let mut requests = Requests(Random(seed));
    for number in 0..REQUESTS {
        let request = requests.next();
        // If the proxy hangs, this read times out.
        let reply_text = Client::connect_to(proxy).send(&request).finish();
        let statuses = reply_text
            .lines()
            .filter_map(|line| line.strip_prefix("HTTP/1.1 ")?.get(..3)?.parse().ok());
        for status in statuses {
            let what = request.escape_ascii();
            assert!(
                ALLOWED_STATUSES.contains(&status),
                "seed {seed}, request {number}: {status} to {what}"
            );
            served += usize::from(status == 200);
            rejected += usize::from(status >= 400);
        }
    }
    (served, rejected)
}
