//! A lost leader's work may have taken effect. Every later leader must learn that, even if the
//! leaders in between report that their own attempts had no effect.

use std::sync::Arc;

use onceflight::idempotency::Lead;
use onceflight::{Error, ErrorKind, IdempotencyTable, OnLeaseExpired, store};

use crate::faulty_store::{FaultyStore, Lost};
use crate::harness::{BeginExt, Fixture, on_every_store, response};
use crate::worker::CrashPlan;

on_every_store!(lost_attempt_is_remembered, lost_attempt_is_remembered_despite_lost_replies);
on_every_store!(memory: lost_attempt_is_remembered);

type Settle = fn(Lead<'_>) -> Result<(), Error>;

const SETTLES_WITHOUT_EFFECT: [(&str, Settle); 3] = [
    ("cancel", |lead| lead.cancel()),
    ("decline", |lead| lead.decline()),
    ("cancel with a response", |lead| lead.cancel_with(response("not now"))),
];

fn lost_attempt_is_remembered(fixture: &Fixture) {
    for policy in [OnLeaseExpired::TakeOver, OnLeaseExpired::Hold] {
        let table = fixture.table(|table| table.on_lease_expired(policy));
        for (name, settle) in SETTLES_WITHOUT_EFFECT {
            let key = format!("{name} {policy:?}");
            let begin = || table.request(&key).recover().begin().lead();
            begin().abandon().expect("the store");
            settle(begin()).expect("the store");
            settle(begin()).expect("the store");
            assert_eq!(begin().attempt(), 4, "{key}");
        }
    }
    // Without a lost leader, the attempt number starts again at 1.
    let table = fixture.table(|table| table);
    for (name, settle) in SETTLES_WITHOUT_EFFECT {
        settle(table.begin(name).lead()).expect("the store");
        assert_eq!(table.begin(name).lead().attempt(), 1, "{name}");
    }
}

/// The reply that grants a successor's lead is lost. The successor either retries its claim and
/// then settles without an effect, or never learns of the lead.
fn lost_attempt_is_remembered_despite_lost_replies(fixture: &Fixture) {
    let open = |loses| {
        let store = store::open(&fixture.url).expect("a store");
        let store = FaultyStore::new(store, &Arc::new(CrashPlan::none()), loses);
        IdempotencyTable::builder().scope(&fixture.scope).over(Arc::new(store)).expect("a table")
    };
    let (retries, fails) = (open(|_| Lost::Reply), open(|_| Lost::Claim));
    let table = fixture.table(|table| table);
    for (name, settle) in SETTLES_WITHOUT_EFFECT {
        table.begin(name).lead().abandon().expect("the store");
        settle(retries.begin(name).lead()).expect("the store");
        assert_eq!(fails.begin(name).unwrap_err().kind(), ErrorKind::Store);
        // This waits until the lost claim is withdrawn, which does not count as an attempt.
        assert_eq!(table.begin(name).lead().attempt(), 3, "{name}");
    }
}
