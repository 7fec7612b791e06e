//! Many callers run new keys with `at_most_once` over one connection, while a test disturbs the
//! server. Most requests are thus batches.

use std::collections::HashMap;
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use onceflight::idempotency::Builder;
use onceflight::store::{self, Response, Store};
use onceflight::{Error, IdempotencyTable};

use crate::batching_store::with_parameter;
use crate::harness::{LONG, MAX_WAIT, eventually_slow, unique};

const CALLERS: usize = 24;

pub struct Orders {
    pub store: Arc<dyn Store>,
    table: IdempotencyTable,
    /// A table with its own connections, like another process.
    other: IdempotencyTable,
    /// How often the work of each key has run.
    runs: Mutex<HashMap<String, usize>>,
    successes: AtomicUsize,
    errors: Mutex<Vec<Error>>,
}

/// No lease ends during a test, so a key stays blocked unless its claim is withdrawn.
pub fn options() -> Builder {
    IdempotencyTable::builder().at_most_once().ttl(LONG).lease(LONG).store_timeout(MAX_WAIT / 2)
}

impl Orders {
    pub fn new(url: &str, table_options: Builder) -> Self {
        // The Redis servers of single tests have no `appendonly`.
        let url = &if url.starts_with("redis") {
            with_parameter(url, "volatile=allow")
        } else {
            url.into()
        };
        let open = |url: &str| store::open(url).expect("a store");
        let store = open(&with_parameter(url, "max_connections=1"));
        Self {
            table: table_options.over(Arc::clone(&store)).unwrap(),
            store,
            other: options().over(open(url)).unwrap(),
            runs: Mutex::default(),
            successes: AtomicUsize::new(0),
            errors: Mutex::default(),
        }
    }

    /// Keeps placing orders during `disturb`. Afterwards, repeats each of them in another table, and
    /// checks that no key is blocked and that each has run once. Returns the callers' errors.
    pub fn assert_survive(&self, disturb: impl FnOnce()) -> Vec<Error> {
        self.assert_survive_with_keys(unique, disturb)
    }

    pub fn assert_survive_with_keys(
        &self,
        new_key: impl Fn() -> String + Sync,
        disturb: impl FnOnce(),
    ) -> Vec<Error> {
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            for _ in 0..CALLERS {
                scope.spawn(|| {
                    while !is_over.load(Ordering::Relaxed) {
                        self.place(&new_key());
                    }
                });
            }
            let result = panic::catch_unwind(AssertUnwindSafe(|| {
                self.wait_for_successes();
                disturb();
                self.wait_for_successes();
            }));
            is_over.store(true, Ordering::Relaxed);
            result.unwrap_or_else(|payload| panic::resume_unwind(payload));
        });
        self.assert_each_runs_once();
        self.errors.lock().unwrap().clone()
    }

    /// Waits until so many further orders have succeeded that some of them began after this call.
    pub fn wait_for_successes(&self) {
        let enough = self.successes.load(Ordering::Relaxed) + 2 * CALLERS;
        eventually_slow("successful orders", || {
            (self.successes.load(Ordering::Relaxed) >= enough).then_some(())
        });
    }

    /// Waits until as many further orders have failed as there are callers.
    pub fn wait_for_errors(&self) {
        let errors = || self.errors.lock().unwrap().len();
        let enough = errors() + CALLERS;
        eventually_slow("failed orders", || (errors() >= enough).then_some(()));
    }

    fn place(&self, key: &str) {
        self.runs.lock().unwrap().insert(key.into(), 0);
        match self.table.run(key, || self.work(key)) {
            Ok(outcome) => {
                assert_eq!(outcome.value.data(), key.as_bytes());
                self.successes.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => {
                self.errors.lock().unwrap().push(error);
                // A server that is down fails calls at once.
                thread::sleep(Duration::from_millis(100));
            }
        }
    }

    fn work(&self, key: &str) -> Response {
        *self.runs.lock().unwrap().get_mut(key).unwrap() += 1;
        Response::new(201, key.as_bytes())
    }

    fn assert_each_runs_once(&self) {
        let keys: Vec<_> = self.runs.lock().unwrap().keys().cloned().collect();
        let repeat = |key: &String| {
            // The first table may still be withdrawing the claim, or saving the response.
            let repeat = || self.other.request(key).timeout(Duration::ZERO).run(|| self.work(key));
            let outcome = eventually_slow("a key that is not blocked", || repeat().ok());
            assert_eq!(outcome.value.data(), key.as_bytes());
        };
        thread::scope(|scope| {
            for share in keys.chunks(keys.len().div_ceil(CALLERS)) {
                scope.spawn(|| share.iter().for_each(repeat));
            }
        });
        let runs = self.runs.lock().unwrap();
        assert_eq!(runs.iter().find(|(_, runs)| **runs != 1), None);
    }
}
