//! Responses that the store hasn't accepted. Their process retries the write, and serves them from
//! memory while their lease lasts.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use onceflight::idempotency::Builder;
use onceflight::{ErrorKind, Response, Role};

use crate::flaky::Gate;
use crate::support::*;

/// Makes a failing completion time out quickly.
fn short_timeout(table: Builder) -> Builder {
    table.store_timeout(SHORT)
}

/// Sets a lease that isn't renewed, and that expires before a failing completion times out.
fn short_lease_and_timeout(table: Builder) -> Builder {
    short_lease(short_timeout(table))
}

/// Does a key's work, and makes all completions of the process fail.
fn execute_unrecorded(process: &Process, key: &str) {
    process.flaky.every(Operation::Complete, Fault::Fail);
    let outcome = process.run(key, || response(1)).unwrap();
    assert_eq!((response(1), Role::Unrecorded), (outcome.value, outcome.role));
}

#[test]
fn retry_gets_the_response_while_the_lease_lasts() {
    let [one, two] = processes(short_timeout);
    execute_unrecorded(&one, "k");
    assert_eq!(1, one.begin("k").replayed());
    assert_eq!(1, one.begin_now("k").replayed());
    assert_eq!(ErrorKind::Mismatch, kind(one.request("k").fingerprint("other").begin()));
    assert_eq!(ErrorKind::Timeout, kind(two.begin_now("k")));
    thread::scope(|scope| {
        let elsewhere = watch(scope, &two, "k");
        one.flaky.clear_faults();
        assert_eq!(1, elsewhere.join().unwrap().shared());
    });
    assert_eq!(1, one.begin("k").replayed());
    assert_eq!(0, one.stats().in_flight);
}

#[test]
fn lease_of_an_unrecorded_response_is_renewed() {
    let [one] = processes(|table| short_timeout(table).lease(SHORT * 10));
    execute_unrecorded(&one, "k");
    one.flaky.wait_ended(Operation::Renew, one.flaky.ended(Operation::Renew) + 3);
    wait_until("a live lease", || one.begin_now("k").is_ok());
}

#[test]
fn response_is_not_served_from_memory_after_lease_expiry() {
    let [one, two] = processes(short_lease_and_timeout);
    execute_unrecorded(&one, "k");
    wait_until("the end of the lease", || one.record("k").lease_left == Some(Duration::ZERO));
    // Another process may be leading, so local callers neither get the response nor do the work.
    assert_eq!(ErrorKind::Store, kind(one.begin("k")));
    two.begin("k").lead().complete(response(2)).unwrap();
    assert_eq!(ErrorKind::Store, kind(one.begin("k")));
    one.flaky.clear_faults();
    assert_eq!(2, one.begin("k").replayed());
}

#[test]
fn response_is_written_before_the_next_local_claim() {
    let [one] = processes(short_lease_and_timeout);
    execute_unrecorded(&one, "k");
    wait_until("the end of the lease", || one.record("k").lease_left == Some(Duration::ZERO));
    one.flaky.clear_faults();
    assert_eq!(1, one.begin("k").replayed());
}

#[test]
fn dropping_a_failed_completion_does_not_wait_for_the_store_again() {
    // The timeout is also the margin by which a loaded machine may delay the threads.
    let timeout = Duration::from_secs(5);
    let [one] = processes(|table| table.store_timeout(timeout));
    let leads = ["abandoned", "dropped"].map(|key| (key, one.begin(key).lead()));
    let _gate = one.flaky.freeze();
    thread::scope(|scope| {
        for (key, lead) in leads {
            scope.spawn(move || {
                let start = Instant::now();
                let lead = lead.complete(response(1)).unwrap_err().lead.expect("a live lead");
                if key == "abandoned" {
                    assert_eq!(ErrorKind::Store, kind(lead.abandon()));
                }
                assert!(start.elapsed() < 2 * timeout, "{key}: {:?}", start.elapsed());
            });
        }
    });
    one.flaky.clear_faults();
    assert_eq!(1, one.begin("abandoned").replayed());
}

#[test]
fn followers_get_the_response_of_a_dropped_lead() {
    let [one] = processes(|table| short_timeout(table).ttl(Duration::ZERO));
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let follower = follow(scope, &one, "k");
        one.flaky.every(Operation::Complete, Fault::Fail);
        drop(lead.complete(response(1)).unwrap_err());
        assert_eq!(1, follower.join().unwrap().shared());
    });
}

#[test]
fn followers_share_one_wait_for_a_hung_store() {
    let [one] = processes(|table| table.store_timeout(LONG).max_response_len(4));
    let lead = one.begin("k").lead();
    one.flaky.every(Operation::Complete, Fault::Fail);
    // The response is too large, so the unrecorded write only says that the work was executed.
    drop(lead.complete(response(1)).unwrap_err());
    let [first, later] = [(); 2].map(|()| Arc::new(Gate::default()));
    one.flaky.every(Operation::Complete, Fault::DelayRequest(Arc::clone(&first)));
    thread::scope(|scope| {
        let (sender, receiver) = mpsc::channel();
        let begin = || {
            let (one, sender) = (&one, sender.clone());
            scope.spawn(move || sender.send(kind(one.begin("k"))));
        };
        begin();
        first.wait_together(2); // the caller, and the process itself
        begin();
        begin();
        wait_for_followers(&one, 2);
        one.flaky.every(Operation::Complete, Fault::DelayRequest(Arc::clone(&later)));
        first.fail_all();
        let errors = [(); 3].map(|()| receiver.recv_timeout(MAX_WAIT / 4));
        later.fail_all(); // Other callers may have queried the store.
        assert_eq!([Ok(ErrorKind::NotKept); 3], errors);
    });
}

#[test]
fn retained_lead_can_complete_after_an_outage() {
    let [one, two] = processes(short_timeout);
    let lead = one.begin("k").lead();
    one.flaky.every(Operation::Complete, Fault::Fail);
    let refused = lead.complete(response(1)).unwrap_err();
    one.flaky.clear_faults();
    refused.lead.expect("a live lead").complete(response(2)).unwrap();
    assert_eq!(2, two.begin("k").replayed());
}

#[test]
fn unrecorded_response_can_be_forgotten() {
    let [one] = processes(short_timeout);
    execute_unrecorded(&one, "k");
    assert!(one.forget("k").unwrap());
    assert_eq!(1, one.begin("k").lead().attempt());
}

#[test]
fn lease_is_renewed_during_a_slow_retry() {
    let [one] = processes(|table| short_timeout(table).lease(SHORT * 10));
    one.flaky.every(Operation::Complete, Fault::Fail);
    let large = one.run("k", || Response::new(1, &vec![0; 16 << 20])).unwrap();
    assert_eq!(Role::Unrecorded, large.role);
    let gate = one.flaky.hold_next(Operation::Complete);
    gate.wait_arrived(1);
    let tries = one.flaky.ended(Operation::Complete);
    one.flaky.wait_ended(Operation::Renew, one.flaky.ended(Operation::Renew) + 2);
    assert_eq!(tries, one.flaky.ended(Operation::Complete), "it is still being sent");
    gate.open();
}

#[test]
fn slow_retries_do_not_delay_the_heartbeats_of_running_work() {
    /// The number of retries, and of heartbeats, that a table sends to one server at a time.
    const WORKERS: usize = 12;
    let [one] = processes(|table| short_timeout(table).lease(LONG));
    one.flaky.every(Operation::Complete, Fault::Fail);
    // The retry of a large response has a long timeout. A key's first byte selects its server.
    let large = Response::new(1, &vec![0; 16 << 20]);
    for number in 0..WORKERS {
        assert_eq!(Role::Unrecorded, one.run(format!("k{number}"), || large.clone()).unwrap().role);
    }
    let gate = Arc::new(Gate::default());
    one.flaky.every(Operation::Complete, Fault::DelayRequest(Arc::clone(&gate)));
    gate.wait_together(WORKERS);

    let tries = one.flaky.ended(Operation::Complete);
    let renewals = one.flaky.begun(Operation::Renew);
    let lead = one.request("k").lease(SHORT * 10).begin().lead();
    one.flaky.wait_ended(Operation::Renew, renewals + 2);
    assert_eq!(tries, one.flaky.ended(Operation::Complete), "the retries are still being sent");
    gate.open();
    lead.complete(response(1)).unwrap();
}
