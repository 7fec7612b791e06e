//! Random sequences of operations, to cover cases that the other models miss.

use std::time::Duration;

use onceflight::{ErrorKind, OnLeaseExpired};
use shuttle::rand::{Rng, thread_rng};

use crate::harness::{
    A, A2, BeginResult, Fixture, ModelFollower, Observed, SECOND, check, check_deterministic,
    into_follower, threads,
};

/// Three threads each perform three random operations on two keys while time advances. None hangs,
/// each outcome is counted once, and nothing leaks.
fn random_operations(policy: OnLeaseExpired) {
    // With `Hold`, flights count as results, so a capacity of 1 would allow only one flight.
    let capacity = if policy == OnLeaseExpired::Hold { 2 } else { 1 };
    let fixture = Fixture::new(|table| {
        table
            .lease(SECOND)
            .offer(SECOND)
            .completed_ttl(SECOND)
            .max_completed(capacity)
            .max_in_flight(2)
            .on_lease_expired(policy)
    });
    let f = &fixture;
    threads(|s| {
        for caller in 1..=3 {
            s.spawn(move || (0..3).for_each(|_| step(f, caller)));
        }
    });
    // The remaining leases and offers expire, so that no flight outlives the final checks.
    for _ in 0..4 {
        f.advance(SECOND);
    }
    for key in [A, A2] {
        f.table.forget(&key).unwrap();
    }
    f.advance(SECOND * 2);
    fixture.assert_quiescent(&[A, A2]);
    fixture.assert_empty();
}

fn step(f: &Fixture, caller: u64) {
    let key = if one_in(3) { A2 } else { A };
    match thread_rng().gen_range(0..8) {
        0 => f.advance(SECOND),
        1 => drop(f.table.forget(&key).unwrap()),
        2 => settle(f, f.table.begin_timeout(&key, Duration::ZERO), caller),
        choice => {
            let request = f.table.request(&key);
            let request = if choice == 3 { request.recover() } else { request };
            match into_follower(request.try_begin()) {
                Ok(follower) => stay_or_leave(f, follower, caller),
                Err(started) => settle(f, started, caller),
            }
        }
    }
}

fn stay_or_leave(f: &Fixture, mut follower: ModelFollower<'_>, caller: u64) {
    if one_in(3) {
        return drop(follower);
    }
    if one_in(2) {
        match follower.wait_timeout(Duration::ZERO) {
            Err(error) if error.kind() == ErrorKind::Timeout => {}
            started => return settle(f, started, caller),
        }
    }
    settle(f, follower.wait(), caller);
}

fn settle(f: &Fixture, started: BeginResult<'_>, caller: u64) {
    let Ok(lead) = f.record_begin(started) else { return };
    match thread_rng().gen_range(0..6) {
        0 => drop(f.record_settlement(lead.cancel())),
        1 => drop(f.record_settlement(lead.abandon())),
        2 => drop(f.record_settlement(lead.decline())),
        3 => {
            if f.record_settlement(lead.renew(SECOND * 2)) {
                f.complete(lead, caller);
            } else {
                assert_eq!(f.complete(lead, caller), Observed::Stale);
            }
        }
        _ => drop(f.complete(lead, caller)),
    }
}

fn one_in(count: u32) -> bool {
    thread_rng().gen_ratio(1, count)
}

#[test]
fn invariants_hold_with_takeovers() {
    check(|| random_operations(OnLeaseExpired::TakeOver));
}

#[test]
fn invariants_hold_with_blocked_keys() {
    check(|| random_operations(OnLeaseExpired::Hold));
}

/// The schedule determines the execution, so a failure can be replayed.
#[test]
fn execution_is_deterministic() {
    check_deterministic(|| random_operations(OnLeaseExpired::TakeOver));
}
