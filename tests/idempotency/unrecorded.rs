//! Responses that the store doesn't take: their process goes on sending them, and answers for them while nobody else can
//! lead.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use onceflight::idempotency::Builder;
use onceflight::{ErrorKind, Response, Role};

use crate::flaky::Gate;
use crate::support::*;

/// A leader gives up soon.
fn hasty(table: Builder) -> Builder {
    table.store_timeout(SHORT)
}

/// The lease has passed before a leader gives up, and isn't renewed.
fn fleeting_and_hasty(table: Builder) -> Builder {
    fleeting(hasty(table))
}

/// Does the work of a key in a process whose completions fail from now on.
fn execute_in_vain(process: &Process, key: &str) {
    process.wire.every(Verb::Complete, Fault::Fail);
    let outcome = process.run(key, || response(1)).unwrap();
    assert_eq!((response(1), Role::Unrecorded), (outcome.value, outcome.role));
}

/// Catches work that runs again though the process that has its response still keeps others out.
#[test]
fn a_retry_gets_the_response_while_the_lease_lasts() {
    let [one, two] = processes(hasty);
    execute_in_vain(&one, "k");
    assert_eq!(1, one.begin("k").replayed());
    assert_eq!(1, one.look("k").replayed());
    assert_eq!(ErrorKind::Mismatch, kind(one.request("k").fingerprint("other").begin()));
    assert_eq!(ErrorKind::Timeout, kind(two.look("k")));
    thread::scope(|scope| {
        let elsewhere = watch(scope, &two, "k");
        one.wire.mend();
        assert_eq!(1, elsewhere.join().unwrap().shared());
    });
    assert_eq!(1, one.begin("k").replayed());
    assert_eq!(0, one.stats().in_flight);
}

/// Catches a heart that stops with the leader's caller: another process would lead once the lease has passed.
#[test]
fn its_lease_is_renewed() {
    let [one] = processes(|table| hasty(table).lease(SHORT * 10));
    execute_in_vain(&one, "k");
    one.wire.wait_ended(Verb::Renew, one.wire.ended(Verb::Renew) + 3);
    wait_until("a moment with a lease", || one.look("k").is_ok());
}

/// Catches an answer from memory that another process has replaced by executing again.
#[test]
fn once_another_process_may_lead_the_store_decides() {
    let [one, two] = processes(fleeting_and_hasty);
    execute_in_vain(&one, "k");
    wait_until("the end of the lease", || one.record("k").lease_left == Some(Duration::ZERO));
    // Nobody knows whether another process leads, so nobody here gets the response, or executes.
    assert_eq!(ErrorKind::Store, kind(one.begin("k")));
    two.begin("k").lead().complete(response(2)).unwrap();
    assert_eq!(ErrorKind::Store, kind(one.begin("k")));
    one.wire.mend();
    assert_eq!(2, one.begin("k").replayed());
}

/// Catches a process that executes again what it has the response of, though nobody else has led.
#[test]
fn a_process_records_its_response_before_it_leads_again() {
    let [one] = processes(fleeting_and_hasty);
    execute_in_vain(&one, "k");
    wait_until("the end of the lease", || one.record("k").lease_left == Some(Duration::ZERO));
    one.wire.mend();
    assert_eq!(1, one.begin("k").replayed());
}

/// Catches a leader that waits for the store's timeout twice: to complete, and again to give up.
#[test]
fn who_gives_up_a_refused_response_does_not_wait_again() {
    // The timeout is also the margin by which a loaded machine may delay the threads.
    let timeout = Duration::from_secs(5);
    let [one] = processes(|table| table.store_timeout(timeout));
    let leads = ["abandoned", "dropped"].map(|key| (key, one.begin(key).lead()));
    let _gate = one.wire.freeze();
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
    one.wire.mend();
    assert_eq!(1, one.begin("abandoned").replayed());
}

/// Catches followers that wait on for a leader that has given up.
#[test]
fn followers_get_the_response_of_a_lead_that_is_dropped() {
    let [one] = processes(|table| hasty(table).ttl(Duration::ZERO));
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let follower = follow(scope, &one, "k");
        one.wire.every(Verb::Complete, Fault::Fail);
        drop(lead.complete(response(1)).unwrap_err());
        assert_eq!(1, follower.join().unwrap().shared());
    });
}

/// Catches callers that wait for a store that hangs one after the other, though this process has their answer.
#[test]
fn who_waits_for_a_store_that_hangs_waits_once() {
    let [one] = processes(|table| table.store_timeout(LONG).max_response_len(4));
    let lead = one.begin("k").lead();
    one.wire.every(Verb::Complete, Fault::Fail);
    // Too large to be kept. So what the store can't be told is that the work is done.
    drop(lead.complete(response(1)).unwrap_err());
    let [first, later] = [(); 2].map(|()| Arc::new(Gate::default()));
    one.wire.every(Verb::Complete, Fault::Wait(Arc::clone(&first)));
    thread::scope(|scope| {
        let (tell, told) = mpsc::channel();
        let begin = || {
            let (one, tell) = (&one, tell.clone());
            scope.spawn(move || tell.send(kind(one.begin("k"))));
        };
        begin();
        first.wait_together(2); // the caller, and the process itself
        begin();
        begin();
        in_line(&one, 2);
        one.wire.every(Verb::Complete, Fault::Wait(Arc::clone(&later)));
        first.send_back();
        let told = [(); 3].map(|()| told.recv_timeout(MAX_WAIT / 4));
        later.send_back(); // whoever else asked
        assert_eq!([Ok(ErrorKind::NotKept); 3], told);
    });
}

/// Catches a lead that its caller can't complete any more, because the store was away for a while.
#[test]
fn a_lead_that_is_kept_can_still_complete() {
    let [one, two] = processes(hasty);
    let lead = one.begin("k").lead();
    one.wire.every(Verb::Complete, Fault::Fail);
    let refused = lead.complete(response(1)).unwrap_err();
    one.wire.mend();
    refused.lead.expect("a live lead").complete(response(2)).unwrap();
    assert_eq!(2, two.begin("k").replayed());
}

#[test]
fn it_can_be_forgotten() {
    let [one] = processes(hasty);
    execute_in_vain(&one, "k");
    assert!(one.forget("k").unwrap());
    assert_eq!(1, one.begin("k").lead().attempt());
}

/// Catches a lease that ends while a large response is sent again over a slow line.
#[test]
fn its_lease_is_renewed_while_it_is_sent_again() {
    let [one] = processes(|table| hasty(table).lease(SHORT * 10));
    one.wire.every(Verb::Complete, Fault::Fail);
    let large = one.run("k", || Response::new(1, &vec![0; 16 << 20])).unwrap();
    assert_eq!(Role::Unrecorded, large.role);
    let gate = one.wire.hold_next(Verb::Complete);
    gate.wait_arrived(1);
    let tries = one.wire.ended(Verb::Complete);
    one.wire.wait_ended(Verb::Renew, one.wire.ended(Verb::Renew) + 2);
    assert_eq!(tries, one.wire.ended(Verb::Complete), "it is still being sent");
    gate.open();
}
