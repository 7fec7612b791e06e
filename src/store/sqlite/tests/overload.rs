//! Writes that reach their deadline in the queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::platform::clock::NEVER;
use crate::store::api::call_context::{self, GRACE_PERIOD, Precondition, Priority};

const SETTLEMENT: Priority = Priority::Settlement { due: NEVER };

#[test]
fn claim_that_times_out_is_busy_and_unsent_only_after_a_recent_commit() {
    let (_file, store) = store();
    let time_out = || {
        let _writer = store.file.writer.hold();
        let claim = || store.claim(&key(0), &Claim::for_test(), Instant::now());
        let (claimed, trace) = call_context::traced(claim);
        (claimed.unwrap_err().is_busy(), trace.queued_for.is_none())
    };
    assert_eq!(time_out(), (false, false));
    // On a loaded machine, a commit may no longer be recent when the claim times out.
    let after_a_commit = |number| {
        store.evict(&key(number), soon()).unwrap();
        time_out()
    };
    assert!((1..10).map(after_a_commit).any(|outcome| outcome == (true, true)));
}

#[test]
fn late_settlement_overtakes_claims_while_the_queue_advances() {
    let (_file, store) = store();
    // A settlement that has overtaken the claim of its key lets that claim find the response.
    let overtakes = |number| {
        let held = lead(&store, number);
        store.file.writer.keep_committing();
        let (writer, waiting) = store.file.writer.hold();
        thread::scope(|scope| {
            let follower = scope.spawn(|| claim(&store, number, true));
            while waiting() == 0 {
                thread::yield_now();
            }
            let deadline = Instant::now();
            let store = &store;
            let complete =
                move || store.complete(&key(number), held, &response(number), LONG, deadline);
            let leader = scope.spawn(move || call_context::with_priority(SETTLEMENT, complete));
            while waiting() == 1 && !leader.is_finished() {
                thread::yield_now();
            }
            drop(writer);
            let is_replayed = matches!(follower.join().unwrap(), Claimed::Completed(_));
            leader.join().unwrap().is_ok() && is_replayed
        })
    };
    // The writer may be released during the settlement's first, empty wait.
    assert!((0..50).any(overtakes));
}

#[test]
fn settlement_does_not_wait_longer_for_a_stuck_writer() {
    let (_file, store) = store();
    let _writer = store.file.writer.hold();
    let ends_at_once = |_| {
        let start = Instant::now();
        let evict = || store.evict(&key(0), start);
        assert!(call_context::with_priority(SETTLEMENT, evict).is_err());
        start.elapsed() < GRACE_PERIOD
    };
    assert!((0..3).any(ends_at_once));
}

/// Returns whether a write succeeds that becomes the writer before its deadline, while another
/// connection holds the write lock until shortly after that deadline.
fn late_writer_succeeds(file: &TestFile, store: &SqliteStore) -> bool {
    const TIMEOUT: Duration = Duration::from_millis(800);
    let other = rusqlite::Connection::open(&file.0).unwrap();
    let (writer, waiting) = store.file.writer.hold();
    other.execute_batch("BEGIN IMMEDIATE").unwrap();
    let deadline = Instant::now() + TIMEOUT;
    thread::scope(|scope| {
        let caller = scope.spawn(|| store.evict(&key(0), deadline));
        while waiting() == 0 && !caller.is_finished() {
            thread::yield_now();
        }
        thread::sleep(deadline.saturating_duration_since(Instant::now() + TIMEOUT / 4));
        drop(writer);
        thread::sleep(TIMEOUT / 2);
        other.execute_batch("COMMIT").unwrap();
        caller.join().unwrap().is_ok()
    })
}

#[test]
fn late_writer_outlasts_another_connections_commit() {
    let (file, store) = store();
    store.file.writer.keep_committing();
    // On a loaded machine, either release may come too late.
    assert!((0..5).any(|_| late_writer_succeeds(&file, &store)));
}

#[test]
fn late_writer_gets_no_time_for_a_commit_before_its_wait() {
    let (file, store) = store();
    let times_out = |_| {
        store.evict(&key(0), soon()).unwrap();
        !late_writer_succeeds(&file, &store)
    };
    // On a loaded machine, the writer may not run until the lock is free.
    assert!((0..3).any(times_out));
}

impl Precondition for AtomicBool {
    fn holds(&self) -> bool {
        self.load(Ordering::Relaxed)
    }
}

#[test]
fn queued_claim_is_not_applied_once_its_precondition_has_failed() {
    let (_file, store) = store();
    let is_open = Arc::new(AtomicBool::new(true));
    let (writer, waiting) = store.file.writer.hold();
    let (claimed, trace) = thread::scope(|scope| {
        let caller = scope.spawn(|| {
            let claim =
                || call_context::traced(|| store.claim(&key(0), &Claim::for_test(), soon()));
            call_context::with_precondition(Arc::clone(&is_open) as _, claim)
        });
        while waiting() == 0 {
            thread::yield_now();
        }
        is_open.store(false, Ordering::Relaxed);
        drop(writer);
        caller.join().unwrap()
    });
    assert_eq!((claimed.unwrap_err(), trace.queued_for), (call_context::stopped(), None));
    assert!(Store::read(&store, &key(0), soon()).unwrap().is_none());
}
