//! Tests the proxy with one backend request that hangs, and with overlapping clients that give up
//! early.

use std::collections::VecDeque;
use std::thread;
use std::time::Duration;

use hyper::StatusCode;

use crate::harness::{Backend, Proxy};
use crate::raw::Client;
use crate::server::text;

const READ: &str = "GET /secret HTTP/1.1\r\nhost: x\r\n\r\n";
const WRITE: &str = "POST /secret HTTP/1.1\r\nhost: x\r\ncontent-length: 3\r\n\r\ntea";
const WRITE_WITH_KEY: &str =
    "POST /secret HTTP/1.1\r\nhost: x\r\nidempotency-key: secret\r\ncontent-length: 3\r\n\r\ntea";

/// The time between two clients.
const INTERVAL: Duration = Duration::from_millis(100);
/// A client gives up when this many later clients have arrived.
const OVERLAP: usize = 3;
/// A test fails after this many clients. They take three times as long as the longest wait.
const MAX_CLIENTS: usize = 900;

/// A proxy that gets the same request from a steady flow of impatient clients.
struct Site {
    backend: Backend,
    proxy: Proxy,
    request: &'static str,
    clients: VecDeque<Client>,
}

impl Site {
    /// Starts a proxy, and sends the request that hangs.
    fn start(request: &'static str, flags: &[&str]) -> Self {
        let backend = Backend::start(|number, _| {
            if number == 1 {
                loop {
                    thread::park();
                }
            }
            text(StatusCode::OK, format!("response {number}"))
        });
        let proxy = Proxy::for_backend(&backend, flags);
        let mut site = Self { backend, proxy, request, clients: VecDeque::new() };
        site.arrive();
        site.backend.wait_for(1);
        site
    }

    /// Sends a request, and returns the log up to the request's first step.
    fn arrive(&mut self) -> Vec<String> {
        let mut client = Client::connect(&self.proxy);
        client.send(self.request);
        self.clients.push_back(client);
        let mut lines = vec![self.proxy.wait_for(|_| true)];
        while !lines.last().unwrap().starts_with("TRACE: ") {
            lines.push(self.proxy.wait_for(|_| true));
        }
        lines
    }

    /// Replaces the oldest client with a new one, and returns the new warnings about waits.
    fn visit(&mut self) -> Vec<String> {
        thread::sleep(INTERVAL);
        let mut lines = self.arrive();
        if self.clients.len() > OVERLAP {
            self.clients.pop_front();
        }
        lines.retain(|line| line.starts_with("WARN: ") && line.contains(" waited "));
        lines
    }

    /// Sends clients until a wait is logged, and some more after that. Returns the only warning.
    fn visit_until_logged(&mut self) -> String {
        let mut visits = (0..MAX_CLIENTS).map(|_| self.visit());
        let mut warnings = visits.find(|warnings| !warnings.is_empty()).expect("a warning");
        warnings.extend((0..3 * OVERLAP).flat_map(|_| self.visit()));
        let [warning] = warnings.try_into().expect("one warning");
        assert!(!warning.contains("secret"), "{warning}");
        warning
    }

    /// Sends clients until the backend has got a second request, and checks that a client gets a
    /// response.
    fn visit_until_recovered(&mut self) {
        for _ in 0..MAX_CLIENTS {
            if self.backend.seen() > 1 {
                break;
            }
            self.visit();
        }
        assert!(self.backend.seen() > 1, "no request was forwarded");
        assert!(self.clients.back_mut().unwrap().response().starts_with("HTTP/1.1 200 "));
    }
}

#[test]
fn page_recovers_for_impatient_clients() {
    Site::start(READ, &["--wait-ms", "1500"]).visit_until_recovered();
}

/// No flag makes the proxy log a wait of less than 30 seconds, so all cases run at the same time.
#[test]
fn hung_requests_are_logged_once_and_only_reads_are_repeated() {
    let read = || {
        let mut site = Site::start(READ, &["--wait-ms", "30000"]);
        assert!(site.visit_until_logged().contains("--wait-ms"));
        site.visit_until_recovered();
    };
    let write = |request, flags: &[&str], names_timeout| {
        let mut site = Site::start(request, &[&["--wait-ms", "30000"], flags].concat());
        let warning = site.visit_until_logged();
        assert_eq!(warning.contains("--backend-timeout-ms"), names_timeout, "{warning}");
        assert!(!warning.contains("--wait-ms") && !warning.contains("max_lead"), "{warning}");
        assert_eq!(site.backend.seen(), 1, "{flags:?}");
    };
    thread::scope(|scope| {
        scope.spawn(read);
        scope.spawn(|| write(WRITE, &["--coalesce", "post"], true));
        scope.spawn(|| write(WRITE_WITH_KEY, &[], false));
        scope.spawn(|| write(WRITE_WITH_KEY, &["--at-most-once"], false));
        scope.spawn(|| write(WRITE_WITH_KEY, &["--take-over"], true));
    });
}

#[test]
fn backend_timeout_frees_a_hung_key_with_take_over() {
    let mut site = Site::start(WRITE_WITH_KEY, &["--take-over", "--backend-timeout-ms", "40"]);
    // On a slow machine, later executions may time out too.
    let is_served = (0..MAX_CLIENTS).any(|_| {
        site.visit();
        site.backend.seen() > 1
            && site.clients.back_mut().unwrap().response().starts_with("HTTP/1.1 200 ")
    });
    assert!(is_served);
}
