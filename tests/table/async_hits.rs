//! Cache hits of `run_async` and `run_async_scoped`, which take a fast path, and the size of their
//! futures. `tests/cost` checks that the fast path is taken.

use std::future::ready;
use std::hint::black_box;
use std::pin::Pin;

use onceflight::{Error, ErrorKind, Outcome, Role, RunError};
use pollster::block_on;

use crate::support::*;

/// The value of the work that a call supplies.
const NEW: u64 = 2;

type Call<'t> = Pin<Box<dyn Future<Output = Result<Outcome<u64>, Error>> + 't>>;

/// Creates a call's future without polling it.
type Method = for<'t> fn(&'t Table, &'t str) -> Call<'t>;

/// Each of these methods has its own entry to the fast path.
const METHODS: [Method; 8] = [
    |table, key| Box::pin(table.run_async(key, ready(NEW))),
    |table, key| Box::pin(table.request(key).run_async(ready(NEW))),
    |table, key| with_table_error(table.try_run_async(key, ready(Ok(NEW)))),
    |table, key| with_table_error(table.request(key).try_run_async(ready(Ok(NEW)))),
    |table, key| Box::pin(table.run_async_scoped(key, ready(NEW))),
    |table, key| Box::pin(table.request(key).run_async_scoped(ready(NEW))),
    |table, key| with_table_error(table.try_run_async_scoped(key, ready(Ok(NEW)))),
    |table, key| with_table_error(table.request(key).try_run_async_scoped(ready(Ok(NEW)))),
];

fn with_table_error<'t>(
    call: impl Future<Output = Result<Outcome<u64>, RunError<()>>> + 't,
) -> Call<'t> {
    Box::pin(async {
        call.await.map_err(|error| match error {
            RunError::Table(error) => error,
            RunError::Work(_) => panic!("the work cannot fail"),
        })
    })
}

#[track_caller]
fn finish(call: Call<'_>) -> (u64, Role) {
    let outcome = block_on(call).unwrap();
    (outcome.value, outcome.role)
}

fn caching_table() -> Table {
    Table::builder().completed_ttl(LONG).build()
}

#[test]
fn hit_is_replayed_and_counted_once() {
    for method in METHODS {
        let table = caching_table();
        assert_eq!(finish(method(&table, "k")), (NEW, Role::Led));
        assert_eq!(finish(method(&table, "k")), (NEW, Role::Replayed));
        assert_eq!((table.stats().leads, table.stats().replayed), (1, 1));
    }
}

#[test]
fn lookup_happens_at_the_first_poll() {
    for method in METHODS {
        let table = caching_table();
        table.insert("k", 1).unwrap();

        let call = method(&table, "k");
        assert_eq!(table.stats().replayed, 0);
        table.insert("k", 7).unwrap();
        assert_eq!(finish(call), (7, Role::Replayed));

        let call = method(&table, "k");
        table.forget("k").unwrap();
        assert_eq!(finish(call), (NEW, Role::Led));
    }
}

#[test]
fn value_with_a_fingerprint_is_not_replayed_to_a_call_without_one() {
    let table = caching_table();
    table.request("k").fingerprint(b"payload").run(|| 1).unwrap();
    for method in METHODS {
        assert_eq!(kind(block_on(method(&table, "k"))), ErrorKind::Mismatch);
    }
}

#[test]
fn value_without_a_fingerprint_is_not_replayed_to_a_call_with_one() {
    let table = caching_table();
    table.insert("k", 1).unwrap();
    let request = || table.request("k").fingerprint(b"payload");
    assert_eq!(kind(block_on(request().run_async(ready(NEW)))), ErrorKind::Mismatch);
    let fallible = with_table_error(request().try_run_async(ready(Ok(NEW))));
    assert_eq!(kind(block_on(fallible)), ErrorKind::Mismatch);
    assert_eq!(kind(block_on(request().run_async_scoped(ready(NEW)))), ErrorKind::Mismatch);
}

#[test]
fn stale_value_is_refreshed() {
    for method in METHODS {
        let table = Table::builder().completed_ttl(SHORT).stale_for(LONG).build();
        table.insert("k", 1).unwrap();
        pass(SHORT);
        assert_eq!(finish(method(&table, "k")), (NEW, Role::Led));
    }
}

#[test]
fn closed_table_replays_nothing() {
    let table = caching_table();
    table.insert("k", 1).unwrap();
    table.close();
    for method in METHODS {
        assert_eq!(kind(block_on(method(&table, "k"))), ErrorKind::Closed);
    }
}

#[test]
fn hits_protect_a_value_from_eviction() {
    const CAPACITY: usize = 100;
    for method in METHODS {
        let builder = Table::builder().completed_ttl(LONG).max_completed(CAPACITY);
        let table = builder.evict_by_popularity().build();
        table.insert("popular", 1).unwrap();
        for number in 0..20 * CAPACITY {
            assert_eq!(finish(method(&table, "popular")), (1, Role::Replayed));
            table.insert(&number.to_string(), 1).unwrap();
        }
    }
}

#[test]
fn future_contains_its_work_only_once() {
    async fn load() -> u64 {
        let buffer = [0_u8; 4096];
        ready(()).await;
        black_box(&buffer).len() as u64
    }
    async fn try_load() -> Result<u64, ()> {
        Ok(load().await)
    }

    let table = Table::new();
    let sizes = [
        size_of_val(&table.run_async("k", load())),
        size_of_val(&table.request("k").run_async(load())),
        size_of_val(&table.try_run_async("k", try_load())),
        size_of_val(&table.request("k").try_run_async(try_load())),
    ];
    let work = size_of_val(&load());
    assert!(sizes.iter().all(|&size| size < 2 * work), "{sizes:?} for work of {work} bytes");

    let sizes = [
        size_of_val(&table.run_async_scoped("k", load())),
        size_of_val(&table.request("k").run_async_scoped(load())),
        size_of_val(&table.try_run_async_scoped("k", try_load())),
        size_of_val(&table.request("k").try_run_async_scoped(try_load())),
    ];
    let max = work * 13 / 10;
    assert!(sizes.iter().all(|&size| size <= max), "{sizes:?} for work of {work} bytes");
}

/// A runtime copies a task's future when it spawns it, and keeps one for every follower.
#[test]
fn future_of_run_async_is_small() {
    const MAX_SIZE: usize = 640;
    let size = size_of_val(&Table::new().run_async("k", ready(NEW)));
    assert!(size <= MAX_SIZE, "the future has {size} bytes");
}
