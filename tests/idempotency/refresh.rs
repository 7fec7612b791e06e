//! Refreshes of stale responses: backoff, the limit on background work, and failures of the store.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use onceflight::idempotency::{Begin, Builder, Request};
use onceflight::store::{MemoryStore, Response};
use onceflight::{ErrorKind, Outcome, Role};
use parking_lot::RwLock;

use crate::support::*;

/// Makes every response stale as soon as it is stored.
fn always_stale(table: Builder) -> Builder {
    table.ttl(LONG).renew_before(LONG)
}

/// Like [`always_stale`], but a caller whose refresh fails gets the error.
fn always_stale_with_errors(table: Builder) -> Builder {
    always_stale(table).stale_for(LONG)
}

fn old() -> Outcome<Response> {
    Outcome { value: response(1), role: Role::Replayed }
}

fn oversized() -> Response {
    Response::new(200, &[0; 17])
}

fn with_stale_keys(count: usize) -> (Process, Vec<String>) {
    let [one] = processes(|table| always_stale_with_errors(table).max_response_len(16));
    let keys: Vec<_> = (0..count).map(|number| number.to_string()).collect();
    one.run_many(&keys, |missing| vec![response(1); missing.len()]);
    (one, keys)
}

#[test]
fn every_form_of_run_backs_off_after_three_failures_but_begin_does_not() {
    type Call = fn(&Process) -> Option<Outcome<Response>>;
    let calls: [Call; 5] = [
        |one| one.try_run("0", || Err("down")).ok(),
        |one| pollster::block_on(one.try_run_async("0", async { Err("down") })).ok(),
        |one| one.try_run_many([one.request("0")], |_| Err("down")).ok()?.pop()?.ok(),
        |one| one.run("0", oversized).ok().filter(|it| it.role == Role::Replayed),
        |one| {
            let before = one.stats().leads;
            let outcome = one.request("0").run_detached(oversized);
            wait_until("the end of the refresh", || one.stats().in_flight == 0);
            outcome.ok().filter(|_| one.stats().leads == before)
        },
    ];
    for call in calls {
        let (one, _) = with_stale_keys(1);
        // On a slow machine the first delays may pass between two calls.
        assert_eq!(eventually("a call that backs off", || call(&one)), old());
        assert!(one.stats().leads > 3, "it has backed off before the third failure");
        let refresh = one.begin("0").lead();
        assert_eq!(refresh.stale(), Some(response(1)));
        refresh.complete(response(2)).unwrap();
        assert_eq!(one.run("0", || response(3)).unwrap().role, Role::Led);
    }
}

#[test]
fn refresh_that_succeeds_with_a_zero_ttl_causes_no_backoff() {
    let (one, keys) = with_stale_keys(2);
    for _ in 0..10 {
        let outcome = one.request("0").ttl(Duration::ZERO).run(|| response(404)).unwrap();
        assert_eq!(outcome.value, response(404));
        let requests = keys.iter().map(|key| one.request(key).ttl(Duration::ZERO));
        let outcomes =
            one.try_run_many(requests, |missing| Ok::<_, ()>(vec![response(404); missing.len()]));
        assert!(outcomes.unwrap().into_iter().all(|outcome| outcome.unwrap().role == Role::Led));
    }
    assert_eq!(one.begin("0").lead().stale(), Some(response(1)));
}

/// The Python package reports an exception in this way.
#[test]
fn failure_response_with_a_zero_ttl_causes_a_backoff() {
    let (one, _) = with_stale_keys(1);
    let failure = || Response::new(Response::FAILED, b"");
    let call = || one.request("0").ttl(Duration::ZERO).run(failure).unwrap();
    wait_until("a call that backs off", || call() == old());
}

#[test]
fn failed_early_refresh_returns_the_valid_response() {
    type Call = fn(&Process) -> Option<Outcome<Response>>;
    let calls: [Call; 3] = [
        |one| one.try_run("k", || Err("down")).ok(),
        |one| pollster::block_on(one.try_run_async("k", async { Err("down") })).ok(),
        |one| one.try_run_many([one.request("k")], |_| Err("down")).ok()?.pop()?.ok(),
    ];
    for call in calls {
        let [one] = processes(always_stale);
        one.run("k", || response(1)).unwrap();
        assert_eq!(call(&one), Some(old()));
        assert_eq!(one.stats().leads, 2);
    }
}

#[test]
fn failed_early_refresh_returns_its_error_if_the_response_is_no_longer_valid() {
    let [one] = processes(always_stale);
    one.run("forgotten", || response(1)).unwrap();
    let failed = one.try_run("forgotten", || {
        one.forget("forgotten").unwrap();
        Err("down")
    });
    assert!(failed.is_err());

    let ttl = 10 * SHORT;
    one.request("expired").ttl(ttl).run(|| response(1)).unwrap();
    let failed = one.try_run("expired", || {
        pass(2 * ttl);
        Err("down")
    });
    assert!(failed.is_err());
}

#[test]
fn response_with_a_short_ttl_of_its_own_is_refreshed_after_half_of_it() {
    let [one] = processes(|table| table.ttl(10 * LONG).renew_before(2 * LONG));
    one.begin("token").lead().complete_for(response(1), 2 * LONG).unwrap();
    assert_eq!(one.begin("token").replayed(), 1);
    let fresh_for = one.record("token").expires_in.unwrap();
    assert!(LONG / 2 < fresh_for && fresh_for <= LONG, "{fresh_for:?}");

    one.request("always").ttl(2 * LONG).run(|| response(1)).unwrap();
    assert_eq!(one.begin("always").lead().stale(), Some(response(1)));
}

#[test]
fn caller_that_backs_off_leads_if_the_stale_response_is_gone() {
    let (one, _) = with_stale_keys(1);
    eventually("a call that backs off", || one.try_run("0", || Err("down")).ok());
    one.forget("0").unwrap();
    let outcome = one.request("0").timeout(Duration::ZERO).run(|| response(2));
    assert_eq!(outcome.unwrap().role, Role::Led);
}

#[test]
fn detached_refreshes_are_bounded() {
    let (one, keys) = with_stale_keys(100);
    let source = Arc::new(RwLock::new(()));
    let is_slow = source.write();
    for key in &keys {
        let source = Arc::clone(&source);
        let refresh = move || {
            drop(source.read());
            response(2)
        };
        assert_eq!(one.request(key).run_detached(refresh).unwrap(), old());
    }
    assert_eq!(one.stats().in_flight, 64);
    assert_eq!(one.request("new").run_detached(|| response(2)).unwrap().role, Role::Led);
    drop(is_slow);
    wait_until("the end of all refreshes", || one.stats().in_flight == 0);
    // A call gets the stale response until the finished refresh has released its key.
    let lead = eventually("a lead", || match one.begin("0") {
        Ok(Begin::Lead(lead)) => Some(lead),
        _ => None,
    });
    assert_eq!(lead.stale(), Some(response(2)));
}

#[cfg(feature = "tokio")]
#[test]
fn async_refreshes_are_bounded_if_all_callers_begin_together() {
    let (one, keys) = with_stale_keys(100);
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let claims = one.flaky.freeze();
    let spawn = |key| runtime.spawn(one.run_async(key, std::future::pending()));
    let callers: Vec<_> = keys.iter().map(spawn).collect();
    runtime.block_on(async {
        while one.flaky.begun(Operation::Claim) == 0 {
            tokio::task::yield_now().await;
        }
        one.flaky.clear_faults();
        claims.open();
        for caller in callers {
            assert_eq!(caller.await.unwrap().unwrap(), old());
        }
    });
    wait_until("the release of the other leads", || one.stats().in_flight == 64);
}

#[cfg(feature = "tokio")]
#[test]
fn later_caller_polls_the_refresh_of_an_idle_runtime() {
    let (one, _) = with_stale_keys(1);
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let entered = runtime.enter();
    assert_eq!(pollster::block_on(one.run_async("0", async { response(2) })).unwrap(), old());
    drop(entered);
    let fresh = one.request("0").renew_before(Duration::ZERO).timeout(MAX_WAIT);
    let outcome = pollster::block_on(fresh.run_async(async { response(3) })).unwrap();
    // The caller leads if the refresh has ended before it could join.
    assert!(outcome.value == response(2) || outcome.role == Role::Led, "{outcome:?}");
}

/// A call over an in-memory store doesn't yield by itself, so it gives the runtime no turn.
#[cfg(feature = "tokio")]
#[test]
fn refresh_progresses_on_a_runtime_that_only_block_on_drives() {
    let builder = always_stale(onceflight::IdempotencyTable::builder());
    let table = builder.over(Arc::new(MemoryStore::new())).unwrap();
    table.run("k", || response(1)).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let refresh = || async { tokio::spawn(async { response(2) }).await.unwrap() };
    let call = || runtime.block_on(table.run_async("k", refresh())).unwrap().value;
    assert!((0..100).any(|_| call() == response(2)));
}

#[test]
fn error_of_a_refresh_does_not_replace_the_stale_response_of_other_callers() {
    let (one, _) = with_stale_keys(1);
    thread::scope(|scope| {
        let mut other = None;
        let failed = one.try_run("0", || {
            let read = one.flaky.hold_next_reply(Operation::Read);
            let caller = scope.spawn(|| one.try_run("0", || Err("unused")));
            read.wait_arrived(1);
            other = Some((caller, read));
            Err("down")
        });
        assert!(failed.is_err());
        let (caller, read) = other.unwrap();
        read.open();
        assert_eq!(caller.join().unwrap().unwrap(), old());
    });
}

#[test]
fn promoted_follower_leads_with_its_own_options() {
    fn promote(leader: Request<'_, '_>, follower: Request<'_, '_>, one: &Process) {
        let lead = leader.begin().lead();
        thread::scope(|scope| {
            scope.spawn(|| {
                wait_for_followers(one, 1);
                lead.cancel().unwrap();
            });
            assert_eq!(follower.run(|| response(1)).unwrap().role, Role::Led);
        });
    }
    let [one] = processes(|table| table.ttl(LONG));
    let stale = |key| one.request(key).renew_before(LONG);
    promote(one.request("a"), stale("a"), &one);
    assert_eq!(stale("a").begin().lead().stale(), Some(response(1)));
    promote(stale("b"), one.request("b"), &one);
    assert_eq!(one.begin("b").replayed(), 1);
}

#[test]
fn response_that_the_store_cannot_hold_removes_the_stale_one() {
    let one = Process::new(&MemoryStore::bounded(8192), always_stale);
    one.run("k", || response(1)).unwrap();
    let outcome = one.run("k", || Response::new(200, &[0; 16_384])).unwrap();
    assert_eq!(outcome.role, Role::NotKept);
    assert_eq!(kind(one.begin("k")), ErrorKind::NotKept);
    one.forget("k").unwrap();
    assert_eq!(one.begin("k").lead().stale(), None);
}

#[test]
fn completion_that_is_retried_in_the_background_replaces_the_stale_copy() {
    let [one] = processes(|table| always_stale(table).store_timeout(10 * SHORT));
    eventually("a stored response", || one.run("k", || response(1)).ok());
    let refresh = eventually("a lead", || one.begin("k").ok());
    for operation in [Operation::Renew, Operation::Evict, Operation::Complete] {
        one.flaky.every(operation, Fault::Fail);
    }
    assert_eq!(kind(Ok(refresh).lead().complete(response(2))), ErrorKind::Store);
    one.flaky.clear_faults();
    wait_until("the retry", || one.stats().in_flight == 0);
    assert_eq!(one.begin("k").lead().stale(), Some(response(2)));
}

#[test]
fn completion_that_is_retried_after_its_ttl_supersedes_the_stale_copy() {
    for (stale_for, expected) in [(LONG, Some(response(2))), (SHORT, None)] {
        let [one] = processes(|table| always_stale(table).store_timeout(SHORT));
        one.run("k", || response(1)).unwrap();
        let refresh = one.request("k").ttl(SHORT).stale_for(stale_for).begin().lead();
        one.flaky.every(Operation::Renew, Fault::Fail);
        let rejected = refresh.complete(response(2)).unwrap_err();
        pass(2 * SHORT);
        one.flaky.clear_faults();
        drop(rejected);
        wait_until("the retry", || one.stats().in_flight == 0);
        assert_eq!(one.begin("k").lead().stale(), expected);
    }
}

#[test]
fn free_key_does_not_wait_for_busy_batches() {
    let [one] = processes(default_options);
    let failing = one.begin("k").lead();
    let (source, started) = (RwLock::new(()), AtomicUsize::new(0));
    thread::scope(|scope| {
        let is_slow = source.write();
        for own in ["a", "b", "c"] {
            let (one, source, started) = (&one, &source, &started);
            scope.spawn(move || {
                one.run_many(["k", own], |keys| {
                    started.fetch_add(1, Ordering::Relaxed);
                    drop(source.read());
                    vec![response(1); keys.len()]
                })
            });
        }
        wait_until("busy batches", || started.load(Ordering::Relaxed) == 3);
        failing.cancel().unwrap();
        one.begin_now("k").lead().complete(response(2)).unwrap();
        drop(is_slow);
    });
    assert_eq!(one.begin("k").replayed(), 2);
}

/// Otherwise a caller that arrives during an outage would wait for two store timeouts.
#[test]
fn failure_of_a_shared_read_reaches_later_callers() {
    let [one] = processes(|table| always_stale(table).store_timeout(MAX_WAIT).lease(LONG));
    one.run("k", || response(1)).unwrap();
    let _refresh = one.begin("k").lead();
    let gate = one.flaky.hold_next(Operation::Read);
    thread::scope(|scope| {
        let reader = scope.spawn(|| one.begin_waiting("k"));
        gate.wait_arrived(1);
        let follower = follow(scope, &one, "k");
        gate.fail_all();
        for caller in [reader, follower] {
            assert_eq!(kind(caller.join().unwrap()), ErrorKind::Store);
        }
    });
}

/// The lead would otherwise keep its key, although no caller has received it.
#[test]
fn panic_during_the_read_of_the_copy_does_not_lose_the_lead() {
    let [one] = processes(|table| table.ttl(LONG).stale_for(LONG));
    one.flaky.next(Operation::Read, Fault::Panic);
    let outcomes = one.run_many(["a", "b"], |missing| vec![response(1); missing.len()]);
    assert!(outcomes.into_iter().all(|outcome| outcome.unwrap().role == Role::Led));
}
