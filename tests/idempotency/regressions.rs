//! Regression tests that belong to no other module.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use onceflight::idempotency::BeginIn;
use onceflight::store::{
    Claim, Claimed, Held, MemoryStore, RecordKey, Response, Settled, Store, Transaction,
};
use onceflight::{Error, ErrorKind, IdempotencyTable};

use crate::flaky::Gate;
use crate::support::*;

const MS: Duration = Duration::from_millis(1);

/// A transaction over `MemoryStore`. Its writes are visible immediately, and the reply to its
/// commit is lost.
struct Tx;

impl Transaction for Tx {
    type Store = MemoryStore;
    fn claim(
        &mut self,
        store: &MemoryStore,
        key: &RecordKey,
        claim: &Claim<'_>,
    ) -> Result<Claimed, Error> {
        store.claim(key, claim, Instant::now() + MAX_WAIT)
    }
    fn complete(
        &mut self,
        store: &MemoryStore,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
    ) -> Result<Settled, Error> {
        store.complete(key, held, response, ttl, Instant::now() + MAX_WAIT)
    }
    fn commit(self) -> Result<(), Error> {
        Err(Error::store("the commit was done, and its answer lost"))
    }
}

#[test]
fn commit_with_lost_reply_succeeds_with_zero_ttl() {
    let table =
        IdempotencyTable::builder().ttl(Duration::ZERO).over(Arc::new(MemoryStore::new())).unwrap();
    let BeginIn::Lead(lead) = table.request("k").claim_in(&mut Tx).unwrap() else { panic!() };
    let done = lead.complete_in(&mut Tx, response(1)).unwrap();
    assert_eq!(done.commit(Tx).map_err(|error| error.kind()), Ok(()), "it was committed");
}

#[test]
fn blocked_record_committed_without_a_response_stays_unknown() {
    let table = IdempotencyTable::builder()
        .ttl(20 * MS)
        .lease(20 * MS)
        .on_lease_expired(onceflight::OnLeaseExpired::Hold)
        .over(Arc::new(MemoryStore::new()))
        .unwrap();
    let BeginIn::Lead(lead) = table.request("k").claim_in(&mut Tx).unwrap() else { panic!() };
    drop(lead); // committed as it is
    pass(100 * MS);
    let found = table.begin_timeout("k", Duration::ZERO).map(drop);
    assert_eq!(found.map_err(|error| error.kind()), Err(ErrorKind::Unknown));
}

#[test]
fn uncached_response_of_an_expired_lead_reaches_local_followers() {
    let [one] = processes(|table| table.ttl(Duration::ZERO).lease(500 * MS).heartbeat(false));
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let follower = follow(scope, &one, "k");
        let gate = one.flaky.hold_next(Operation::Claim);
        gate.wait_arrived(1); // its lease has passed, and the follower asks the store
        lead.complete(response(1)).unwrap(); // nobody took over
        gate.open();
        assert_eq!(follower.join().unwrap().shared(), 1);
    });
}

#[test]
fn uncached_response_of_a_remote_successor_reaches_local_followers() {
    let [one, two] = processes(|table| table.ttl(Duration::ZERO).lease(500 * MS).heartbeat(false));
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let follower = follow(scope, &one, "k");
        let gate = one.flaky.hold_next(Operation::Claim);
        gate.wait_arrived(1);
        let successor = two.begin_waiting("k").lead();
        successor.complete(response(2)).unwrap();
        gate.open();
        assert_eq!(follower.join().unwrap().shared(), 2);
        drop(lead);
    });
}

#[test]
fn dropping_a_table_does_not_wait_for_each_of_its_leads() {
    let [one] = processes(|table| table.lease(LONG));
    let leads: Vec<_> = (0..5).map(|n| one.begin(format!("k{n}")).lead()).collect();
    leads.into_iter().for_each(std::mem::forget); // as a C program leaves them
    let gate = one.flaky.freeze();
    let start = Instant::now();
    drop(one);
    let took = start.elapsed();
    gate.open();
    assert!(took < 3000 * MS, "{took:?} for 5 leads");
}

#[test]
fn lost_leads_are_removed_from_the_registry() {
    let [one] =
        processes(|table| table.ttl(20 * MS).lease(20 * MS).heartbeat(false).max_in_flight(8));
    for n in 0..32 {
        std::mem::forget(one.begin(format!("k{n}")).lead());
        wait_until("its lease to pass", || one.record_is_over(&format!("k{n}")));
    }
    pass(500 * MS);
    let in_flight = one.stats().in_flight;
    assert!(in_flight <= 8, "{in_flight} leads of at most 8");
}

impl Process {
    fn record_is_over(&self, key: &str) -> bool {
        self.look_up(key).unwrap().is_none_or(|record| record.lease_left == Some(Duration::ZERO))
    }
}

#[test]
fn listener_backs_off_between_reconnections() {
    let [one, two] = processes(default_options);
    two.flaky.set_listener_mode(ListenerMode::Flapping);
    let lead = one.begin("k").lead();
    let _ = two.begin_timeout("k", Duration::from_secs(1));
    drop(lead);
    let (listens, claims) = (two.flaky.begun(Operation::Listen), two.flaky.begun(Operation::Claim));
    assert!(listens < 100 && claims < 100, "{listens} listens, {claims} claims in a second");
}

#[test]
fn heartbeat_survives_a_panicking_store() {
    let [one] = processes(|table| table.lease(200 * MS));
    one.flaky.next(Operation::Renew, Fault::Panic);
    let lead = one.begin("k").lead();
    one.flaky.wait_ended(Operation::Renew, 3); // The heartbeats must have continued.
    drop(lead);
}

#[test]
fn heartbeat_works_with_the_maximum_store_timeout() {
    let [one] = processes(|table| table.store_timeout(Duration::MAX).lease(200 * MS));
    let lead = one.begin("k").lead();
    one.flaky.wait_ended(Operation::Renew, 3); // The heartbeats must have continued.
    drop(lead);
}

/// Returns another key whose record ID selects the same shard of the table.
fn key_in_same_shard(key: &str) -> String {
    let bucket = |key: &str| RecordKey::new([], key).unwrap().id().0[0] % 64;
    let mut others = (0..).map(|number| format!("other {number}"));
    others.find(|other| bucket(other) == bucket(key)).unwrap()
}

#[test]
fn deadlock_is_detected_after_forget_of_another_key() {
    let [one] = processes(default_options);
    let other = key_in_same_shard("k");
    let mut found = None;
    let _ = one.run("k", || {
        let _ = one.forget(&other);
        found =
            Some(one.request("k").same_thread().timeout(Duration::from_secs(2)).begin().map(drop));
        response(1)
    });
    assert_eq!(found.unwrap().map_err(|error| error.kind()), Err(ErrorKind::WouldDeadlock));
}

#[test]
fn forget_of_another_key_causes_no_extra_claims() {
    let [one] = processes(default_options);
    let other = key_in_same_shard("k");
    let lead = one.begin("k").lead();
    let before = one.flaky.begun(Operation::Claim);
    let _ = one.forget(&other);
    thread::scope(|scope| {
        let follower = scope.spawn(|| one.begin_timeout("k", 500 * MS));
        let _ = follower.join().unwrap();
    });
    drop(lead);
    assert_eq!(one.flaky.begun(Operation::Claim), before);
}

#[test]
fn withdrawal_is_not_starved_by_heartbeats() {
    let [one] = processes(|table| table.lease(600 * MS));
    let leads: Vec<_> = (0..300)
        .map(|n| {
            pass(1 * MS);
            one.begin(format!("k{n}")).lead()
        })
        .collect();
    // The withdrawal takes 50 ms, during which several heartbeats are due.
    let gate = one.flaky.hold_next(Operation::Withdraw);
    one.flaky.next(Operation::Claim, Fault::LoseReply);
    let _ = one.begin_now("lost");
    gate.wait_arrived(1);
    pass(50 * MS);
    gate.open();
    wait_until("it is withdrawn", || one.look_up("lost").unwrap().is_none());
    assert_eq!(1, one.flaky.begun(Operation::Withdraw));
    drop(leads);
}

#[test]
fn mismatch_takes_precedence_over_overloaded() {
    let [one] = processes(|table| table.max_in_flight(1));
    let _lead = one.request("k").fingerprint("a").begin().lead();
    let other = one.request("k").fingerprint("b").timeout(Duration::ZERO).begin();
    assert_eq!(kind(other.map(drop)), ErrorKind::Mismatch);
}

#[test]
fn replay_needs_no_capacity() {
    let [one] = processes(|table| table.max_in_flight(1));
    one.begin("done").lead().complete(response(1)).unwrap();
    let _lead = one.begin("k").lead();
    assert_eq!(one.begin_now("done").replayed(), 1);
}

/// The first write is in doubt, and the second one has other bytes.
#[test]
fn repeated_completion_shares_the_stored_response() {
    let [one, two] = processes(|table| table.store_timeout(50 * MS));
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let follower = follow(scope, &one, "k");
        one.flaky.every(Operation::Complete, Fault::LoseReply);
        let refused = lead.complete(response(1)).unwrap_err();
        one.flaky.clear_faults();
        refused.lead.unwrap().complete(response(2)).unwrap();
        let (here, stored) = (follower.join().unwrap().shared(), two.begin_now("k").replayed());
        assert_eq!(here, stored);
    });
}

/// A lead must not be counted both as reserved and as registered.
#[test]
fn concurrent_callers_can_use_the_full_capacity() {
    let [one] = processes(|table| table.max_in_flight(4));
    for round in 0..50 {
        let leads: Vec<_> = thread::scope(|scope| {
            let begins: Vec<_> = (0..4)
                .map(|n| {
                    let one = &one;
                    scope.spawn(move || one.begin(format!("{round} {n}")).lead())
                })
                .collect();
            begins.into_iter().map(|begin| begin.join().unwrap()).collect()
        });
        for lead in leads {
            lead.complete(response(1)).unwrap();
        }
    }
}

#[test]
fn heartbeats_run_concurrently() {
    let [one] = processes(|table| table.lease(Duration::from_secs(2)));
    let gate = Arc::new(Gate::default());
    one.flaky.every(Operation::Renew, Fault::DelayRequest(Arc::clone(&gate)));
    let leads: Vec<_> = (0..4).map(|n| one.begin(format!("k{n}")).lead()).collect();
    gate.wait_together(4);
    gate.open();
    for lead in leads {
        lead.cancel().unwrap();
    }
}

#[test]
fn completion_is_stored_after_a_store_panic() {
    let [table] = processes(|table| table.lease(LONG));
    table.flaky.next(Operation::Complete, Fault::Panic);
    let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        let lead = table.begin("k").lead();
        let _ = lead.complete(response(1));
    }));
    assert!(panicked.is_err());
    assert_eq!(1, table.begin_waiting("k").replayed());
    assert_eq!(table.stats().in_flight, 0);
}

#[test]
fn lead_is_abandoned_after_a_store_panic() {
    let [table] = processes(|table| table.lease(LONG));
    table.flaky.next(Operation::Release, Fault::Panic);
    let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        let _ = table.begin("k").lead().abandon();
    }));
    assert!(panicked.is_err());
    assert_eq!(2, table.begin_waiting("k").lead().attempt());
}

/// A transaction whose writes are visible immediately, and that runs a callback during a call.
struct InterruptedTx<F: FnMut()> {
    claimed: bool,
    then: F,
}

impl<F: FnMut()> Transaction for InterruptedTx<F> {
    type Store = MemoryStore;
    fn claim(
        &mut self,
        store: &MemoryStore,
        key: &RecordKey,
        claim: &Claim<'_>,
    ) -> Result<Claimed, Error> {
        let claimed = Tx.claim(store, key, claim);
        if self.claimed {
            (self.then)();
        }
        claimed
    }
    fn complete(
        &mut self,
        store: &MemoryStore,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
    ) -> Result<Settled, Error> {
        Tx.complete(store, key, held, response, ttl)
    }
    fn commit(mut self) -> Result<(), Error> {
        (self.then)();
        Ok(())
    }
}

/// Forgets the key, and starts a later caller. Its thread returns whether it leads.
fn forget_and_begin(table: &Arc<IdempotencyTable>) -> thread::JoinHandle<bool> {
    assert!(table.forget("k").unwrap());
    let late = Arc::clone(table);
    let since = thread::spawn(move || {
        matches!(late.begin_timeout("k", MAX_WAIT), Ok(onceflight::idempotency::Begin::Lead(_)))
    });
    wait_until("the caller that came since", || table.stats().waiting == 1);
    since
}

#[test]
fn later_caller_does_not_share_a_transactions_forgotten_replay() {
    let table = Arc::new(IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap());
    table.begin("k").lead().complete(response(1)).unwrap();
    let mut since = None;
    let then = || since = Some(forget_and_begin(&table));
    let mut tx = InterruptedTx { claimed: true, then };
    let BeginIn::Replayed(_) = table.request("k").claim_in(&mut tx).unwrap() else { panic!() };
    assert!(since.unwrap().join().unwrap(), "it got the forgotten response");
}

#[test]
fn later_caller_does_not_share_a_transactions_forgotten_commit() {
    let table = Arc::new(IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap());
    let mut since = None;
    let then = || since = Some(forget_and_begin(&table));
    let mut tx = InterruptedTx { claimed: false, then };
    let BeginIn::Lead(lead) = table.request("k").claim_in(&mut tx).unwrap() else { panic!() };
    let done = lead.complete_in(&mut tx, response(1)).unwrap();
    done.commit(tx).unwrap();
    assert!(since.unwrap().join().unwrap(), "it got the forgotten response");
}
