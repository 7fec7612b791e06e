//! Tests `IdempotencyLayer` with an execution that hangs, and with retries that give up early.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use onceflight::IdempotencyTable;
use onceflight::idempotency::Builder;
use onceflight::layers::{IdempotencyLayer, IdempotencyService};
use tower_layer::Layer;

use crate::coalesce::Sent;
use crate::keys::{Rules, memory, order};
use crate::logs::Log;
use crate::support::{Backend, Calls, MAX_WAIT, TestBody, next_chunk, read, response, run, send};

const LOG_AFTER: Duration = Duration::from_millis(200);
/// The time between two retries.
const INTERVAL: Duration = Duration::from_millis(20);
/// A retry gives up when this many later retries have arrived.
const OVERLAP: usize = 3;
/// The number of retries that take longer than [`LOG_AFTER`].
const RETRIES: usize = 20;
const WARNING: &str = "s for a key";

/// A layer that gets a steady flow of impatient retries.
struct Shop {
    service: IdempotencyService<Backend>,
    calls: Calls,
    retries: VecDeque<Sent>,
}

impl Shop {
    fn new(table: Builder, at_most_once: bool) -> Self {
        let rules = Rules::default().wait(MAX_WAIT).over(table.over(memory()).unwrap());
        let (backend, calls) = Backend::new();
        let service = IdempotencyLayer::new(rules).at_most_once(at_most_once).layer(backend);
        Self { service, calls, retries: VecDeque::new() }
    }

    async fn retry(&mut self) {
        self.retries.push_back(send(&self.service, order(&[], "tea")));
        tokio::time::sleep(INTERVAL).await;
        if self.retries.len() > OVERLAP {
            self.retries.pop_front().unwrap().abort();
        }
    }

    /// Retries until a wait is logged, and some more after that. Returns the only warning.
    async fn retry_until_logged(&mut self, log: &Log) -> String {
        while log.lines_with(WARNING).is_empty() {
            self.retry().await;
        }
        for _ in 0..RETRIES {
            self.retry().await;
        }
        let [warning] = log.lines_with(WARNING).try_into().expect("one warning");
        warning
    }
}

#[test]
fn hung_execution_is_logged_once_and_not_repeated() {
    for at_most_once in [false, true] {
        let log = Log::start();
        let table = IdempotencyTable::builder().log_wait_after(LOG_AFTER);
        let mut shop = Shop::new(table, at_most_once);
        run(async {
            let _first = send(&shop.service, order(&[], "tea"));
            let hung = shop.calls.next().await;
            let warning = shop.retry_until_logged(&log).await;
            assert_eq!(warning.contains("max_lead"), !at_most_once, "{warning}");
            assert!(shop.calls.is_empty());
            hung.respond(201, &[], "brewed");
            assert_eq!(read(shop.retries.pop_back().unwrap()).await.text, "brewed");
        });
    }
}

#[test]
fn max_lead_frees_a_hung_key() {
    let limit = Duration::from_secs(1);
    let mut shop = Shop::new(IdempotencyTable::builder().lease(limit).max_lead(limit), false);
    run(async {
        let first = send(&shop.service, order(&[], "tea"));
        let hung = shop.calls.next().await;
        while shop.calls.is_empty() {
            shop.retry().await;
        }
        // On a slow machine, the second execution may be replaced too.
        shop.calls.respond_with_fn(|_| response(201, &[], TestBody::whole("brewed")));
        assert_eq!(read(send(&shop.service, order(&[], "tea"))).await.text, "brewed");
        hung.respond(201, &[], "late");
        read(first).await;
    });
}

#[test]
fn streamed_response_is_logged_only_after_its_last_chunk() {
    let log = Log::start();
    let mut shop = Shop::new(IdempotencyTable::builder().log_wait_after(LOG_AFTER), false);
    run(async {
        let first = send(&shop.service, order(&[], "tea"));
        let source = shop.calls.next().await.stream(&[("content-type", "text/event-stream")]);
        let mut body = first.await.unwrap().unwrap().into_body();
        // A slow machine may pause the stream for long enough to justify a warning.
        let mut longest_pause = Duration::ZERO;
        let mut last_sent = Instant::now();
        for _ in 0..RETRIES {
            shop.retry().await;
            let sent = Instant::now();
            source.send("data: brewing\n\n");
            next_chunk(&mut body).await.unwrap().unwrap();
            longest_pause = longest_pause.max(last_sent.elapsed());
            last_sent = sent;
        }
        let warnings = log.lines_with(WARNING);
        assert!(warnings.is_empty() || longest_pause.max(last_sent.elapsed()) >= LOG_AFTER);
        shop.retry_until_logged(&log).await;
        drop(source);
        assert!(next_chunk(&mut body).await.is_none());
    });
}
