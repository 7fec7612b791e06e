//! User code never runs under a lock. It may therefore re-enter the table, even for the same key or
//! shard, and it never delays other keys.

use std::cell::Cell;
use std::hash::{Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Barrier, OnceLock, Weak, mpsc};
use std::thread;
use std::time::Duration;

use onceflight::{Builder, DedupTable, ErrorKind, OnCancel, OnLeaseExpired, Role};

use crate::support::*;

type ReentrantTable = DedupTable<Reentrant, Reentrant, OneShard>;

/// Re-enters the table from user code, which hangs if a lock is held.
#[derive(Clone, Default)]
struct Probe(Arc<Inner>);

#[derive(Default)]
struct Inner {
    table: OnceLock<Weak<ReentrantTable>>,
    calls: AtomicUsize,
    /// Whether hashing a key re-enters too. If so, that call may remove an entry before the outer
    /// call sees it.
    hashes_quietly: AtomicBool,
}

thread_local! {
    static CALLING_BACK: Cell<bool> = const { Cell::new(false) };
}

impl Probe {
    fn call_back(&self, id: u64) {
        let Some(table) = self.0.table.get().and_then(Weak::upgrade) else { return };
        if CALLING_BACK.replace(true) {
            return;
        }
        // The probe locks every shard, then uses the same key and another in its shard.
        let _ = table.stats();
        for id in [id, u64::MAX] {
            let key = self.reentrant(id);
            if let Ok(onceflight::Begin::Lead(lead)) = table.begin_timeout(&key, Duration::ZERO) {
                lead.cancel().unwrap();
            }
        }
        let _ = table.forget(&self.reentrant(u64::MAX));
        self.0.calls.fetch_add(1, Ordering::SeqCst);
        CALLING_BACK.set(false);
    }

    fn reentrant(&self, id: u64) -> Reentrant {
        Reentrant { id, probe: self.clone() }
    }

    /// Returns the number of calls since the last check, to prove that user code ran.
    fn calls(&self) -> usize {
        self.0.calls.swap(0, Ordering::SeqCst)
    }

    fn table(
        &self,
        set: impl FnOnce(Builder<Reentrant, Reentrant>) -> Builder<Reentrant, Reentrant>,
    ) -> Arc<ReentrantTable> {
        let table = Arc::new(set(DedupTable::builder()).hasher(OneShard).build());
        assert!(self.0.table.set(Arc::downgrade(&table)).is_ok());
        table
    }
}

/// A key or value that re-enters the table from its trait implementations.
struct Reentrant {
    id: u64,
    probe: Probe,
}

impl Clone for Reentrant {
    fn clone(&self) -> Self {
        self.probe.call_back(self.id);
        self.probe.reentrant(self.id)
    }
}

impl Drop for Reentrant {
    fn drop(&mut self) {
        self.probe.call_back(self.id);
    }
}

impl Hash for Reentrant {
    fn hash<H: Hasher>(&self, state: &mut H) {
        if !self.probe.0.hashes_quietly.load(Ordering::SeqCst) {
            self.probe.call_back(self.id);
        }
        self.id.hash(state);
    }
}

impl PartialEq for Reentrant {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl Eq for Reentrant {}

impl std::fmt::Debug for Reentrant {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Nosy({})", self.id)
    }
}

/// Runs the scenario with a probe on a separate thread, so that a hang is detected.
fn scenario(play: impl FnOnce(&Probe) + Send + 'static) {
    within(MAX_WAIT, move || {
        let probe = Probe::default();
        play(&probe);
        assert!(probe.calls() > 0, "no user code was called");
    });
}

#[test]
fn values_shared_replayed_and_forgotten_may_call_back() {
    scenario(|probe| {
        let table = probe.table(|b| b.completed_ttl(LONG));
        let key = probe.reentrant(1);
        let lead = table.begin(&key).lead();
        let mut waiting = follower(table.try_begin(&key));
        lead.complete(probe.reentrant(1)).unwrap();
        assert!(probe.calls() > 0);
        drop(waiting.wait_timeout(MAX_WAIT).shared());
        assert!(probe.calls() > 0);
        drop(table.begin(&key).replayed());
        assert!(probe.calls() > 0);
        table.forget(&key).unwrap();
    });
}

#[test]
fn evicted_values_may_call_back() {
    scenario(|probe| {
        let table = probe.table(|b| b.max_completed(1).completed_ttl(LONG));
        for id in 0..4 {
            table.begin(&probe.reentrant(id)).lead().complete(probe.reentrant(id)).unwrap();
        }
    });
}

#[test]
fn values_that_a_begin_finds_expired_may_call_back() {
    scenario(|probe| {
        let table = probe.table(|b| b.completed_ttl(SHORT));
        probe.0.hashes_quietly.store(true, Ordering::SeqCst);
        for _ in 0..5 {
            table.begin(&probe.reentrant(1)).lead().complete(probe.reentrant(1)).unwrap();
            // The sweep runs shortly after the expiry.
            pass(SHORT);
        }
    });
}

#[test]
fn expired_values_may_call_back() {
    scenario(|probe| {
        let table = probe.table(|b| b.completed_ttl(SHORT));
        for id in 0..100 {
            table.begin(&probe.reentrant(id)).lead().complete(probe.reentrant(id)).unwrap();
        }
        probe.calls();
        wait_until("the reaper", || table.stats().completed == 0);
        wait_until("its destructors", || probe.0.calls.load(Ordering::SeqCst) > 0);
    });
}

#[test]
fn rejected_value_may_call_back() {
    scenario(|probe| {
        let table = probe.table(|b| b.max_weight(0).weigher(|_, _| 1));
        let refused =
            table.begin(&probe.reentrant(1)).lead().complete(probe.reentrant(1)).unwrap_err();
        drop(refused);
        let late = table.request(&probe.reentrant(2)).lease(Duration::ZERO).begin().lead();
        let successor = table.begin(&probe.reentrant(2)).lead();
        drop(late.complete(probe.reentrant(2)));
        drop(successor);
    });
}

#[test]
fn keys_of_flights_that_end_may_call_back() {
    scenario(|probe| {
        let table = probe.table(|b| b.on_cancel(OnCancel::FailAll));
        table.begin(&probe.reentrant(1)).lead().cancel().unwrap();
        table.begin(&probe.reentrant(2)).lead().decline().unwrap();
        table.begin(&probe.reentrant(3)).lead().abandon().unwrap();
        table.begin(&probe.reentrant(3)).lead().complete(probe.reentrant(3)).unwrap();
        let detached = table.begin(&probe.reentrant(4)).lead();
        table.forget(&probe.reentrant(4)).unwrap();
        detached.complete(probe.reentrant(4)).unwrap();
    });
}

#[test]
fn keys_of_detached_flights_that_fail_may_call_back() {
    scenario(|probe| {
        let table = probe.table(|b| b.completed_ttl(LONG));
        let key = probe.reentrant(1);
        let lead = table.begin(&key).lead();
        let mut waiting = [follower(table.try_begin(&key)), follower(table.try_begin(&key))];
        table.forget(&key).unwrap();
        lead.cancel().unwrap();
        let lead = waiting[0].wait_timeout(MAX_WAIT).lead();
        assert_eq!(ErrorKind::Timeout, kind(waiting[1].wait_timeout(Duration::ZERO)));
        lead.complete(probe.reentrant(1)).unwrap();
        drop(waiting[1].wait_timeout(MAX_WAIT));
    });
}

#[test]
fn reclaimed_flights_may_call_back() {
    scenario(|probe| {
        let table = probe.table(|b| b.max_in_flight(2));
        for id in 0..6 {
            drop(table.begin(&probe.reentrant(id)).lead());
        }
    });
}

#[test]
fn an_unknown_flight_may_call_back() {
    scenario(|probe| {
        let table = probe.table(|b| b.on_lease_expired(OnLeaseExpired::Hold).completed_ttl(LONG));
        drop(table.begin(&probe.reentrant(1)).lead());
        assert_eq!(ErrorKind::Unknown, kind(table.begin(&probe.reentrant(1))));
        table.forget(&probe.reentrant(1)).unwrap();
    });
}

#[test]
fn weigher_and_retain_may_call_back() {
    scenario(|probe| {
        let (weighing, retaining) = (probe.clone(), probe.clone());
        let [weighed, retained] = [(); 2].map(|()| Arc::new(AtomicUsize::new(0)));
        let (weighed_in, retained_in) = (Arc::clone(&weighed), Arc::clone(&retained));
        let table = probe.table(|b| {
            b.completed_ttl(LONG)
                .weigher(move |key: &Reentrant, _| {
                    weighing.call_back(key.id);
                    weighed_in.fetch_add(1, Ordering::SeqCst)
                })
                .retain(move |value: &Reentrant| {
                    retaining.call_back(value.id);
                    retained_in.fetch_add(1, Ordering::SeqCst) == 0
                })
        });
        for id in 0..2 {
            table.begin(&probe.reentrant(id)).lead().complete(probe.reentrant(id)).unwrap();
        }
        assert_eq!((2, 2), (weighed.load(Ordering::SeqCst), retained.load(Ordering::SeqCst)));
        assert_eq!(1, table.stats().completed);
    });
}

#[test]
fn work_may_call_back() {
    scenario(|probe| {
        let table = probe.table(|b| b);
        let outcome = table.run(&probe.reentrant(1), || {
            probe.call_back(1);
            table.run(&probe.reentrant(2), || probe.reentrant(2)).unwrap().value
        });
        assert_eq!(2, outcome.unwrap().value.id);
    });
}

#[test]
fn values_dropped_by_close_may_call_back() {
    scenario(|probe| {
        let table = probe.table(|b| b.completed_ttl(LONG));
        for id in 0..10 {
            table.begin(&probe.reentrant(id)).lead().complete(probe.reentrant(id)).unwrap();
        }
        drop(table.begin(&probe.reentrant(10)).lead());
        probe.calls();
        table.close();
    });
}

/// Two callers race for a vacant key. Both create an owned key, and one is discarded.
#[test]
fn keys_of_begins_that_race_may_call_back() {
    scenario(|probe| {
        let table = probe.table(|b| b);
        for _ in 0..200 {
            let both = Barrier::new(2);
            thread::scope(|scope| {
                for _ in 0..2 {
                    scope.spawn(|| {
                        let key = probe.reentrant(1);
                        both.wait();
                        table.run(&key, || probe.reentrant(1)).unwrap();
                    });
                }
            });
        }
        assert_eq!(0, table.stats().in_flight);
    });
}

// ---- panics ----

/// Panics on demand.
#[derive(Debug)]
struct PanicSwitch(Arc<AtomicBool>);

impl PanicSwitch {
    fn blow(&self) {
        if self.0.swap(false, Ordering::SeqCst) {
            std::panic::resume_unwind(Box::new("blown"));
        }
    }
}

#[test]
fn a_panic_in_retain_or_weigher_abandons() {
    for by_retain in [true, false] {
        let fuse = PanicSwitch(Arc::new(AtomicBool::new(true)));
        let builder = DedupTable::builder().completed_ttl(LONG);
        let table: Table = if by_retain {
            builder
                .retain(move |_| {
                    fuse.blow();
                    true
                })
                .build()
        } else {
            builder
                .weigher(move |_, _| {
                    fuse.blow();
                    1
                })
                .build()
        };
        let lead = table.begin("k").lead();
        let mut next = follower(table.try_begin("k"));
        assert!(catch_unwind(AssertUnwindSafe(|| lead.complete(1).is_ok())).is_err());
        next.wait_timeout(MAX_WAIT).lead().complete(2).unwrap();
        assert_eq!(2, table.begin("k").replayed());
    }
}

#[derive(Debug)]
struct PanickingKey(Arc<PanicSwitch>);
impl Clone for PanickingKey {
    fn clone(&self) -> Self {
        self.0.blow();
        Self(Arc::clone(&self.0))
    }
}
impl Hash for PanickingKey {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}
impl PartialEq for PanickingKey {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}
impl Eq for PanickingKey {}

#[test]
fn panic_in_key_clone_takes_no_capacity() {
    let lit = Arc::new(AtomicBool::new(true));
    let key = PanickingKey(Arc::new(PanicSwitch(Arc::clone(&lit))));
    let table: DedupTable<PanickingKey, u64> = DedupTable::builder().max_in_flight(1).build();
    assert!(catch_unwind(AssertUnwindSafe(|| table.begin(&key).is_ok())).is_err());
    assert!(!lit.load(Ordering::SeqCst));
    assert_eq!(1, table.begin(&key).lead().attempt());
    // The same holds on the fast path, once this thread has a spare entry.
    table.forget(&key).unwrap();
    lit.store(true, Ordering::SeqCst);
    assert!(catch_unwind(AssertUnwindSafe(|| table.begin(&key).is_ok())).is_err());
    thread::scope(|scope| {
        scope.spawn(|| assert_eq!(1, table.begin(&key).lead().attempt()));
    });
}

#[derive(Debug)]
struct PanickingValue(PanicSwitch, mpsc::Sender<()>);
impl Drop for PanickingValue {
    fn drop(&mut self) {
        let _ = self.1.send(());
        self.0.blow();
    }
}

/// A panicking destructor must not keep other values from being freed.
#[test]
fn expiry_continues_after_destructor_panic() {
    let (sender, dropped) = mpsc::channel();
    let table: DedupTable<u64, Dropped> = DedupTable::builder().completed_ttl(SHORT).build();
    for round in 0..3 {
        for key in 0..5 {
            let fuse = PanicSwitch(Arc::new(AtomicBool::new(key == 2)));
            let value = Arc::new(PanickingValue(fuse, sender.clone()));
            table.begin(&key).lead().complete(value).unwrap();
        }
        for _ in 0..5 {
            dropped.recv_timeout(MAX_WAIT).unwrap_or_else(|_| panic!("round {round}"));
        }
    }
}

#[derive(Debug)]
struct PanickingClone(Arc<AtomicBool>);
impl Clone for PanickingClone {
    fn clone(&self) -> Self {
        PanicSwitch(Arc::clone(&self.0)).blow();
        Self(Arc::clone(&self.0))
    }
}

#[test]
fn panic_in_value_clone_affects_only_its_caller() {
    let lit = Arc::new(AtomicBool::new(false));
    let table: DedupTable<u64, PanickingClone> = DedupTable::builder().completed_ttl(LONG).build();
    let lead = table.begin(&1).lead();
    let mut waiting = [(); 2].map(|()| follower(table.try_begin(&1)));
    lead.complete(PanickingClone(Arc::clone(&lit))).unwrap();
    for waiting in &mut waiting {
        lit.store(true, Ordering::SeqCst);
        let unread = || waiting.wait_timeout(MAX_WAIT).is_ok();
        assert!(catch_unwind(AssertUnwindSafe(unread)).is_err());
    }
    table.begin(&1).replayed();
}

// ---- distinct keys ----

#[test]
fn distinct_keys_never_wait_for_each_others_work() {
    let table: DedupTable<u64, u64, OneShard> =
        DedupTable::builder().completed_ttl(LONG).max_completed(100).hasher(OneShard).build();
    let (leads, leading) = mpsc::channel();
    let (release, released) = mpsc::channel::<()>();
    thread::scope(|scope| {
        let table = &table;
        let blocked = scope.spawn(move || {
            table.run(&0, || {
                leads.send(()).unwrap();
                released.recv_timeout(MAX_WAIT).unwrap();
                7
            })
        });
        leading.recv_timeout(MAX_WAIT).unwrap();
        let waiting = scope.spawn(|| table.run(&0, || unreachable!()).unwrap());
        wait_for_followers(table, 1);
        // The keys have the same hash, and so share a shard.
        let others: Vec<_> = (0..2)
            .map(|thread| {
                scope.spawn(move || {
                    for i in 1..=2_000 {
                        let key = i * 2 + thread;
                        let outcome = table.run(&key, || key).unwrap();
                        assert_eq!((key, Role::Led), (outcome.value, outcome.role));
                    }
                })
            })
            .collect();
        for other in others {
            other.join().unwrap();
        }
        release.send(()).unwrap();
        assert_eq!(Role::Led, blocked.join().unwrap().unwrap().role);
        assert_eq!((7, Role::Shared), {
            let outcome = waiting.join().unwrap();
            (outcome.value, outcome.role)
        });
    });
}

/// Blocking user code delays at most its own key.
#[test]
fn blocking_weigher_delays_no_other_key() {
    let (entered, weighing) = mpsc::channel();
    let (release, released) = mpsc::channel::<()>();
    let released = std::sync::Mutex::new(released);
    let table: DedupTable<u64, u64, OneShard> = DedupTable::builder()
        .completed_ttl(LONG)
        .weigher(move |key: &u64, _: &u64| {
            if *key == 0 {
                entered.send(()).unwrap();
                released.lock().unwrap().recv_timeout(MAX_WAIT).unwrap();
            }
            1
        })
        .hasher(OneShard)
        .build();
    thread::scope(|scope| {
        let slow = scope.spawn(|| table.run(&0, || 5).unwrap().role);
        weighing.recv_timeout(MAX_WAIT).unwrap();
        for key in 1..100 {
            assert_eq!(Role::Led, table.run(&key, || key).unwrap().role);
        }
        assert_eq!(ErrorKind::Timeout, kind(table.begin_timeout(&0, Duration::ZERO)));
        release.send(()).unwrap();
        assert_eq!(Role::Led, slow.join().unwrap());
    });
}

/// A value whose destructor completes another key.
struct CompleteOnDrop(Option<Weak<DedupTable<u64, Dropped>>>);

impl Drop for CompleteOnDrop {
    fn drop(&mut self) {
        if let Some(table) = self.0.take().and_then(|table| table.upgrade()) {
            table.run(&99, || Arc::new(CompleteOnDrop(None))).unwrap();
        }
    }
}

/// An eviction must not wait for capacity that its own thread has reserved.
#[test]
fn evicted_value_may_complete_another_key() {
    let table = DedupTable::<u64, Dropped>::builder().completed_ttl(LONG).max_completed(1).build();
    let table = Arc::new(table);
    let calls = CompleteOnDrop(Some(Arc::downgrade(&table)));
    drop(table.run(&1, || Arc::new(calls)).unwrap());
    drop(table.run(&2, || Arc::new(CompleteOnDrop(None))).unwrap());
    assert_eq!((2, 1), (table.stats().evictions, table.stats().completed));
}
