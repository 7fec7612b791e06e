//! Tests the middleware with a request that hangs, and with overlapping callers that give up early.

use std::cell::{Cell, RefCell};
use std::io::Read;
use std::net::TcpStream;
use std::sync::{MutexGuard, Once, PoisonError};

use super::streams::{Stream, write_chunk};
use super::*;

const LOG_AFTER: Duration = Duration::from_millis(300);
/// How long an impatient caller waits.
const CALLER_TIMEOUT: Duration = Duration::from_millis(50);
/// The number of impatient callers, one after another, that take longer than [`LOG_AFTER`].
const CALLERS: usize = 10;

static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());

thread_local! {
    static FAILED_RENEWALS: Cell<usize> = const { Cell::new(0) };
}

/// Collects the warnings about waits from all threads, because timer threads log too.
struct Logger;

impl log::Log for Logger {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        let line = record.args().to_string();
        if line.contains("callers that") {
            WARNINGS.lock().unwrap().push(line);
        } else if line.starts_with("a renewal has ended") {
            FAILED_RENEWALS.set(FAILED_RENEWALS.get() + 1);
        }
    }

    fn flush(&self) {}
}

/// Clears the warnings. The guard keeps the other tests of this module from adding any.
fn start_log() -> MutexGuard<'static, ()> {
    static INSTALLED: Once = Once::new();
    static EXCLUSIVE: Mutex<()> = Mutex::new(());
    let exclusive = EXCLUSIVE.lock().unwrap_or_else(PoisonError::into_inner);
    INSTALLED.call_once(|| {
        log::set_logger(&Logger).unwrap();
        log::set_max_level(log::LevelFilter::Warn);
    });
    WARNINGS.lock().unwrap().clear();
    exclusive
}

fn warnings() -> Vec<String> {
    WARNINGS.lock().unwrap().clone()
}

/// Repeats `step` until a wait is logged, and some more after that. Checks the only warning.
fn repeat_until_logged(step: impl Fn()) {
    let start = Instant::now();
    while warnings().is_empty() {
        assert!(start.elapsed() < TIMEOUT, "nothing was logged");
        step();
    }
    (0..CALLERS).for_each(|_| step());
    let [warning] = warnings().try_into().expect("one warning");
    assert!(warning.contains("ureq's `timeout_") && !warning.contains("lease"), "{warning}");
    assert!(!warning.contains("127.0.0.1"), "URLs may be secret: {warning}");
}

fn send(
    agent: &Agent,
    method: &str,
    url: &str,
    timeout: Option<Duration>,
    overrides: Wish,
) -> Result<ureq::http::Response<Body>, ureq::Error> {
    let request = ureq::http::Request::builder().method(method).uri(url).extension(overrides);
    let request = agent.configure_request(request.body("").unwrap());
    agent.run(request.timeout_global(timeout).build())
}

/// Sends two overlapping requests that time out.
fn give_up(agent: &Agent, method: &str, url: &str) {
    let call = || send(agent, method, url, Some(CALLER_TIMEOUT), Wish::new()).map(drop);
    thread::scope(|scope| {
        let other = scope.spawn(call);
        for result in [call(), other.join().unwrap()] {
            assert!(matches!(result, Err(ureq::Error::Timeout(_))), "{result:?}");
        }
    });
}

#[test]
fn hung_request_is_logged_once_and_only_a_read_is_repeated() {
    for method in ["GET", "POST"] {
        let _exclusive = start_log();
        let server = Server::start();
        let url = server.url("/a");
        let (agent, ..) = agent(|builder| builder.log_wait_after(LOG_AFTER));
        let spawn = |overrides| {
            let (agent, url) = (agent.clone(), url.clone());
            thread::spawn(move || send(&agent, method, &url, None, overrides).map(drop))
        };
        let leader = spawn(Wish::new());
        server.requests(1);
        repeat_until_logged(|| give_up(&agent, method, &url));
        assert_eq!(server.requests(1).len(), 1);

        let limited = spawn(Wish::new().wait(CALLER_TIMEOUT));
        if method == "GET" {
            server.requests(2);
            (0..2).for_each(|_| server.enqueue(http_response(200, "", b"")));
            limited.join().unwrap().unwrap();
        } else {
            assert!(matches!(limited.join().unwrap(), Err(ureq::Error::Other(_))));
            assert_eq!(server.requests(1).len(), 1);
            server.enqueue(http_response(200, "", b""));
        }
        leader.join().unwrap().unwrap();
    }
}

#[test]
fn only_a_failed_renewal_is_logged() {
    let _exclusive = start_log();
    let server = Server::start();
    let (agent, ..) = agent(|builder| builder.ttl(LONG).renew_before(LONG));
    for (status, logged) in [(503, 0), (200, 0), (200, 0), (503, 1)] {
        server.enqueue(http_response(status, "", b"page"));
        text(agent.get(server.url("/a")).call());
        assert_eq!(FAILED_RENEWALS.get(), logged, "{status}");
    }
}

/// Sends chunks for longer than [`LOG_AFTER`], and asserts that nothing is logged.
fn stream_quietly(connection: &TcpStream, body: &mut impl Read, pause: impl Fn()) {
    // A slow machine may pause the stream for long enough to justify a warning.
    let mut longest_pause = Duration::ZERO;
    let mut last_sent = Instant::now();
    for _ in 0..CALLERS {
        pause();
        let sent = Instant::now();
        write_chunk(connection, "a");
        body.read_exact(&mut [0]).unwrap();
        longest_pause = longest_pause.max(last_sent.elapsed());
        last_sent = sent;
    }
    assert!(warnings().is_empty() || longest_pause.max(last_sent.elapsed()) >= LOG_AFTER);
}

#[test]
fn long_body_is_logged_only_after_its_last_chunk() {
    let _exclusive = start_log();
    let server = Stream::new();
    let (agent, ..) = agent(|builder| builder.log_wait_after(LOG_AFTER));
    let (first, connection) =
        server.opened_by(&|| send(&agent, "POST", &server.url, None, Wish::new()).unwrap());
    let mut body = first.into_body().into_reader();
    stream_quietly(&connection, &mut body, || give_up(&agent, "POST", &server.url));
    repeat_until_logged(|| give_up(&agent, "POST", &server.url));
}

#[test]
fn shared_stream_is_logged_only_after_its_last_chunk() {
    let _exclusive = start_log();
    let mut server = Stream::new();
    server.kind = "text/event-stream";
    let (agent, ..) = agent(|builder| builder.log_wait_after(LOG_AFTER));
    let open = || agent.get(&server.url).call().unwrap();
    let (first, connection) = server.opened_by(&open);
    let mut body = first.into_body().into_reader();
    // The readers' threads start late, so that the first pause is measured completely.
    let others = RefCell::new(vec![open(), open()]);
    let readers = RefCell::new(Vec::new());
    stream_quietly(&connection, &mut body, || {
        let spawn = |response| thread::spawn(|| text(Ok(response)).1);
        readers.borrow_mut().extend(others.take().into_iter().map(spawn));
        thread::sleep(CALLER_TIMEOUT);
    });
    repeat_until_logged(|| thread::sleep(CALLER_TIMEOUT));
    write_chunk(&connection, "");
    for reader in readers.take() {
        assert_eq!(reader.join().unwrap().len(), CALLERS);
    }
}
