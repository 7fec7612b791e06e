//! The error that a leader gets when it can't settle. `Stale` takes precedence, because after any
//! other error the leader may continue.

use onceflight::idempotency::Lead;
use onceflight::{Error, ErrorKind};

use crate::support::*;

type Call = for<'t> fn(Lead<'t>) -> Result<(), Error>;

/// Every call of a leader, with the store operation that it uses.
const CALLS: [(Operation, Call); 6] = [
    (Operation::Complete, |lead| lead.complete(response(1)).map_err(Error::from)),
    (Operation::Release, |lead| lead.cancel()),
    (Operation::Release, |lead| lead.abandon()),
    (Operation::Release, |lead| lead.decline()),
    (Operation::Renew, |lead| lead.renew(LONG)),
    (Operation::Checkpoint, |lead| lead.set_checkpoint(b"half")),
];

/// After a store error, it would retry or believe that it still leads.
#[test]
fn superseded_leader_gets_stale_although_writes_fail() {
    for (operation, call) in CALLS {
        let [one, two] = processes(default_options);
        let late = one.request("k").lease(SHORT).begin().lead();
        one.flaky.every(Operation::Renew, Fault::Fail);
        let next = two.request("k").timeout(MAX_WAIT).lease(LONG).begin().lead();
        one.flaky.every(operation, Fault::Fail);
        assert_eq!(ErrorKind::Stale, kind(call(late)), "{operation:?}");
        next.complete(response(2)).unwrap();
    }
}

#[test]
fn current_leader_gets_the_store_error() {
    for (operation, call) in CALLS {
        let [one] = processes(|table| table.store_timeout(SHORT));
        let lead = one.begin("k").lead();
        one.flaky.every(operation, Fault::Fail);
        assert_eq!(ErrorKind::Store, kind(call(lead)), "{operation:?}");
    }
}

#[test]
fn stale_takes_precedence_over_too_large() {
    let [one, two] = processes(|table| short_lease(table).max_response_len(16));
    let late = one.begin("k").lead();
    let next = two.request("k").timeout(MAX_WAIT).lease(LONG).begin().lead();
    let refused = late.complete(onceflight::Response::new(1, &[0; 17])).unwrap_err();
    assert_eq!(ErrorKind::Stale, refused.error.kind());
    assert!(refused.lead.is_none());
    next.complete(response(2)).unwrap();
}

#[test]
fn rejected_heartbeat_takes_precedence_over_store_error() {
    let [one, two] =
        processes(|table| table.lease(HEARTBEAT_LEASE).store_timeout(HEARTBEAT_LEASE * 2));
    let late = one.begin("k").lead();
    for operation in [Operation::Checkpoint, Operation::Read] {
        one.flaky.every(operation, Fault::Fail);
    }
    assert!(two.evict("k").unwrap());
    assert_eq!(ErrorKind::Stale, kind(late.set_checkpoint(b"half")));
}
