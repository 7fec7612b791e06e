//! Deadlock detection, without false positives.

use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use onceflight::{ErrorKind, Role};

use crate::support::*;

/// The result of a nested `run`.
type Nested = Result<Role, ErrorKind>;

/// Leads `own` and, once every thread leads, runs `other` inside it.
fn run_nested(table: &Table, own: &str, other: (&Table, &str), all_lead: &Barrier) -> Nested {
    let mut nested = None;
    let outcome = table.run(own, || {
        all_lead.wait();
        let result = other.0.run(other.1, || 0);
        nested = Some(result.map(|outcome| outcome.role).map_err(|error| error.kind()));
        7
    });
    assert_eq!((7, Role::Led), outcome.map(|o| (o.value, o.role)).unwrap());
    nested.unwrap()
}

/// Each thread leads one key and requests the next. Exactly one gets an error, which unblocks the
/// others.
fn check_cycle(size: usize, tables: usize) {
    within(MAX_WAIT, move || {
        let tables: Vec<_> = (0..tables).map(|_| Table::new()).collect();
        let all_lead = Barrier::new(size);
        let nested: Vec<Nested> = thread::scope(|scope| {
            let threads: Vec<_> = (0..size)
                .map(|number| {
                    let (tables, all_lead) = (&tables, &all_lead);
                    scope.spawn(move || {
                        let at = |number: usize| &tables[number % tables.len()];
                        let next = (number + 1) % size;
                        let own = number.to_string();
                        let other = (at(next), &*next.to_string());
                        run_nested(at(number), &own, other, all_lead)
                    })
                })
                .collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        let rejected = nested.iter().filter(|n| **n == Err(ErrorKind::WouldDeadlock)).count();
        assert_eq!(1, rejected, "{nested:?}");
        // The other threads shared a value, or led because the flight had already ended.
        assert!(nested.iter().all(|n| matches!(n, Err(ErrorKind::WouldDeadlock) | Ok(_))));
        for table in &tables {
            let stats = table.stats();
            assert_eq!((0, 0), (stats.in_flight, stats.waiting));
        }
    });
}

#[test]
fn recursive_run_is_rejected() {
    within(MAX_WAIT, || {
        let table = Table::new();
        let outcome = table.run("k", || {
            assert_eq!(ErrorKind::WouldDeadlock, kind(table.run("k", || unreachable!())));
            assert_eq!(ErrorKind::WouldDeadlock, kind(table.begin("k")));
            // A thread cannot complete its own lead while it waits, even with a timeout.
            assert_eq!(ErrorKind::WouldDeadlock, kind(table.begin_timeout("k", LONG)));
            let follower = follower(table.try_begin("k"));
            assert_eq!(ErrorKind::WouldDeadlock, kind(follower.wait()));
            assert_eq!(0, table.stats().waiting);
            3
        });
        assert_eq!(3, outcome.unwrap().value);
    });
}

#[test]
fn indirectly_recursive_run_is_rejected() {
    within(MAX_WAIT, || {
        let table = Table::new();
        let outer = table.run("a", || {
            let inner = table.run("b", || {
                assert_eq!(ErrorKind::WouldDeadlock, kind(table.run("a", || unreachable!())));
                1
            });
            inner.unwrap().value + 1
        });
        assert_eq!(2, outer.unwrap().value);
    });
}

#[test]
fn recursive_same_thread_request_is_rejected() {
    within(MAX_WAIT, || {
        let table = Table::new();
        let lead = table.request("k").same_thread().begin().lead();
        assert_eq!(ErrorKind::WouldDeadlock, kind(table.begin("k")));
        lead.complete(1).unwrap();
        // The settled lead no longer causes a deadlock error.
        let lead = table.begin("k").lead();
        assert_eq!(ErrorKind::Timeout, kind(table.begin_timeout("k", SHORT)));
        lead.complete(1).unwrap();
    });
}

#[test]
fn cycle_of_two_is_detected() {
    for _ in 0..20 {
        check_cycle(2, 1);
    }
}

#[test]
fn cycle_of_three_is_detected() {
    for _ in 0..20 {
        check_cycle(3, 1);
    }
}

#[test]
fn cycle_across_tables_is_detected() {
    for _ in 0..20 {
        check_cycle(2, 2);
        check_cycle(3, 3);
    }
}

/// The cycle includes a leader that was promoted while another thread was already waiting for its
/// key.
#[test]
fn cycle_through_promoted_leader_is_detected() {
    within(MAX_WAIT, || {
        let table = Table::new();
        let first = table.begin("b").lead();
        let lead_and_request =
            |own, other| run_nested(&table, own, (&table, other), &Barrier::new(1));
        thread::scope(|scope| {
            let promoted = scope.spawn(|| lead_and_request("b", "a"));
            wait_for_followers(&table, 1);
            let other = scope.spawn(|| lead_and_request("a", "b"));
            wait_for_followers(&table, 2);
            first.cancel().unwrap();
            // The error goes to the thread that blocks last. That may be either, because a follower
            // is counted before it blocks.
            let nested = [promoted.join().unwrap(), other.join().unwrap()];
            assert!(nested.contains(&Err(ErrorKind::WouldDeadlock)), "{nested:?}");
            assert!(nested.contains(&Ok(Role::Shared)), "{nested:?}");
        });
    });
}

// ---- no false positives ----

#[test]
fn cycle_with_deadline_is_not_a_deadlock() {
    for _ in 0..10 {
        within(MAX_WAIT, || {
            let table = Table::new();
            let both_lead = Barrier::new(2);
            thread::scope(|scope| {
                let timed = scope.spawn(|| {
                    let mut nested = None;
                    let outcome = table.run("a", || {
                        both_lead.wait();
                        let request = table.request("b").timeout(Duration::from_millis(30));
                        nested = Some(kind(request.run(|| unreachable!())));
                        1
                    });
                    outcome.unwrap();
                    nested.unwrap()
                });
                let endless = run_nested(&table, "b", (&table, "a"), &both_lead);
                assert_eq!(ErrorKind::Timeout, timed.join().unwrap());
                assert!(endless.is_ok(), "{endless:?}");
            });
        });
    }
}

#[test]
fn chain_is_not_a_deadlock() {
    within(MAX_WAIT, || {
        let table = Table::new();
        let release = Barrier::new(2);
        thread::scope(|scope| {
            let last = scope.spawn(|| {
                table.run("c", || {
                    release.wait();
                    1
                })
            });
            wait_until("the last leads", || table.stats().leads == 1);
            let middle = scope.spawn(|| table.run("b", || table.run("c", || 0).unwrap().value + 1));
            wait_for_followers(&table, 1);
            let first = scope.spawn(|| table.run("a", || table.run("b", || 0).unwrap().value + 1));
            wait_for_followers(&table, 2);
            release.wait();
            assert_eq!(1, last.join().unwrap().unwrap().value);
            assert_eq!(2, middle.join().unwrap().unwrap().value);
            assert_eq!(3, first.join().unwrap().unwrap().value);
        });
    });
}

/// A lead without `same_thread` may be settled by any thread, so a wait for it can end.
#[test]
fn lead_without_same_thread_is_waited_for() {
    let table = Table::new();
    let lead = table.begin("k").lead();
    thread::scope(|scope| {
        scope.spawn(|| {
            wait_for_followers(&table, 1);
            lead.complete(1).unwrap();
        });
        assert_eq!(1, table.begin_timeout("k", MAX_WAIT).shared());
    });
}

/// A follower may poll for its outcome regardless of who leads, and stays queued.
#[test]
fn polling_own_flight_is_not_a_deadlock() {
    let table = Table::new();
    let lead = table.request("k").same_thread().begin().lead();
    let mut waiting = follower(table.try_begin("k"));
    assert_eq!(ErrorKind::Timeout, kind(waiting.wait_timeout(Duration::ZERO)));
    lead.complete(2).unwrap();
    assert_eq!(2, waiting.wait_timeout(Duration::ZERO).shared());
}

/// A superseded leader may wait for its successor like any other caller.
#[test]
fn superseded_leader_may_wait_for_its_successor() {
    within(MAX_WAIT, || {
        let table = Table::new();
        let (table, ready) = (&table, &Barrier::new(2));
        thread::scope(|scope| {
            let late = scope.spawn(move || {
                let mut inner = None;
                let outer = table.request("k").lease(Duration::ZERO).run(|| {
                    ready.wait();
                    ready.wait();
                    inner = Some(table.run("k", || unreachable!()).unwrap());
                    1
                });
                assert_eq!(Role::Overtaken, outer.unwrap().role);
                inner.unwrap()
            });
            ready.wait();
            let successor = table.request("k").lease(LONG).begin().lead();
            ready.wait();
            wait_for_followers(table, 1);
            successor.complete(2).unwrap();
            let inner = late.join().unwrap();
            assert_eq!((2, Role::Shared), (inner.value, inner.role));
        });
    });
}
