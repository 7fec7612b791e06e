//! Keyed HTTP/2 responses that a client does not read are reset, but only to free memory.

use std::io::Write;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use http_body_util::{BodyExt, Empty};
use hyper::Request;
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::harness::{LIMIT, Proxy, read_head, scripted, wait_until};
use crate::idempotency::{HOST, pay};
use crate::memory::{FLAGS, MB, sized_backend, used, wait_for_use};

const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
const WINDOW: u32 = 64 << 10;
const AMPLE_WINDOW: u32 = 16 << 20;

/// One response of this length leaves memory ample, whereas two exhaust it.
const LARGE: usize = 900_000;

/// A connection that answers pings, and opens a stream's window only as its body is read.
struct Http2Client {
    sender: SendRequest<Empty<Bytes>>,
    runtime: Runtime,
}

impl Http2Client {
    fn connect(proxy: &Proxy, window: u32) -> Self {
        Self::with_connection_window(proxy, window, AMPLE_WINDOW)
    }

    fn with_connection_window(proxy: &Proxy, window: u32, connection_window: u32) -> Self {
        let runtime = Runtime::new().unwrap();
        let sender = runtime.block_on(async {
            let stream = TokioIo::new(TcpStream::connect(&proxy.address).await.unwrap());
            let mut builder = Builder::new(TokioExecutor::new());
            builder.initial_stream_window_size(window);
            builder.initial_connection_window_size(connection_window);
            let (sender, connection) = builder.handshake(stream).await.unwrap();
            tokio::spawn(connection);
            sender
        });
        Self { sender, runtime }
    }

    /// Requests a response of this length, and returns its unread body.
    fn order(&mut self, key: &str, len: usize) -> Incoming {
        let request = Request::post(format!("http://{HOST}/?{len}")).header("idempotency-key", key);
        let response = self.sender.send_request(request.body(Empty::new()).unwrap());
        let response = self.wait(response).unwrap();
        assert_eq!(response.status(), 200);
        response.into_body()
    }

    /// Returns the length of a body, or `None` if its stream was reset.
    fn read(&self, body: Incoming) -> Option<usize> {
        self.wait(body.collect()).ok().map(|body| body.to_bytes().len())
    }

    fn wait<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(async { timeout(LIMIT, future).await.expect("the proxy responds") })
    }
}

fn start_proxy(backend: &str) -> Proxy {
    start_proxy_with_timeout(backend, CLIENT_TIMEOUT)
}

fn start_proxy_with_timeout(backend: &str, client_timeout: Duration) -> Proxy {
    let timeout = client_timeout.as_millis().to_string();
    Proxy::start(&[&FLAGS[..], &["--backend", backend, "--client-timeout-ms", &timeout]].concat())
}

/// Starts a backend that sends as many bytes as the query specifies, without declaring the length.
/// It calls `before_end` before it ends a response.
fn chunked_backend(before_end: impl Fn() + Send + Sync + 'static) -> String {
    scripted(move |_, mut stream| {
        let head = read_head(&mut stream);
        let Some(len) = head.split(['?', ' ']).nth(2) else { return };
        let len: usize = len.parse().unwrap();
        let head = "HTTP/1.1 200 OK\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n";
        write!(stream, "{head}{len:x}\r\n{}\r\n", "y".repeat(len)).unwrap();
        before_end();
        stream.write_all(b"0\r\n\r\n").unwrap();
    })
}

fn wait_for_reset(proxy: &Proxy) {
    proxy.wait_for(|line| line.starts_with("WARN") && line.contains("response was reset"));
    wait_until("ample memory", || used(proxy) <= MB);
}

#[test]
fn unread_responses_do_not_block_payments() {
    // The client accepts nothing, the start, or all but the end of each response.
    thread::scope(|scope| {
        for window in [0, WINDOW, u32::try_from(LARGE).unwrap() - 1] {
            scope.spawn(move || {
                let (backend, _) = sized_backend();
                let proxy = start_proxy(&backend.url);
                let mut client = Http2Client::connect(&proxy, window);
                let _unread = ["1", "2"].map(|key| client.order(key, LARGE));
                wait_for_reset(&proxy);
                assert_eq!(pay(&proxy.url("/"), "new", "tea").status, 201);
            });
        }
    });
}

#[test]
fn reset_response_is_replayed_on_the_same_connection() {
    let (backend, _) = sized_backend();
    let proxy = start_proxy(&backend.url);
    let mut client = Http2Client::connect(&proxy, WINDOW);
    let unread = ["1", "2"].map(|key| client.order(key, LARGE));
    wait_for_reset(&proxy);
    assert!(unread.map(|body| client.read(body)).contains(&None));
    for key in ["1", "2"] {
        wait_for_use(&proxy, 0);
        let replay = client.order(key, LARGE);
        assert_eq!(client.read(replay), Some(LARGE));
    }
    assert_eq!(backend.seen(), 2);
}

#[test]
fn unread_replays_are_reset() {
    const LEN: usize = 600_000;
    let (backend, _) = sized_backend();
    let proxy = start_proxy(&backend.url);
    let mut client = Http2Client::connect(&proxy, WINDOW);
    let first = client.order("1", LEN);
    assert_eq!(client.read(first), Some(LEN));
    let _unread = ["1", "1"].map(|key| client.order(key, LEN));
    wait_for_reset(&proxy);
}

#[test]
fn unread_responses_of_unknown_length_are_reset() {
    let proxy = start_proxy(&chunked_backend(|| {}));
    let mut client = Http2Client::connect(&proxy, WINDOW);
    let _unread = ["1", "2"].map(|key| client.order(key, LARGE));
    wait_for_reset(&proxy);
}

#[test]
fn unread_response_is_kept_until_memory_is_short() {
    let (backend, _) = sized_backend();
    let proxy = start_proxy(&backend.url);
    let mut client = Http2Client::connect(&proxy, WINDOW);
    let [first, second] = ["1", "2"].map(|key| client.order(key, LARGE / 2));
    thread::sleep(2 * CLIENT_TIMEOUT);
    assert_eq!(used(&proxy), LARGE);
    assert_eq!(client.read(first), Some(LARGE / 2));

    let _third = client.order("3", LARGE);
    wait_for_reset(&proxy);
    assert_eq!(client.read(second), None);
}

/// Reads two responses steadily for twice the timeout. Each timeout sees less than a default frame
/// of 16 KiB. After a reset, the error is the duration of the slowest step.
fn read_slowly(client_timeout: Duration) -> Result<(), Duration> {
    const STEPS_PER_TIMEOUT: u32 = 20;
    const STEP_LEN: u32 = 512;
    let (backend, _) = sized_backend();
    let proxy = start_proxy_with_timeout(&backend.url, client_timeout);
    let mut client = Http2Client::connect(&proxy, STEP_LEN);
    let mut step_start = Instant::now();
    let mut slowest_step = Duration::ZERO;
    let mut bodies = ["1", "2"].map(|key| client.order(key, LARGE));
    for _ in 0..2 * STEPS_PER_TIMEOUT {
        thread::sleep(client_timeout / STEPS_PER_TIMEOUT);
        let is_intact = bodies.iter_mut().all(|body| client.wait(body.frame()).unwrap().is_ok())
            && used(&proxy) == 2 * LARGE;
        slowest_step = slowest_step.max(step_start.elapsed());
        step_start = Instant::now();
        if !is_intact {
            return Err(slowest_step);
        }
    }
    Ok(())
}

#[test]
fn slow_readers_are_not_reset_while_memory_is_short() {
    let mut client_timeout = CLIENT_TIMEOUT;
    // A reset is correct if the machine has stalled the reader, so the test then allows more time.
    while let Err(slowest_step) = read_slowly(client_timeout) {
        assert!(slowest_step > client_timeout / 4, "a steady reader was reset");
        client_timeout *= 2;
    }
}

/// A client that reads its responses in order makes progress if one update covers a response.
#[test]
fn connection_window_goes_to_the_oldest_waiting_response() {
    const CONNECTION_WINDOW: u32 = 256 << 10;
    // A response fits into the window, but not into the proxy's send buffer.
    const LEN: usize = 200_000;
    let (backend, _) = sized_backend();
    let proxy = Proxy::for_backend(&backend, &[]);
    let mut client = Http2Client::with_connection_window(&proxy, AMPLE_WINDOW, CONNECTION_WINDOW);
    let fills_window = client.order("fills-window", CONNECTION_WINDOW as usize);
    let oldest = client.order("oldest", LEN);
    let _newer: Vec<_> = (0..20).map(|key| client.order(&key.to_string(), LEN)).collect();
    // Unlike reading, dropping a body reopens the whole window with one update.
    drop(fills_window);
    assert_eq!(client.read(oldest), Some(LEN));
}

#[test]
fn responses_behind_a_closed_connection_window_are_reset() {
    let (backend, _) = sized_backend();
    let proxy = start_proxy(&backend.url);
    let mut client = Http2Client::with_connection_window(&proxy, AMPLE_WINDOW, WINDOW);
    let _unread = ["1", "2"].map(|key| client.order(key, LARGE));
    wait_for_reset(&proxy);
}

#[test]
fn responses_that_hold_no_memory_are_not_reset() {
    const SMALL: usize = 4000;
    const UNBUFFERED: usize = MB + 1;
    let (backend, _) = sized_backend();
    let proxy = start_proxy(&backend.url);
    let mut client = Http2Client::with_connection_window(&proxy, AMPLE_WINDOW, WINDOW);
    // The first response uses up the connection's window, so the second one waits too.
    let unbuffered = client.order("unbuffered", UNBUFFERED);
    thread::sleep(CLIENT_TIMEOUT / 4);
    let small = client.order("small", SMALL);
    // Both must be overdue well before the other client's reset frees the memory again.
    thread::sleep(CLIENT_TIMEOUT);
    let mut other_client = Http2Client::connect(&proxy, WINDOW);
    let _unread = ["1", "2"].map(|key| other_client.order(key, LARGE));
    wait_for_reset(&proxy);
    assert_eq!(client.read(unbuffered), Some(UNBUFFERED));
    assert_eq!(client.read(small), Some(SMALL));
}

#[test]
fn waiting_for_the_backend_does_not_count_as_unread() {
    let (resume, resumed) = mpsc::channel::<()>();
    let resumed = Mutex::new(resumed);
    let proxy = start_proxy(&chunked_backend(move || {
        let _ = resumed.lock().recv();
    }));
    let mut client = Http2Client::connect(&proxy, WINDOW);
    let waiting = client.order("waiting", 10);
    let _unread = ["1", "2"].map(|key| client.order(key, LARGE));
    proxy.wait_for(|line| line.contains("response was reset"));
    drop(resume);
    assert_eq!(client.read(waiting), Some(10));
}
