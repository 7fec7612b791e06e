//! A superseded leader that returns cannot change the record.

use std::thread;
use std::time::Duration;

use onceflight::idempotency::Lead;
use onceflight::store::RecordState;
use onceflight::{Error, ErrorKind, IdempotencyTable};
use serde::{Deserialize, Serialize};

use crate::harness::{BeginExt, Fixture, MAX_WAIT, eventually, on_every_store, response};
use crate::worker::{self, Worker};

on_every_store!(superseded_leaders_change_nothing, resumed_leader_is_superseded);

const SHORT: Duration = Duration::from_millis(200);
/// A lease that is long enough for heartbeats to renew it on a busy machine.
const RENEWED_LEASE: Duration = Duration::from_secs(3);
const LONG: Duration = Duration::from_secs(3600);

type Operation = fn(Lead<'_>) -> Result<(), Error>;

/// Each operation needs its own lead, because a lead that knows it is superseded no longer calls
/// the store.
const OPERATIONS: [(&str, Operation); 6] = [
    ("complete", |lead| lead.complete(response("stale")).map_err(Error::from)),
    ("renew", |lead| lead.renew(LONG)),
    ("checkpoint", |lead| lead.set_checkpoint(b"stale")),
    ("cancel", |lead| lead.cancel()),
    ("abandon", |lead| lead.abandon()),
    ("decline", |lead| lead.decline()),
];

/// Two superseded leaders settle a key concurrently with its current leader.
fn superseded_leaders_change_nothing(fixture: &Fixture) {
    let stale = [(); 2].map(|()| fixture.table(|table| table.lease(SHORT).heartbeat(false)));
    let leader = fixture.table(|table| table.lease(LONG));
    for (name, operation) in OPERATIONS {
        let leads = stale.each_ref().map(|table| table.begin(name).lead());
        let lead = leader.begin(name).lead();
        assert_eq!(lead.attempt(), 3, "{name}");
        assert!(leads[0].fence() < leads[1].fence() && leads[1].fence() < lead.fence());
        thread::scope(|scope| {
            for lead in leads {
                scope.spawn(move || {
                    assert_eq!(operation(lead).unwrap_err().kind(), ErrorKind::Stale);
                });
            }
            scope.spawn(|| lead.complete(response("kept")).expect("the current leader completes"));
        });
        assert_eq!(stale[0].begin(name).response().data(), b"kept", "{name}");
        assert_is_completed(&leader, name, "kept");
    }
}

fn assert_is_completed(table: &IdempotencyTable, key: &str, value: &str) {
    let record = table.look_up(key).expect("the store").expect("a record");
    assert_eq!(record.state, RecordState::Completed);
    assert_eq!(record.response, Some(response(value)));
}

/// The reports of the frozen process about its lead and its local follower.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Report {
    Leads { fence: u64 },
    Rejected { why: String },
    Followed { data: Vec<u8> },
}

/// A process is paused for longer than its lease, including its heartbeats, and then resumes.
fn resumed_leader_is_superseded(fixture: &Fixture) {
    if worker::task::<()>().is_some() {
        return lead_and_wait(fixture);
    }
    let mut worker = Worker::start(fixture, ());
    let Report::Leads { fence } = worker.receive() else { panic!("it leads first") };
    let table = fixture.table(|table| table);
    let lead = eventually("a lead", || {
        worker.freeze();
        match table.begin_timeout("k", MAX_WAIT) {
            // A worker that was frozen during a renewal holds SQLite's write lock, so try again.
            Err(error) if error.kind() == ErrorKind::Store => {
                worker.thaw();
                None
            }
            begun => Some(begun.lead()),
        }
    });
    assert_eq!(lead.attempt(), 2);
    assert!(lead.fence() > fence);
    lead.complete(response("successor")).unwrap();
    worker.thaw();
    worker.send("go on");
    assert_eq!(worker.receive::<Report>(), Report::Rejected { why: ErrorKind::Stale.to_string() });
    assert_eq!(worker.receive::<Report>(), Report::Followed { data: b"successor".to_vec() });
    worker.expect_success();
    assert_is_completed(&table, "k", "successor");
}

fn lead_and_wait(fixture: &Fixture) {
    let table = fixture.table(|table| table.lease(RENEWED_LEASE));
    let lead = table.begin("k").lead();
    thread::scope(|scope| {
        let follower = scope.spawn(|| table.begin("k").response().data().to_vec());
        eventually("a follower", || (table.stats().waiting > 0).then_some(()));
        worker::send_report(Report::Leads { fence: lead.fence() });
        worker::wait_for_message();
        let refused = lead.complete(response("late")).unwrap_err();
        worker::send_report(Report::Rejected { why: refused.error.kind().to_string() });
        worker::send_report(Report::Followed { data: follower.join().unwrap() });
    });
}
