//! Tests `CoalesceLayer` with an inner service that hangs or is slow, and with clients that give up
//! early. `patience` uses a clock that the test advances.

mod allowance;

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use http::{Method, Request};
use onceflight::layers::{CoalesceLayer, Identity, Step};
use tokio::sync::watch;
use tower_service::Service;

use crate::coalesce::{Sent, Setup, send_identical};
use crate::logs::Log;
use crate::support::{
    BackendError, Call, MAX_WAIT, TestBody, get, read, request, run, send, until,
};

/// The `patience`, in seconds of the test's clock.
const PERIOD: u64 = 60;
/// How long a client waits before it gives up.
const CLIENT_TIMEOUT: u64 = 30;
/// The time between two clients.
const INTERVAL: u64 = 10;

/// The real time after which a wait is logged.
const LOG_AFTER: Duration = Duration::from_millis(20);
const WARNING: &str = "for one response";

/// The ways in which a service refuses a second request for a page.
const REJECTIONS: [fn(Call); 5] = [
    |call| call.respond(503, &[], "busy"),
    |call| call.respond(429, &[], "busy"),
    |call| call.respond(503, &[("cache-control", "no-store")], "busy"),
    |call| call.respond(429, &[("cache-control", "no-store")], "busy"),
    |call| call.fail(BackendError::Lost),
];

fn post() -> Request<TestBody> {
    request("POST", "/a", &[], "tea")
}

fn coalescing_posts(layer: CoalesceLayer) -> CoalesceLayer {
    let mut identity = Identity::default();
    identity.coalesce([Method::POST]);
    layer.identity(identity)
}

/// Lets all other tasks of the test's only thread run until they wait.
async fn settle() {
    const ROUNDS: usize = 20;
    for _ in 0..ROUNDS {
        tokio::task::yield_now().await;
    }
}

/// A layer whose page gets a steady flow of impatient clients.
struct Site {
    setup: Setup,
    /// The time in seconds. Each running sleep future holds a receiver.
    clock: watch::Sender<u64>,
    request: fn() -> Request<TestBody>,
    /// The clients that haven't given up, with their arrival times.
    clients: VecDeque<(u64, Sent)>,
    /// The requests that have reached the inner service, with their arrival times.
    calls: Vec<(u64, Call)>,
}

impl Site {
    fn without_patience(configure: impl FnOnce(CoalesceLayer) -> CoalesceLayer) -> Self {
        Self {
            setup: Setup::new(configure),
            clock: watch::Sender::new(0),
            request: || get("/a"),
            clients: VecDeque::new(),
            calls: Vec::new(),
        }
    }

    fn new(configure: impl FnOnce(CoalesceLayer) -> CoalesceLayer) -> Self {
        let clock = watch::Sender::new(0);
        let shared_clock = clock.clone();
        let sleep = move || {
            let mut time = shared_clock.subscribe();
            let deadline = *time.borrow() + PERIOD;
            async move { drop(time.wait_for(|now| *now >= deadline).await) }
        };
        Self { clock, ..Self::without_patience(|layer| configure(layer.patience(sleep))) }
    }

    fn with_writes(configure: impl FnOnce(CoalesceLayer) -> CoalesceLayer) -> Self {
        Self { request: post, ..Self::new(|layer| configure(coalescing_posts(layer))) }
    }

    fn now(&self) -> u64 {
        *self.clock.borrow()
    }

    async fn collect_calls(&mut self) {
        settle().await;
        while !self.setup.calls.is_empty() {
            self.calls.push((self.now(), self.setup.calls.next().await));
        }
    }

    /// Sends a request from a client that never gives up.
    async fn arrive(&mut self) -> Sent {
        let client = send(&self.setup.service, (self.request)());
        self.collect_calls().await;
        client
    }

    async fn advance(&mut self, seconds: u64) {
        self.clock.send_modify(|now| *now += seconds);
        self.collect_calls().await;
    }

    /// Sends an impatient client after each interval, until the clock shows `end`.
    async fn visit_until(&mut self, end: u64) {
        while self.now() < end {
            let client = self.arrive().await;
            self.clients.push_back((self.now(), client));
            self.advance(INTERVAL).await;
            while self.now() - self.clients[0].0 >= CLIENT_TIMEOUT {
                self.clients.pop_front().unwrap().1.abort();
            }
            settle().await;
        }
    }

    /// Sends impatient clients until a wait is logged, and then for longer than a wait takes to be
    /// logged. Returns the only warning.
    async fn visit_until_logged(&mut self, log: &Log) -> String {
        while log.lines_with(WARNING).is_empty() {
            self.visit_until(self.now() + INTERVAL).await;
        }
        for _ in 0..2 * PERIOD / INTERVAL {
            tokio::time::sleep(LOG_AFTER / 2).await;
            self.visit_until(self.now() + INTERVAL).await;
        }
        let [line] = log.lines_with(WARNING).try_into().expect("one warning");
        assert!(!line.contains("/a"), "URLs may be secret: {line}");
        line
    }

    fn call_times(&self) -> Vec<u64> {
        self.calls.iter().map(|(time, _)| *time).collect()
    }

    fn take_call(&mut self, index: usize) -> Call {
        self.calls.remove(index).1
    }

    /// Responds to a request, and asserts that all waiting clients get that response.
    async fn serve_all_from(&mut self, index: usize) {
        let call = self.take_call(index);
        assert!(!call.is_cancelled());
        call.respond(200, &[], "page");
        assert!(!self.clients.is_empty());
        for (_, client) in self.clients.drain(..) {
            assert_eq!(read(client).await.text, "page");
        }
    }

    /// Sends impatient clients until the clock shows `end`, and rejects each request except the
    /// first. Returns the times of the rejected requests.
    async fn reject_until(&mut self, end: u64, reject: fn(Call)) -> Vec<u64> {
        let mut times = Vec::new();
        while self.now() < end {
            self.visit_until(self.now() + INTERVAL).await;
            while self.calls.len() > 1 {
                times.push(self.now());
                reject(self.take_call(1));
                self.collect_calls().await;
            }
        }
        times
    }

    /// Completes a write to another path.
    async fn write(&mut self, status: u16) {
        let write = send(&self.setup.service, request("POST", "/b", &[], "tea"));
        self.setup.calls.next().await.respond(status, &[], "");
        read(write).await;
    }

    /// Returns how many requests and fetches are in memory. Each of them holds the layer's rules,
    /// as do the layer and this function.
    fn requests_and_fetches(&self) -> usize {
        Arc::strong_count(&self.setup.layer.identity_now()) - 2
    }
}

#[test]
fn reads_recover_although_no_client_waits_a_whole_period() {
    let mut site = Site::new(|layer| layer);
    run(async {
        site.visit_until(INTERVAL + PERIOD).await;
        assert_eq!(site.call_times(), [0, INTERVAL + PERIOD]);
        site.serve_all_from(1).await;
        assert!(site.take_call(0).is_cancelled());
    });
}

#[test]
fn period_starts_with_the_first_follower_and_outlasts_it() {
    let mut site = Site::new(|layer| layer);
    run(async {
        let _sender = site.arrive().await;
        site.advance(10 * PERIOD).await;
        site.arrive().await.abort();
        site.advance(PERIOD).await;
        assert_eq!(site.call_times(), [0]);
        let later = site.arrive().await;
        assert_eq!(site.call_times(), [0, 11 * PERIOD]);
        site.take_call(1).respond(200, &[], "page");
        assert_eq!(read(later).await.text, "page");
    });
}

/// All clients that joined before the second request have left when the first one responds.
#[test]
fn slow_page_completes_for_impatient_clients() {
    for duration in [110, 10 * PERIOD] {
        let mut site = Site::new(|layer| layer);
        run(async {
            site.visit_until(duration).await;
            site.serve_all_from(0).await;
            assert!(site.calls.iter().all(|(_, call)| call.is_cancelled()));
        });
    }
}

#[test]
fn slow_page_completes_although_its_first_request_hangs() {
    let mut site = Site::new(|layer| layer);
    run(async {
        site.visit_until(INTERVAL + PERIOD + 110).await;
        site.serve_all_from(1).await;
    });
}

#[test]
fn later_read_waits_for_the_oldest_fetch_after_the_newer_one_has_ended() {
    for newer_one_fails in [false, true] {
        let mut site = Site::new(|layer| layer);
        run(async {
            let _sender = site.arrive().await;
            let follower = site.arrive().await;
            site.advance(PERIOD).await;
            let newer = site.take_call(1);
            if newer_one_fails {
                newer.respond(503, &[], "busy");
            } else {
                follower.abort();
            }
            let _ = follower.await;
            let later = site.arrive().await;
            site.take_call(0).respond(200, &[], "page");
            assert_eq!(read(later).await.text, "page");
        });
    }
}

/// The follower is the oldest fetch's last reader when the newer fetch fails.
#[test]
fn error_of_a_newer_fetch_does_not_cancel_the_oldest() {
    let mut site = Site::new(|layer| layer);
    run(async {
        let sender = site.arrive().await;
        let second_sender = site.arrive().await;
        site.advance(PERIOD).await;
        let follower = site.arrive().await;
        sender.abort();
        site.take_call(1).fail(BackendError::Lost);
        assert_eq!(second_sender.await.unwrap().unwrap_err(), BackendError::Lost);
        site.collect_calls().await;
        let oldest = site.take_call(0);
        assert!(!oldest.is_cancelled());
        oldest.respond(200, &[], "page");
        assert_eq!(read(follower).await.text, "page");
    });
}

#[test]
fn slow_page_completes_although_extra_requests_are_rejected() {
    for reject in REJECTIONS {
        for window in [Duration::ZERO, MAX_WAIT] {
            let mut site = Site::new(|layer| layer.window(window));
            run(async {
                // The sender of the last rejected request is still waiting at the end.
                let rejected = site.reject_until(3 * PERIOD + INTERVAL, reject).await;
                assert_eq!(rejected, [1, 2, 3].map(|period| INTERVAL + period * PERIOD));
                site.serve_all_from(0).await;
                assert_eq!(site.clock.receiver_count(), 0);
            });
        }
    }
}

#[test]
fn hung_page_recovers_after_a_rejected_request() {
    for reject in REJECTIONS {
        let mut site = Site::new(|layer| layer);
        run(async {
            site.reject_until(2 * PERIOD, reject).await;
            site.visit_until(2 * PERIOD + INTERVAL).await;
            site.serve_all_from(1).await;
            assert!(site.take_call(0).is_cancelled());
            assert_eq!((site.requests_and_fetches(), site.clock.receiver_count()), (0, 0));
        });
    }
}

#[test]
fn rejected_sender_gets_its_failure_after_a_whole_period() {
    let mut site = Site::new(|layer| layer);
    run(async {
        let _sender = site.arrive().await;
        site.arrive().await.abort();
        site.advance(PERIOD / 2).await;
        let rejected = site.arrive().await;
        site.advance(PERIOD / 2).await;
        site.take_call(1).respond(503, &[], "busy");
        site.advance(PERIOD / 2 - 1).await;
        assert!(!rejected.is_finished());
        site.advance(1).await;
        assert_eq!(read(rejected).await.text, "busy");
    });
}

#[test]
fn period_after_a_rejection_passes_without_followers() {
    let mut site = Site::new(|layer| layer);
    run(async {
        let _sender = site.arrive().await;
        site.arrive().await.abort();
        site.advance(PERIOD).await;
        let rejected = site.arrive().await;
        site.take_call(1).respond(503, &[], "busy");
        site.collect_calls().await;
        rejected.abort();
        site.advance(PERIOD).await;
        let later = site.arrive().await;
        assert_eq!(site.call_times(), [0, 2 * PERIOD]);
        site.take_call(1).respond(200, &[], "new");
        assert_eq!(read(later).await.text, "new");
    });
}

#[test]
fn read_after_a_write_joins_no_resumed_fetch() {
    let mut site = Site::new(|layer| layer);
    run(async {
        site.reject_until(PERIOD + 2 * INTERVAL, REJECTIONS[0]).await;
        site.write(204).await;
        let later = site.arrive().await;
        site.serve_all_from(0).await;
        site.take_call(0).respond(200, &[], "new");
        assert_eq!(read(later).await.text, "new");
    });
}

#[test]
fn read_after_a_write_joins_no_overdue_fetch() {
    for (status, expected) in [(204, "new"), (403, "old")] {
        let mut site = Site::new(|layer| layer);
        run(async {
            site.visit_until(INTERVAL + PERIOD).await;
            site.write(status).await;
            let later = [site.arrive().await, site.arrive().await];
            site.take_call(0).respond(200, &[], "old");
            settle().await;
            site.calls.pop().unwrap().1.respond(200, &[], "new");
            for client in later {
                assert_eq!(read(client).await.text, expected);
            }
        });
    }
}

/// Otherwise a client could get an older page than the one that it has already seen.
#[test]
fn read_after_the_recovery_joins_no_overdue_fetch() {
    let mut site = Site::new(|layer| layer);
    run(async {
        let sender = site.arrive().await;
        site.visit_until(PERIOD).await;
        site.serve_all_from(1).await;
        let later = site.arrive().await;
        site.take_call(0).respond(200, &[], "old");
        assert_eq!(read(sender).await.text, "old");
        site.take_call(0).respond(200, &[], "new");
        assert_eq!(read(later).await.text, "new");
    });
}

#[test]
fn hung_page_gets_requests_with_backoff_in_bounded_memory() {
    const PERIODS: u64 = 32;
    // These are the oldest fetch, the two most recent ones, and one that its clients are leaving.
    const MAX_FETCHES: usize = 4;
    let mut site = Site::new(|layer| layer);
    run(async {
        while site.now() < PERIODS * PERIOD {
            site.visit_until(site.now() + INTERVAL).await;
            let running = site.calls.iter().filter(|(_, call)| !call.is_cancelled()).count();
            assert!(running <= MAX_FETCHES, "{running}");
            let limit = site.clients.len() + MAX_FETCHES;
            assert!(site.requests_and_fetches() <= limit);
            // Besides its timeout, a fetch has a sleep future that measures its first period.
            assert!(site.clock.receiver_count() <= limit + MAX_FETCHES);
        }
        let extra = [1, 3, 7, 15, 23, 31].map(|period| INTERVAL + period * PERIOD);
        assert_eq!(site.call_times()[1..], extra);
        site.clients.drain(..).for_each(|(_, client)| client.abort());
        settle().await;
        assert!(site.calls.iter().all(|(_, call)| call.is_cancelled()));
        assert_eq!((site.requests_and_fetches(), site.clock.receiver_count()), (0, 0));
    });
}

#[test]
fn healthy_fetch_leaves_no_timeout_behind() {
    let mut site = Site::new(|layer| layer);
    run(async {
        site.visit_until(2 * INTERVAL).await;
        site.serve_all_from(0).await;
        assert_eq!((site.requests_and_fetches(), site.clock.receiver_count()), (0, 0));
    });
}

#[test]
fn coalesced_write_counts_only_its_own_wait() {
    let mut site = Site::with_writes(|layer| layer);
    run(async {
        let _sender = site.arrive().await;
        site.visit_until(10 * PERIOD).await;
        site.clients.drain(..).for_each(|(_, client)| client.abort());
        let _patient = site.arrive().await;
        site.advance(PERIOD - 1).await;
        assert_eq!(site.call_times(), [0]);
        site.advance(1).await;
        assert_eq!(site.call_times(), [0, 11 * PERIOD]);
    });
}

#[test]
fn last_reader_is_forwarded_unless_it_is_a_write() {
    for (mut site, calls) in [(Site::new(|layer| layer), 2), (Site::with_writes(|layer| layer), 1)]
    {
        run(async {
            let sender = site.arrive().await;
            let follower = site.arrive().await;
            sender.abort();
            settle().await;
            site.advance(PERIOD).await;
            assert_eq!(site.calls.len(), calls);
            site.take_call(0).respond(200, &[], "page");
            assert_eq!(read(follower).await.text, "page");
        });
    }
}

/// The fetch's timeout belongs to the runtime of its first follower.
#[test]
fn reads_recover_after_the_first_followers_runtime_has_stopped() {
    for shuts_down in [false, true] {
        let sleep = || tokio::time::sleep(Duration::from_millis(50));
        let mut setup = Setup::new(|layer| layer.patience(sleep));
        let other = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let mut earlier = [setup.service.call(get("/a")), setup.service.call(get("/a"))];
        let entered = other.enter();
        for client in &mut earlier {
            assert!(client.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        }
        drop(entered);
        let _idle = (!shuts_down).then_some(other);
        run(async {
            let _hung = setup.calls.next().await;
            let later = send(&setup.service, get("/a"));
            setup.calls.next().await.respond(200, &[], "page");
            assert_eq!(read(later).await.text, "page");
        });
    }
}

#[test]
fn hung_read_without_patience_is_logged_once_and_not_repeated() {
    let log = Log::start();
    let mut site = Site::without_patience(|layer| layer.log_wait_after(LOG_AFTER));
    run(async {
        let line = site.visit_until_logged(&log).await;
        assert!(line.contains("`patience`"), "{line}");
        assert_eq!(site.call_times(), [0]);
        site.serve_all_from(0).await;
    });
}

#[test]
fn hung_read_with_patience_is_logged_once_and_recovers() {
    let log = Log::start();
    let mut site = Site::new(|layer| layer.log_wait_after(LOG_AFTER));
    run(async {
        site.visit_until_logged(&log).await;
        assert!(site.calls.len() > 1);
        site.serve_all_from(site.calls.len() - 1).await;
    });
}

#[test]
fn hung_coalesced_write_is_logged_once_and_not_repeated() {
    let log = Log::start();
    let mut site = Site::with_writes(|layer| layer.log_wait_after(LOG_AFTER));
    run(async {
        let line = site.visit_until_logged(&log).await;
        assert!(line.contains("timeout") && !line.contains("patience"), "{line}");
        assert_eq!(site.call_times(), [0]);
    });
}

#[test]
fn follower_that_keeps_waiting_is_logged_without_further_requests() {
    let log = Log::start();
    let mut setup = Setup::new(|layer| layer.log_wait_after(LOG_AFTER));
    run(async {
        let mut clients = Vec::new();
        // The second page is logged by a later check than the first.
        for path in ["/a", "/b"] {
            clients.push(setup.send(get(path), Step::Leads).await);
            clients.push(setup.send(get(path), Step::Waits).await);
            tokio::time::sleep(LOG_AFTER / 2).await;
        }
        until(|| log.lines_with("requests that wait: 1;").len() == 2).await;
    });
}

#[test]
fn request_without_followers_and_replay_are_not_logged() {
    let log = Log::start();
    let mut setup = Setup::new(|layer| layer.window(MAX_WAIT).log_wait_after(Duration::ZERO));
    run(async {
        let first = send_identical(&mut setup, 1).await.remove(0);
        setup.calls.next().await.respond(200, &[], "page");
        read(first).await;
        for _ in 0..2 {
            read(setup.send(get("/a"), Step::Replays).await).await;
        }
        // The timer has checked all earlier fetches once it logs this one.
        let mut clients = vec![setup.send(get("/b"), Step::Leads).await];
        clients.push(setup.send(get("/b"), Step::Waits).await);
        until(|| !log.lines_with(WARNING).is_empty()).await;
        assert_eq!(log.lines_with(WARNING).len(), 1);
    });
}
