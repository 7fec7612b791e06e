//! Hits on popular keys, which follow a hint and take a shared lock.

use std::cell::Cell;
use std::hash::{BuildHasher, Hash, Hasher};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, mpsc};
use std::thread;

use onceflight::{DedupTable, ErrorKind, RandomState, Role, TryBegin};
use pollster::block_on;

use crate::support::*;

/// Repeats a hit often enough to set a hint.
fn make_popular<T>(hit: impl Fn() -> T) {
    const HITS: usize = 200;
    (0..HITS).for_each(|_| drop(hit()));
}

thread_local! {
    /// A function that this thread's next comparison of a `HookedKey` calls.
    static ON_COMPARE: Cell<Option<Box<dyn FnOnce()>>> = const { Cell::new(None) };
}

/// All of these keys have the same hash, and so the same shard and hint.
#[derive(Clone, Debug, Eq)]
struct HookedKey(u64);

impl PartialEq for HookedKey {
    fn eq(&self, other: &Self) -> bool {
        if let Some(hook) = ON_COMPARE.take() {
            hook();
        }
        self.0 == other.0
    }
}

impl Hash for HookedKey {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

const KEY: &HookedKey = &HookedKey(0);

/// A call that returns the value of `KEY`, and caches 1 if the key is vacant.
type Call<S> = fn(&DedupTable<HookedKey, u64, S>) -> u64;

fn calls<S: BuildHasher>() -> [(&'static str, Call<S>); 10] {
    [
        ("run", |table| table.run(KEY, || 1).unwrap().value),
        ("try_run", |table| table.try_run(KEY, || Ok::<_, ()>(1)).unwrap().value),
        ("run_many", |table| table.run_many([KEY], |_| vec![1]).remove(0).unwrap().value),
        ("run_async", |table| block_on(table.run_async(KEY, async { 1 })).unwrap().value),
        ("scoped", |table| block_on(table.run_async_scoped(KEY, async { 1 })).unwrap().value),
        ("timeout", |table| table.request(KEY).timeout(LONG).run(|| 1).unwrap().value),
        ("fingerprint", |table| table.request(KEY).fingerprint(b"f").run(|| 1).unwrap().value),
        ("stale_for", |table| table.request(KEY).stale_for(LONG).run(|| 1).unwrap().value),
        ("get", |table| table.get(KEY).unwrap().unwrap_or_else(|| insert(table))),
        ("try_begin", |table| match table.try_begin(KEY).unwrap() {
            TryBegin::Replayed(value) => value,
            _ => insert(table),
        }),
    ]
}

fn insert<S: BuildHasher>(table: &DedupTable<HookedKey, u64, S>) -> u64 {
    table.insert(KEY, 1).unwrap();
    1
}

/// A custom hasher that counts its uses.
#[derive(Clone, Default)]
struct CountingHasher(Arc<AtomicUsize>);

impl BuildHasher for CountingHasher {
    type Hasher = Zero;

    fn build_hasher(&self) -> Zero {
        self.0.fetch_add(1, Ordering::Relaxed);
        Zero
    }
}

#[test]
fn hit_finishes_while_another_holds_the_lock() {
    fn check<S: BuildHasher + Default + Send + Sync + 'static>() {
        for (name, call) in calls() {
            let builder = DedupTable::builder().completed_ttl(LONG).hasher(S::default());
            let table = Arc::new(builder.build());
            make_popular(|| call(&table));
            let (sender, receiver) = mpsc::channel();
            let same_table = Arc::clone(&table);
            ON_COMPARE.set(Some(Box::new(move || {
                thread::spawn(move || sender.send(call(&same_table)));
                assert_eq!(receiver.recv_timeout(MAX_WAIT), Ok(1), "{name}");
            })));
            assert_eq!(call(&table), 1);
            assert!(ON_COMPARE.take().is_none(), "{name} compared no key");
        }
    }
    check::<RandomState>();
    check::<CountingHasher>();
}

#[test]
fn hit_is_counted_and_skips_the_tables_hasher() {
    for (name, call) in calls() {
        let hasher = CountingHasher::default();
        let table = DedupTable::builder().completed_ttl(LONG).hasher(hasher.clone()).build();
        // An unused hint leads to the first position, so another key takes that position.
        table.insert(&HookedKey(1), 2).unwrap();
        make_popular(|| call(&table));
        let uses = hasher.0.load(Ordering::Relaxed);
        let hits = table.stats().replayed;
        assert_eq!(call(&table), 1, "{name}");
        assert_eq!(hasher.0.load(Ordering::Relaxed), uses, "{name}");
        assert_eq!(table.stats().replayed, hits + 1, "{name}");
    }
}

#[test]
fn outdated_hint_returns_no_wrong_value() {
    let table = DedupTable::<HookedKey, u64>::builder().completed_ttl(LONG).build();
    make_popular(|| table.run(KEY, || 1));
    table.insert(KEY, 2).unwrap();
    assert_eq!(table.get(KEY).unwrap(), Some(2));

    table.forget(KEY).unwrap();
    assert_eq!(table.get(KEY).unwrap(), None);
    table.insert(&HookedKey(1), 3).unwrap();
    assert_eq!(table.get(KEY).unwrap(), None, "another key has the position");
}

#[test]
fn stale_value_of_a_popular_key_is_refreshed() {
    let table = Table::builder().completed_ttl(LONG).stale_for(LONG).build();
    make_popular(|| table.run("key", || 1));
    table.forget("key").unwrap();
    table.request("key").ttl(SHORT).run(|| 2).unwrap();
    pass(SHORT);
    assert_eq!(table.run("key", || 3).unwrap().role, Role::Led);
}

#[test]
fn popular_key_rejects_the_same_requests_as_any_other() {
    let table = Table::builder().completed_ttl(LONG).at_most_once().build();
    make_popular(|| table.run("plain", || 1));
    assert_eq!(kind(table.request("plain").fingerprint(b"a").begin()), ErrorKind::Mismatch);
    assert_eq!(kind(table.request("plain").stale_for(LONG).begin()), ErrorKind::Invalid);

    make_popular(|| table.request("payment").fingerprint(b"a").run(|| 2));
    assert_eq!(kind(table.request("payment").fingerprint(b"b").begin()), ErrorKind::Mismatch);
    assert_eq!(kind(table.begin("payment")), ErrorKind::Mismatch);
    assert_eq!(table.get("payment").unwrap(), Some(2));
}

#[test]
fn async_hit_on_a_popular_key_compares_fingerprints() {
    let table = Table::builder().completed_ttl(LONG).build();
    make_popular(|| table.run("plain", || 1));
    let plain = || table.request("plain").fingerprint(b"a");
    assert_eq!(kind(block_on(plain().run_async(async { 0 }))), ErrorKind::Mismatch);
    assert_eq!(kind(block_on(plain().run_async_scoped(async { 0 }))), ErrorKind::Mismatch);

    let pay = |payload: &'static [u8]| table.request("payment").fingerprint(payload);
    make_popular(|| pay(b"a").run(|| 2));
    assert_eq!(block_on(pay(b"a").run_async(async { 0 })).unwrap().value, 2);
    assert_eq!(block_on(pay(b"a").run_async_scoped(async { 0 })).unwrap().value, 2);
    assert_eq!(kind(block_on(pay(b"b").run_async(async { 0 }))), ErrorKind::Mismatch);
    assert_eq!(kind(block_on(pay(b"b").run_async_scoped(async { 0 }))), ErrorKind::Mismatch);
}

/// Setting and following a hint hash the key, which would hang here if the shard were locked.
#[test]
fn hash_of_a_popular_key_may_call_the_table() {
    static TABLE: LazyLock<DedupTable<ReentrantKey, u64, OneShard>> =
        LazyLock::new(|| DedupTable::builder().completed_ttl(LONG).hasher(OneShard).build());

    #[derive(Clone, PartialEq, Eq)]
    struct ReentrantKey(Option<u8>);

    impl Hash for ReentrantKey {
        fn hash<H: Hasher>(&self, state: &mut H) {
            if let Some(number) = self.0 {
                TABLE.forget(&Self(None)).unwrap();
                number.hash(state);
            }
        }
    }

    within(MAX_WAIT, || {
        let keys = [0, 1, 2, 3].map(|number| ReentrantKey(Some(number)));
        TABLE.insert(&keys[0], 1).unwrap();
        make_popular(|| TABLE.get(&keys[0]).unwrap());
        make_popular(|| TABLE.run(&keys[1], || 1).unwrap());
        make_popular(|| TABLE.request(&keys[2]).timeout(LONG).run(|| 1).unwrap());
        make_popular(|| block_on(TABLE.run_async(&keys[3], async { 1 })).unwrap());
    });
}
