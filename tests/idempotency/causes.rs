//! What a leader is told when it can't settle. That another one has taken over comes before whatever else went wrong: after any
//! other error the leader may go on.

use onceflight::idempotency::Lead;
use onceflight::{Error, ErrorKind};

use crate::support::*;

type Call = for<'t> fn(Lead<'t>) -> Result<(), Error>;

/// All that a leader can tell the store, by the verb that it takes.
const CALLS: [(Verb, Call); 6] = [
    (Verb::Complete, |lead| lead.complete(response(1)).map_err(Error::from)),
    (Verb::Release, |lead| lead.cancel()),
    (Verb::Release, |lead| lead.abandon()),
    (Verb::Release, |lead| lead.decline()),
    (Verb::Renew, |lead| lead.renew(LONG)),
    (Verb::Checkpoint, |lead| lead.set_checkpoint(b"half")),
];

/// Catches a leader that was replaced and is told that the store failed: it would try again, or believe that it still leads.
#[test]
fn a_replaced_leader_hears_of_it_though_the_store_takes_nothing() {
    for (verb, call) in CALLS {
        let [one, two] = processes(usual);
        let late = one.request("k").lease(SHORT).begin().lead();
        one.wire.every(Verb::Renew, Fault::Fail);
        let next = two.request("k").timeout(MAX_WAIT).lease(LONG).begin().lead();
        one.wire.every(verb, Fault::Fail);
        assert_eq!(ErrorKind::Stale, kind(call(late)), "{verb:?}");
        next.complete(response(2)).unwrap();
    }
}

/// Catches a leader that is told that it was replaced, when only the store failed.
#[test]
fn a_leader_that_nobody_replaced_is_told_of_the_store() {
    for (verb, call) in CALLS {
        let [one] = processes(|table| table.store_timeout(SHORT));
        let lead = one.begin("k").lead();
        one.wire.every(verb, Fault::Fail);
        assert_eq!(ErrorKind::Store, kind(call(lead)), "{verb:?}");
    }
}

/// Catches a leader that was replaced and is asked for a shorter response.
#[test]
fn a_replaced_leader_hears_of_it_though_its_response_is_too_large() {
    let [one, two] = processes(|table| fleeting(table).max_response_len(16));
    let late = one.begin("k").lead();
    let next = two.request("k").timeout(MAX_WAIT).lease(LONG).begin().lead();
    let refused = late.complete(onceflight::Response::new(1, &[0; 17])).unwrap_err();
    assert_eq!(ErrorKind::Stale, refused.error.kind());
    assert!(refused.lead.is_none());
    next.complete(response(2)).unwrap();
}

/// Catches a leader whose process knows from a heartbeat that its record is gone, and that is told of the store all the same.
#[test]
fn what_a_heartbeat_found_out_counts_more_than_the_stores_failure() {
    let [one, two] = processes(|table| table.lease(BEAT).store_timeout(BEAT * 2));
    let late = one.begin("k").lead();
    for verb in [Verb::Checkpoint, Verb::Read] {
        one.wire.every(verb, Fault::Fail);
    }
    assert!(two.evict("k").unwrap());
    assert_eq!(ErrorKind::Stale, kind(late.set_checkpoint(b"half")));
}
