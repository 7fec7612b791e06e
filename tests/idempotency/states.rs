//! Each state of a key, observed within one process and between two.

use std::thread::{self, Scope};

use onceflight::ErrorKind;
use onceflight::idempotency::Builder;

use crate::support::*;

/// The processes of a leader and of another caller, which may be the same.
struct Pair<'p> {
    leader: &'p Process,
    other: &'p Process,
}

impl Pair<'_> {
    fn together(&self) -> bool {
        std::ptr::eq(self.leader, self.other)
    }

    fn wait<'scope, 't: 'scope>(&'t self, scope: &'scope Scope<'scope, '_>) -> Waiting<'scope, 't> {
        let wait = if self.together() { follow } else { watch };
        wait(scope, self.other, "k")
    }
}

fn locally_and_remotely(setup: impl Fn(Builder) -> Builder, test: impl Fn(&Pair<'_>)) {
    let [one] = processes(&setup);
    test(&Pair { leader: &one, other: &one });
    let [one, two] = processes(&setup);
    test(&Pair { leader: &one, other: &two });
}

#[test]
fn first_caller_leads_a_vacant_key() {
    locally_and_remotely(default_options, |at| {
        let lead = at.leader.begin("k").lead();
        assert_eq!((1, None), (lead.attempt(), lead.checkpoint()));
        let other = at.other.begin("l").lead();
        assert!(other.fence() > lead.fence());
    });
}

#[test]
fn caller_waits_for_a_key_in_progress() {
    locally_and_remotely(default_options, |at| {
        let lead = at.leader.begin("k").lead();
        assert_eq!(ErrorKind::Timeout, kind(at.other.begin_now("k")));
        assert_eq!(ErrorKind::Timeout, kind(at.other.begin_timeout("k", SHORT)));
        lead.complete(response(1)).unwrap();
    });
}

#[test]
fn response_is_shared_with_followers_and_replayed_to_later_callers() {
    locally_and_remotely(default_options, |at| {
        let lead = at.leader.begin("k").lead();
        thread::scope(|scope| {
            let waiting = at.wait(scope);
            lead.complete(response(1)).unwrap();
            assert_eq!(1, waiting.join().unwrap().shared());
        });
        for process in [at.leader, at.other] {
            assert_eq!(1, process.begin("k").replayed());
            assert_eq!(1, process.begin_now("k").replayed());
        }
    });
}

#[test]
fn cancel_promotes_a_follower_or_frees_the_key() {
    locally_and_remotely(default_options, |at| {
        let lead = at.leader.begin("k").lead();
        let fence = lead.fence();
        thread::scope(|scope| {
            let waiting = at.wait(scope);
            lead.cancel().unwrap();
            let next = waiting.join().unwrap().lead();
            assert!(next.fence() > fence);
            if at.together() {
                assert_eq!(2, next.attempt());
            }
            next.cancel().unwrap();
        });
        assert!(at.other.look_up("k").unwrap().is_none());
        assert_eq!(1, at.other.begin_now("k").lead().attempt());
    });
}

#[test]
fn abandon_lets_the_next_caller_take_over() {
    locally_and_remotely(
        |table| table.lease(LONG),
        |at| {
            let lead = at.leader.begin("k").lead();
            let first = lead.fence();
            thread::scope(|scope| {
                let waiting = at.wait(scope);
                lead.abandon().unwrap();
                let second = waiting.join().unwrap().lead();
                assert_eq!(2, second.attempt());
                assert!(second.fence() > first);
                // A guard that is dropped abandons.
                drop(second);
            });
            assert_eq!(3, at.leader.begin_now("k").lead().attempt());
        },
    );
}

#[test]
fn expired_lease_lets_the_next_caller_take_over() {
    locally_and_remotely(short_lease, |at| {
        let first = at.leader.begin("k").lead();
        thread::scope(|scope| {
            let second = scope.spawn(|| at.other.begin_waiting("k")).join().unwrap().lead();
            assert_eq!(2, second.attempt());
            assert!(second.fence() > first.fence());
            let third = at.other.begin_waiting("k").lead();
            assert_eq!(3, third.attempt());
            assert_eq!(ErrorKind::Stale, kind(second.cancel()));
        });
    });
}

#[test]
fn decline_bypasses_local_followers_and_promotes_remote_ones() {
    locally_and_remotely(default_options, |at| {
        let lead = at.leader.begin("k").lead();
        thread::scope(|scope| {
            let waiting = at.wait(scope);
            lead.decline().unwrap();
            if at.together() {
                waiting.join().unwrap().bypassed();
            } else {
                waiting.join().unwrap().lead().decline().unwrap();
            }
        });
        assert!(at.leader.look_up("k").unwrap().is_none());
        assert_eq!(1, at.other.begin_now("k").lead().attempt());
    });
}

#[test]
fn completed_key_is_vacant_after_its_ttl() {
    locally_and_remotely(
        |table| table.ttl(SHORT),
        |at| {
            let lead = at.leader.begin("k").lead();
            lead.complete(response(1)).unwrap();
            pass(SHORT);
            let lead = at.other.begin_now("k").lead();
            assert_eq!(1, lead.attempt());
            lead.complete(response(2)).unwrap();
        },
    );
}

#[test]
fn key_is_unknown_until_a_recovery_or_a_late_completion() {
    use onceflight::OnLeaseExpired::Hold;
    locally_and_remotely(
        |table| short_lease(table).on_lease_expired(Hold),
        |at| {
            let late = at.leader.begin("k").lead();
            assert_eq!(ErrorKind::Unknown, kind(at.other.begin_waiting("k")));
            assert_eq!(ErrorKind::Unknown, kind(at.other.begin_now("k")));
            late.complete(response(1)).unwrap();
            assert_eq!(1, at.other.begin("k").replayed());

            let late = at.leader.begin("l").lead();
            assert_eq!(ErrorKind::Unknown, kind(at.other.begin_waiting("l")));
            let successor = at.other.request("l").recover().begin().lead();
            assert_eq!(2, successor.attempt());
            assert_eq!(ErrorKind::Stale, kind(late.complete(response(1))));
            successor.complete(response(2)).unwrap();
            // The response is shared if the expired flight is just being passed on.
            assert_eq!(2, at.leader.begin("l").status());
        },
    );
}

#[test]
fn table_and_lead_are_send_and_sync() {
    fn shared<T: Send + Sync>(_: &T) {}
    let [one] = processes(default_options);
    shared(&*one);
    shared(&one.begin("k").lead());
}
