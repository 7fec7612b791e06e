//! The workloads of the Rust API.

use std::hash::BuildHasher;
use std::hint::black_box;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use onceflight::{Begin, Builder, DedupTable, Lead, Role, TryBegin};

use crate::meter::{DefaultHasher, FastHasher, counted, keys};
use crate::{Workload, with_goal, workload};

pub const WORKLOADS: &[Workload] = &[
    with_goal(430, "cycle_16", cycle::<16, DefaultHasher>),
    workload("cycle_64", cycle::<64, DefaultHasher>),
    with_goal(300, "cycle_16_fast", cycle::<16, FastHasher>),
    workload("cycle_64_fast", cycle::<64, FastHasher>),
    workload("run_16", run),
    workload("timeout_16", timeout),
    workload("scoped_timeout_16", scoped_timeout),
    workload("lease_16", lease),
    workload("fingerprint_16", fingerprint),
    workload("cancel_16", cancel),
    workload("follower_leaves", follower_leaves),
    workload("follower_shares", follower_shares),
    workload("window_and_forget", window_and_forget),
    workload("replay_64", replay::<64>),
    workload("replay_64k", replay::<65_536>),
    workload("replay_stale_for", replay_with_stale_for),
    workload("full_table_miss", full_table_miss::<CAPACITY>),
    workload("small_table_miss", full_table_miss::<1000>),
    workload("get_hit", get_hit),
    workload("timeout_hit", timeout_hit),
    workload("async_hit", async_hit),
    workload("async_request_hit", async_request_hit),
    workload("async_timeout_hit", async_timeout_hit),
    workload("async_miss", async_miss),
    workload("async_follower_poll", async_follower_poll),
    workload("run_hit", run_hit),
    workload("run_miss", run_miss),
    workload("scoped_hit", scoped_hit),
    workload("scoped_timeout_hit", scoped_timeout_hit),
    workload("scoped_miss", scoped_miss),
];

type Table<const N: usize, S = DefaultHasher> = DedupTable<[u8; N], u64, S>;

/// Long enough that nothing expires during a run.
const HOUR: Duration = Duration::from_secs(3600);

/// The number of keys that a replay workload cycles through, few enough to stay in the CPU cache.
const HOT: usize = 64;

/// The capacity of a full table, large enough that most evictions stay in their shard.
const CAPACITY: usize = 10_000;

fn builder<const N: usize, V, S>() -> Builder<[u8; N], V, S>
where
    V: Clone + Send + Sync + 'static,
    S: Default,
{
    DedupTable::builder().hasher(S::default())
}

fn expect_lead<const N: usize, V>(begun: Begin<'_, [u8; N], V>) -> Lead<'_, [u8; N], V>
where
    V: std::fmt::Debug + Send + Sync + 'static,
{
    match begun {
        Begin::Lead(lead) => lead,
        other => panic!("expected a lead: {other:?}"),
    }
}

/// Begins and completes a flight without caching its value.
fn cycle<const N: usize, S: BuildHasher + Default>(rounds: usize) -> usize {
    let table: Table<N, S> = builder().build();
    let keys = keys();
    counted(rounds, |round| {
        expect_lead(table.begin(&keys[round]).unwrap()).complete(1).unwrap();
    })
}

fn run(rounds: usize) -> usize {
    let table: Table<16> = builder().build();
    let keys = keys();
    counted(rounds, |round| {
        let outcome = table.run(&keys[round], || black_box(1)).unwrap();
        assert_eq!(Role::Led, outcome.role);
    })
}

/// Only a follower needs the timeout, so a leader's cost is that of `run`.
fn timeout(rounds: usize) -> usize {
    let table: Table<16> = builder().build();
    let keys = keys();
    counted(rounds, |round| {
        let outcome = table.request(&keys[round]).timeout(HOUR).run(|| black_box(1)).unwrap();
        assert_eq!(Role::Led, outcome.role);
    })
}

fn scoped_timeout(rounds: usize) -> usize {
    let table: Table<16> = builder().build();
    let keys = keys();
    counted(rounds, |round| {
        let call = table.request(&keys[round]).timeout(HOUR).run_async_scoped(async { 1 });
        assert_eq!(Role::Led, poll_once(call).unwrap().role);
    })
}

/// A cycle whose lead has a lease.
fn lease(rounds: usize) -> usize {
    let table: Table<16> = builder().lease(HOUR).build();
    let keys = keys();
    counted(rounds, |round| {
        expect_lead(table.begin(&keys[round]).unwrap()).complete(1).unwrap();
    })
}

fn fingerprint(rounds: usize) -> usize {
    let table: Table<16> = builder().build();
    let (keys, payloads) = (keys(), keys::<16>());
    counted(rounds, |round| {
        let request = table.request(&keys[round]).fingerprint(&payloads[round]);
        expect_lead(request.begin().unwrap()).complete(1).unwrap();
    })
}

fn cancel(rounds: usize) -> usize {
    let table: Table<16> = builder().build();
    let keys = keys();
    counted(rounds, |round| expect_lead(table.begin(&keys[round]).unwrap()).cancel().unwrap())
}

/// A cycle whose only follower leaves before it completes.
fn follower_leaves(rounds: usize) -> usize {
    let table: Table<16> = builder().build();
    let keys = keys();
    counted(rounds, |round| {
        let lead = expect_lead(table.begin(&keys[round]).unwrap());
        assert!(matches!(table.try_begin(&keys[round]), Ok(TryBegin::Follower(_))));
        lead.complete(1).unwrap();
    })
}

/// A cycle whose only follower gets the response, without blocking.
fn follower_shares(rounds: usize) -> usize {
    let table: Table<16> = builder().build();
    let keys = keys();
    counted(rounds, |round| {
        let lead = expect_lead(table.begin(&keys[round]).unwrap());
        let Ok(TryBegin::Follower(mut follower)) = table.try_begin(&keys[round]) else {
            panic!("it is in flight")
        };
        lead.complete(1).unwrap();
        assert!(matches!(follower.wait_timeout(Duration::ZERO), Ok(Begin::Shared(1))));
    })
}

/// A cycle that caches its value and then forgets it.
fn window_and_forget(rounds: usize) -> usize {
    let table: Table<16> = builder().completed_ttl(HOUR).build();
    let keys = keys();
    counted(rounds, |round| {
        expect_lead(table.begin(&keys[round]).unwrap()).complete(1).unwrap();
        assert!(table.forget(&keys[round]).unwrap());
    })
}

/// Replays a value of `SIZE` bytes from a small cache.
fn replay<const SIZE: usize>(rounds: usize) -> usize {
    let table: DedupTable<[u8; 16], Arc<[u8]>, DefaultHasher> =
        builder().completed_ttl(HOUR).build();
    let keys = keys();
    for key in &keys[..HOT] {
        expect_lead(table.begin(key).unwrap()).complete(vec![1; SIZE].into()).unwrap();
    }
    counted(rounds, |round| match table.begin(&keys[round % HOT]) {
        Ok(Begin::Replayed(response)) => assert_eq!(SIZE, black_box(response).len()),
        other => panic!("expected a replay: {other:?}"),
    })
}

/// Replays a fresh value from a table whose values can become stale.
fn replay_with_stale_for(rounds: usize) -> usize {
    let table: Table<16> = builder().completed_ttl(HOUR).stale_for(HOUR).build();
    let keys = keys();
    for key in &keys[..HOT] {
        table.insert(key, 1).unwrap();
    }
    counted(rounds, |round| {
        assert!(matches!(table.begin(&keys[round % HOT]), Ok(Begin::Replayed(1))));
    })
}

/// Returns a full table. Eviction by popularity with a fixed hasher makes the victims independent
/// of the clock, and so the counts reproducible.
fn full_table(capacity: usize) -> Table<16, FastHasher> {
    let builder = builder().completed_ttl(HOUR).max_completed(capacity);
    let table: Table<16, FastHasher> = builder.evict_by_popularity().build();
    for number in 0..3 * capacity as u128 {
        table.insert(&number.to_le_bytes(), 1).unwrap();
    }
    table
}

/// Completes new keys in a full table.
fn full_table_miss<const LEN: usize>(rounds: usize) -> usize {
    let table = full_table(LEN);
    let keys = keys();
    counted(rounds, |round| expect_lead(table.begin(&keys[round]).unwrap()).complete(1).unwrap())
}

/// Counts calls of `hit`, which must return the value of a key in a small cache.
fn hits(rounds: usize, hit: impl Fn(&Table<16>, &[u8; 16]) -> u64) -> usize {
    let table: Table<16> = builder().completed_ttl(HOUR).build();
    let keys = keys();
    for key in &keys[..HOT] {
        table.insert(key, 1).unwrap();
    }
    counted(rounds, |round| assert_eq!(1, hit(&table, &keys[round % HOT])))
}

fn get_hit(rounds: usize) -> usize {
    hits(rounds, |table, key| table.get(key).unwrap().unwrap())
}

/// A hit of a request that has its own options.
fn timeout_hit(rounds: usize) -> usize {
    hits(rounds, |table, key| table.request(key).timeout(HOUR).run(|| 2).unwrap().value)
}

fn async_hit(rounds: usize) -> usize {
    hits(rounds, |table, key| poll_once(table.run_async(key, load(2))).unwrap().value)
}

/// A hit of a request that has default options.
fn async_request_hit(rounds: usize) -> usize {
    hits(rounds, |table, key| poll_once(table.request(key).run_async(load(2))).unwrap().value)
}

/// The work has its own type, because a second use of an instantiation would change its inlining.
fn async_timeout_hit(rounds: usize) -> usize {
    hits(rounds, |table, key| {
        poll_once(table.request(key).timeout(HOUR).run_async(async { 2 })).unwrap().value
    })
}

/// Runs asynchronous work for new keys in a full table.
fn async_miss(rounds: usize) -> usize {
    let table = full_table(CAPACITY);
    let keys = keys();
    counted(rounds, |round| {
        assert_eq!(Role::Led, poll_once(table.run_async(&keys[round], load(1))).unwrap().role);
    })
}

/// Polls a follower that has no event, as happens when another caller has polled their work.
fn async_follower_poll(rounds: usize) -> usize {
    struct Unscheduled;

    #[expect(clippy::manual_noop_waker, reason = "a runtime's waker has a reference count")]
    impl Wake for Unscheduled {
        fn wake(self: Arc<Self>) {}
    }

    // The table has its own type, so that this workload does not change the inlining of the others.
    let table: DedupTable<u8, u8> = DedupTable::new();
    let waker = Waker::from(Arc::new(Unscheduled));
    let mut cx = Context::from_waker(&waker);
    let mut leader = pin!(table.run_async(&1, std::future::pending()));
    let mut follower = pin!(table.run_async(&1, std::future::pending()));
    assert!(leader.as_mut().poll(&mut cx).is_pending());
    counted(rounds, |_| assert!(follower.as_mut().poll(&mut cx).is_pending()))
}

/// The baseline of `scoped_hit`.
fn run_hit(rounds: usize) -> usize {
    hits(rounds, |table, key| table.run(key, || black_box(2)).unwrap().value)
}

/// The baseline of `scoped_miss`.
fn run_miss(rounds: usize) -> usize {
    let table = full_table(CAPACITY);
    let keys = keys();
    counted(rounds, |round| {
        assert_eq!(Role::Led, table.run(&keys[round], || black_box(1)).unwrap().role);
    })
}

fn scoped_hit(rounds: usize) -> usize {
    hits(rounds, |table, key| poll_once(table.run_async_scoped(key, load(2))).unwrap().value)
}

fn scoped_timeout_hit(rounds: usize) -> usize {
    hits(rounds, |table, key| {
        poll_once(table.request(key).timeout(HOUR).run_async_scoped(async { 2 })).unwrap().value
    })
}

fn scoped_miss(rounds: usize) -> usize {
    let table = full_table(CAPACITY);
    let keys = keys();
    counted(rounds, |round| {
        let outcome = poll_once(table.run_async_scoped(&keys[round], load(1)));
        assert_eq!(Role::Led, outcome.unwrap().role);
    })
}

/// Returns asynchronous work that is not zero-sized, so that boxing it counts as an allocation.
fn load(value: u64) -> impl Future<Output = u64> + Send {
    std::future::ready(black_box(value))
}

fn poll_once<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("the call had nothing to wait for"),
    }
}
