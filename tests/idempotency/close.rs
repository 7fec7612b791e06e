//! Closing and dropping a table.

use std::sync::Arc;
use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use onceflight::idempotency::{Begin, Builder};
use onceflight::store::MemoryStore;
use onceflight::{ErrorKind, IdempotencyTable};

use crate::support::*;

#[test]
fn closed_table_rejects_new_callers() {
    let [one] = processes(default_options);
    one.begin("done").lead().complete(response(1)).unwrap();
    one.close();
    one.close();
    let calls = one.flaky.all_begun();
    for key in ["done", "new"] {
        assert_eq!(ErrorKind::Closed, kind(one.begin(key)));
        assert_eq!(ErrorKind::Closed, kind(one.begin_now(key)));
        assert_eq!(ErrorKind::Closed, kind(one.run(key, || unreachable!())));
    }
    assert_eq!(calls, one.flaky.all_begun());
}

#[test]
fn close_wakes_every_waiter() {
    let [one, two] = processes(default_options);
    let lead = one.begin("k").lead();
    let elsewhere = two.begin("l").lead();
    thread::scope(|scope| {
        let waiting = [
            follow(scope, &one, "k"),
            follow(scope, &one, "k"),
            watch(scope, &one, "l"),
            follow(scope, &one, "l"),
        ];
        one.close();
        for waiter in waiting {
            assert_eq!(ErrorKind::Closed, kind(waiter.join().unwrap()));
        }
    });
    assert_eq!(0, one.stats().waiting);
    lead.complete(response(1)).unwrap();
    elsewhere.complete(response(2)).unwrap();
}

#[test]
fn drop_waits_for_pending_completions() {
    use std::task::{Context, Waker};

    use onceflight::asynchronous::StoreBegin;

    let store = MemoryStore::new();
    let [one, two] = [(); 2].map(|()| Process::new(&store, default_options));
    let Ok(StoreBegin::Lead(lead)) = pollster::block_on(one.request("k").begin_async()) else {
        panic!("the key is new");
    };
    let gate = one.flaky.hold_next(Operation::Complete);
    let mut completion = Box::pin(lead.complete(response(1)));
    assert!(completion.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    drop(completion);
    thread::scope(|scope| {
        scope.spawn(|| {
            gate.wait_arrived(1);
            pass(SHORT);
            gate.open();
        });
        drop(one);
        assert_eq!(1, two.begin_now("k").replayed());
    });
}

#[test]
fn leads_can_settle_after_close() {
    let [one, two] = processes(default_options);
    let leads = ["a", "b", "c", "d", "e"].map(|key| one.begin(key).lead());
    thread::scope(|scope| {
        let watcher = watch(scope, &two, "a");
        one.close();
        let [first, second, third, fourth, fifth] = leads;
        first.renew(LONG).unwrap();
        first.set_checkpoint(b"late").unwrap();
        first.complete(response(1)).unwrap();
        second.cancel().unwrap();
        third.decline().unwrap();
        fourth.abandon().unwrap();
        drop(fifth);
        assert_eq!(1, watcher.join().unwrap().shared());
    });
    assert_eq!(1, two.begin_now("a").replayed());
    for (key, attempt) in [("b", 1), ("c", 1), ("d", 2), ("e", 2)] {
        assert_eq!(attempt, two.begin_now(key).lead().attempt(), "{key}");
    }
    assert_eq!(0, one.stats().in_flight);
}

#[test]
fn heartbeats_continue_after_close() {
    let [one, two] = processes(|table| table.lease(HEARTBEAT_LEASE));
    let lead = one.begin("k").lead();
    one.close();
    one.flaky.wait_ended(Operation::Renew, 3);
    assert_eq!(ErrorKind::Timeout, kind(two.begin_now("k")));
    lead.complete(response(1)).unwrap();
}

#[test]
fn lead_granted_during_close_is_renewed_or_released() {
    let [one, two] = processes(|table| table.lease(HEARTBEAT_LEASE));
    let gate = one.flaky.hold_next(Operation::Claim);
    thread::scope(|scope| {
        let begun = scope.spawn(|| one.begin_waiting("k"));
        gate.wait_arrived(1);
        one.close();
        gate.open();
        match begun.join().unwrap() {
            Ok(begun) => {
                let lead = Ok(begun).lead();
                one.flaky.wait_ended(Operation::Renew, 3);
                assert_eq!(ErrorKind::Timeout, kind(two.begin_now("k")));
                lead.complete(response(1)).unwrap();
            }
            Err(error) => {
                assert_eq!(ErrorKind::Closed, error.kind());
                assert_eq!(1, two.request("k").lease(LONG).begin().lead().attempt());
            }
        }
    });
}

#[test]
fn drop_abandons_remaining_leads() {
    let store = MemoryStore::new();
    let two = Process::new(&store, |table| table.lease(LONG));
    let one = Process::new(&store, |table| table.lease(LONG));
    let flaky = Arc::clone(&one.flaky);
    for key in ["k", "l"] {
        std::mem::forget(one.begin(key).lead());
    }
    assert_eq!(2, one.stats().in_flight);
    thread::scope(|scope| {
        let watcher = watch(scope, &two, "k");
        drop(one);
        assert_eq!(2, flaky.ended(Operation::Release));
        assert_eq!(2, watcher.join().unwrap().lead().attempt());
    });
    assert_eq!(2, two.begin_now("l").lead().attempt());
}

#[test]
fn drop_releases_the_store() {
    let store = MemoryStore::new();
    let other = Process::new(&store, default_options);
    let _lead = other.begin("k").lead();
    for round in 0..3 {
        let flaky = Flaky::over(&store);
        let table = IdempotencyTable::over(flaky.clone()).unwrap();
        drop(table.begin(format!("mine{round}")));
        // A watcher starts the listener.
        assert_eq!(ErrorKind::Timeout, kind(table.begin_timeout("k", SHORT)));
        drop(table);
        wait_until("the store is let go", || {
            thread::sleep(Duration::from_millis(1));
            Arc::strong_count(&flaky) == 1
        });
    }
}

#[test]
fn close_strands_no_concurrent_caller() {
    for _ in 0..50 {
        let [one, two] = processes(default_options);
        thread::scope(|scope| {
            for process in [&one, &one, &one, &two] {
                scope.spawn(|| {
                    loop {
                        let run = || response(1);
                        match process.request("k").ttl(Duration::ZERO).run(run) {
                            Ok(outcome) => assert_eq!(response(1), outcome.value),
                            Err(error) => break assert_eq!(ErrorKind::Closed, error.kind()),
                        }
                    }
                });
            }
            wait_until("it is under way", || one.stats().leads > 0);
            one.close();
            two.close();
        });
        for process in [&one, &two] {
            let stats = process.stats();
            assert_eq!((0, 0), (stats.waiting, stats.in_flight));
        }
    }
}

#[test]
fn drop_retries_unrecorded_responses() {
    let store = MemoryStore::new();
    let one = Process::new(&store, |table| table.store_timeout(Duration::from_secs(1)));
    let flaky = Arc::clone(&one.flaky);
    let lead = one.begin("k").lead();
    flaky.every(Operation::Complete, Fault::Fail);
    drop(lead.complete(response(1)).unwrap_err());
    let before = flaky.begun(Operation::Complete);
    thread::scope(|scope| {
        scope.spawn(|| drop(one));
        wait_until("several tries", || flaky.begun(Operation::Complete) > before + 4);
        flaky.clear_faults();
    });
    let two = Process::new(&store, default_options);
    assert_eq!(1, two.begin("k").replayed());
}

/// A distant store may need more than the short timeout of the first attempt.
#[test]
fn drop_retries_a_release_whose_first_attempt_fails() {
    let store = MemoryStore::new();
    let [one, two] = [(); 2].map(|()| Process::new(&store, default_options));
    let flaky = Arc::clone(&one.flaky);
    let lose = |key| {
        flaky.next(Operation::Claim, Fault::LoseReply);
        assert_eq!(ErrorKind::Store, kind(one.request(key).at_most_once().begin()));
    };
    // The housekeeper hangs while it retries the release of another claim.
    flaky.next(Operation::Release, Fault::Fail);
    let retry = flaky.hold_next(Operation::Release);
    lose("first");
    retry.wait_arrived(1);
    lose("second");
    flaky.next(Operation::Release, Fault::Fail);
    thread::scope(|scope| {
        scope.spawn(|| drop(one));
        flaky.wait_ended(Operation::Release, 2);
        retry.open();
    });
    wait_until("the claim's end", || two.look_up("second").unwrap().is_none());
}

/// The program may exit as soon as the table is dropped.
#[test]
fn drop_waits_for_the_release_of_a_claim_in_flight() {
    // The round is repeated if a loaded machine has used up the second for which the drop waits.
    let is_released_in_time = |_| {
        let [one, two] = processes(Builder::at_most_once);
        let flaky = Arc::clone(&one.flaky);
        let reply = flaky.hold_next_reply(Operation::Claim);
        let mut begin = Box::pin(one.request("k").begin_async());
        assert!(begin.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        wait_until("a granted claim", || two.look_up("k").unwrap().is_some());
        drop(begin);
        thread::scope(|scope| {
            scope.spawn(|| {
                thread::sleep(SHORT * 5);
                reply.open();
            });
            drop(one);
            flaky.ended(Operation::Release) == 1
        }) && matches!(two.begin_now("k"), Ok(Begin::Lead(_)))
    };
    assert!((0..5).any(is_released_in_time));
}
