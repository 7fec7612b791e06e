//! TTLs and capacity limits of cached responses.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use onceflight::{Begin, DedupTable};

use crate::support::*;

type Counts = DedupTable<u64, Counted>;

fn complete(table: &Counts, live: &LiveCount, key: u64) {
    table.begin(&key).lead().complete(live.track(key)).unwrap();
}

fn cached_keys(table: &Counts, keys: std::ops::Range<u64>) -> Vec<u64> {
    keys.filter(|key| match table.begin_timeout(key, Duration::ZERO).unwrap() {
        Begin::Replayed(value) => value.id == *key,
        Begin::Lead(lead) => lead.cancel().is_err(),
        other => panic!("{other:?}"),
    })
    .collect()
}

// ---- time ----

/// Timestamps before and after each call bound the time of its lookup, however slow the machine is.
#[test]
fn response_is_replayed_until_its_ttl_expires() {
    const EARLY: Duration = Duration::from_millis(5);
    let table = Table::builder().completed_ttl(SHORT).build();
    for round in 0..20 {
        let lead = table.begin("k").lead();
        let before = Instant::now();
        lead.complete(round).unwrap();
        let after = Instant::now();
        loop {
            let asked = Instant::now();
            match table.begin_timeout("k", Duration::ZERO).unwrap() {
                Begin::Replayed(value) => {
                    assert_eq!(round, value);
                    assert!(asked < after + SHORT, "replayed past its ttl");
                }
                Begin::Lead(lead) => {
                    assert!(Instant::now() + EARLY >= before + SHORT, "expired early");
                    lead.cancel().unwrap();
                    break;
                }
                other => panic!("{other:?}"),
            }
        }
    }
}

#[test]
fn the_ttl_starts_at_completion() {
    let table = Table::builder().completed_ttl(Duration::from_millis(200)).build();
    wait_until("a completion and a look in time", || {
        let lead = table.begin("k").lead();
        pass(Duration::from_millis(200));
        let before = Instant::now();
        lead.complete(1).unwrap();
        let replayed = match table.begin("k").unwrap() {
            Begin::Replayed(_) => true,
            Begin::Lead(lead) => lead.cancel().is_err(),
            other => panic!("{other:?}"),
        };
        assert!(replayed || before.elapsed() >= Duration::from_millis(195));
        replayed
    });
}

/// Sends a message when it is dropped.
struct DropSignal(mpsc::Sender<(u64, Instant)>, u64);

impl Drop for DropSignal {
    fn drop(&mut self) {
        let _ = self.0.send((self.1, Instant::now()));
    }
}

#[test]
fn expired_response_is_freed_without_lookup() {
    let (sender, dropped) = mpsc::channel();
    let table: DedupTable<u64, Dropped> = DedupTable::new();
    let mut earliest = Vec::new();
    // A short TTL must not wait for the sweep of an earlier, longer one. The third key checks
    // that a sweep schedules the next.
    for (key, ttl) in [(0, LONG), (1, SHORT), (2, SHORT * 3)] {
        let Ok(Begin::Lead(lead)) = table.begin(&key) else { panic!() };
        earliest.push(Instant::now() + ttl.saturating_sub(Duration::from_millis(5)));
        lead.complete_for(std::sync::Arc::new(DropSignal(sender.clone(), key)), ttl).unwrap();
    }
    // On a slow machine both have expired when the first sweep comes, which drops them in any
    // order.
    let mut swept = [(); 2].map(|()| dropped.recv_timeout(MAX_WAIT).unwrap());
    swept.sort_unstable();
    for ((key, at), expected) in swept.into_iter().zip([1, 2]) {
        assert_eq!(expected, key);
        assert!(at >= earliest[usize::try_from(key).unwrap()]);
    }
    wait_until("the count", || table.stats().completed == 1);
    drop(table);
    assert_eq!(0, dropped.recv_timeout(MAX_WAIT).unwrap().0);
}

#[test]
fn many_expired_responses_are_freed_without_lookup() {
    let live = LiveCount::default();
    let table: Counts = DedupTable::builder().completed_ttl(SHORT).weigher(|_, _| 10).build();
    for key in 0..1_000 {
        complete(&table, &live, key);
    }
    wait_until("the memory", || live.alive() == 0);
    wait_until("the counts", || {
        let stats = table.stats();
        (stats.completed, stats.completed_bytes) == (0, 0)
    });
    assert_eq!(0, table.stats().evictions);
}

#[test]
fn maximum_ttl_never_expires() {
    let table = Table::builder().completed_ttl(Duration::MAX).build();
    table.begin("k").lead().complete(1).unwrap();
    assert_eq!(1, table.begin("k").replayed());
}

// ---- bounds ----

#[test]
fn oldest_response_is_evicted() {
    let live = LiveCount::default();
    let table: Counts = DedupTable::builder().completed_ttl(LONG).max_completed(3).build();
    for key in 0..5 {
        complete(&table, &live, key);
        assert_eq!(live.alive() as u64, table.stats().completed);
    }
    assert_eq!(vec![2, 3, 4], cached_keys(&table, 0..5));
    let stats = table.stats();
    assert_eq!((3, 2, 3), (stats.completed, stats.evictions, live.alive()));
}

#[test]
fn soonest_expiring_response_is_evicted() {
    let live = LiveCount::default();
    let table: Counts = DedupTable::builder().max_completed(3).build();
    for (key, hours) in [(0, 3), (1, 1), (2, 2), (3, 4), (4, 5)] {
        let ttl = LONG * hours;
        table.begin(&key).lead().complete_for(live.track(key), ttl).unwrap();
    }
    assert_eq!(vec![0, 3, 4], cached_keys(&table, 0..5));
}

#[test]
fn byte_limit_causes_eviction() {
    let live = LiveCount::default();
    let table: Counts = DedupTable::builder()
        .completed_ttl(LONG)
        .max_bytes(100)
        .weigher(|key, value: &Counted| {
            assert_eq!(*key, value.id);
            usize::try_from(value.id).unwrap()
        })
        .build();
    for key in [10, 20, 30, 40] {
        complete(&table, &live, key);
    }
    assert_eq!(100, table.stats().completed_bytes);
    // Key 5 evicts the oldest key, 10. Key 60 then evicts 20, 30 and 40.
    complete(&table, &live, 5);
    assert_eq!(vec![5, 20, 30, 40], cached_keys(&table, 1..41));
    complete(&table, &live, 60);
    assert_eq!(vec![5, 60], cached_keys(&table, 1..61));
    let stats = table.stats();
    assert_eq!((2, 65, 4), (stats.completed, stats.completed_bytes, stats.evictions));
}

#[test]
fn response_above_max_bytes_is_shared_but_not_cached() {
    let live = LiveCount::default();
    let table: Counts = DedupTable::builder()
        .completed_ttl(LONG)
        .max_bytes(100)
        .weigher(|_, value: &Counted| usize::try_from(value.id).unwrap())
        .build();
    complete(&table, &live, 50);
    let lead = table.begin(&101).lead();
    let mut waiting = follower(table.try_begin(&101));
    lead.complete(live.track(101)).unwrap();
    assert_eq!(101, waiting.wait_timeout(MAX_WAIT).shared().id);
    // The oversized response evicted nothing.
    assert_eq!(vec![50], cached_keys(&table, 1..102));
    assert_eq!(0, table.stats().evictions);
}

#[test]
fn zero_capacity_caches_nothing() {
    for table in [
        Table::builder().completed_ttl(LONG).max_completed(0).build(),
        Table::builder().completed_ttl(LONG).max_bytes(0).weigher(|_, _| 1).build(),
    ] {
        table.begin("k").lead().complete(1).unwrap();
        table.begin("k").lead().complete(2).unwrap();
        assert_eq!(0, table.stats().completed);
    }
}

#[test]
fn unretained_response_is_still_shared() {
    let table: DedupTable<String, u64> =
        DedupTable::builder().completed_ttl(LONG).retain(|status| *status < 500).build();
    let lead = table.begin("k").lead();
    let mut waiting = follower(table.try_begin("k"));
    lead.complete(503).unwrap();
    assert_eq!(503, waiting.wait_timeout(MAX_WAIT).shared());
    table.begin("k").lead().complete(200).unwrap();
    assert_eq!(200, table.begin("k").replayed());
}

/// Live values never exceed the capacity plus two per thread: one being inserted and one just
/// evicted.
#[test]
fn limits_hold_at_every_instant_under_stress() {
    const THREADS: usize = 4;
    const MAX: usize = 16;
    let live = LiveCount::default();
    for by_bytes in [false, true] {
        let builder = DedupTable::builder().completed_ttl(LONG);
        let table: Counts = if by_bytes {
            builder.max_bytes(MAX * 3).weigher(|_, _| 3).build()
        } else {
            builder.max_completed(MAX).build()
        };
        let done = AtomicBool::new(false);
        thread::scope(|scope| {
            let observer = scope.spawn(|| {
                let mut max = 0;
                while !done.load(Ordering::Relaxed) {
                    max = max.max(live.alive());
                }
                max
            });
            let workers: Vec<_> = (0..THREADS)
                .map(|thread| {
                    let (table, live) = (&table, &live);
                    scope.spawn(move || {
                        for i in 0..3_000 {
                            complete(table, live, (i * THREADS + thread) as u64);
                        }
                    })
                })
                .collect();
            for worker in workers {
                worker.join().unwrap();
            }
            done.store(true, Ordering::Relaxed);
            let max = observer.join().unwrap();
            assert!(max <= MAX + 2 * THREADS, "{max} values at once");
        });
        let stats = table.stats();
        assert_eq!(MAX as u64, stats.completed);
        assert_eq!((3_000 * THREADS - MAX) as u64, stats.evictions);
        assert_eq!(if by_bytes { 3 * MAX as u64 } else { 0 }, stats.completed_bytes);
        drop(table);
        assert_eq!(0, live.alive());
    }
}

/// The first instance to be dropped takes the channel and blocks until it is closed.
#[derive(Debug)]
struct Slow {
    gate: Arc<Mutex<Option<mpsc::Receiver<()>>>>,
    _alive: Counted,
}

impl Drop for Slow {
    fn drop(&mut self) {
        let resume = self.gate.lock().unwrap().take();
        let _ = resume.map(|resume| resume.recv());
    }
}

/// A slow destructor must not stop expiry in other tables, or hide other responses from the next
/// sweep.
#[test]
fn slow_destructor_delays_no_other_expiry() {
    let expiring = || DedupTable::<u64, Dropped>::builder().hasher(OneShard).build();
    let (slow, other, live) = (expiring(), expiring(), LiveCount::default());
    let (release, resume) = mpsc::channel();
    let gate = Arc::new(Mutex::new(Some(resume)));
    let keep = |table: &DedupTable<u64, Dropped, _>, key: u64| {
        let response = Arc::new(Slow { gate: Arc::clone(&gate), _alive: live.track(key) });
        table.begin(&key).lead().complete_for(response, Duration::from_millis(1)).unwrap();
    };
    (0..8).for_each(|key| keep(&slow, key));
    wait_until("a destructor runs", || gate.lock().unwrap().is_none());
    keep(&other, 8);
    keep(&slow, 8);
    wait_until("all others are dropped", || live.alive() == 1);
    drop(release);
}
