//! Every way to end a lead, from every state that a leader can reach through the public API.
//!
//! The tables use `at_most_once`, which makes a cancelled key (the next caller leads)
//! distinguishable from an abandoned one (the next caller gets `Unknown`).

use std::thread;
use std::time::Duration;

use onceflight::idempotency::{Begin, Lead};
use onceflight::store::Response;
use onceflight::{Error, ErrorKind};

use crate::support::*;
use ErrorKind::{NotKept, Stale, Unknown};
use Gets::{Bypass, Fails, Leads, Status};

/// The statuses of the responses, by origin.
const STAGED: i32 = 1;
const FINAL: i32 = 2;
const FROM_FOLLOWER: i32 = 3;
const FROM_SUCCESSOR: i32 = 4;

const MAX_RESPONSE_LEN: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Working,
    /// The leader has taken over from an abandoned attempt.
    Recovering,
    /// The first response was rejected as too large.
    Oversized,
    /// The first `complete` didn't reach the store.
    WriteFailed,
    /// The first `complete` reached the store, but the acknowledgement was lost.
    AckLost,
    /// The lease has expired, and no other caller has taken over.
    Expired,
    /// Another process has evicted the key and completed it.
    Superseded,
}

#[derive(Clone, Copy, Debug)]
enum Ending {
    Complete,
    Cancel,
    CancelWith,
    Abandon,
    AbandonWith,
    Decline,
    Drop,
}

/// The outcome of a `begin`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Gets {
    Leads,
    Status(i32),
    Bypass,
    Fails(ErrorKind),
}

/// An ending, the leader's error, the outcome for a local follower, and the outcome for a later
/// caller in another process.
type Row = (Ending, Option<ErrorKind>, Gets, Gets);

fn outcome(begun: Result<Begin<'_>, Error>) -> Gets {
    match begun {
        Ok(Begin::Lead(lead)) => {
            lead.complete(response(FROM_FOLLOWER)).unwrap();
            Leads
        }
        Ok(Begin::Shared(response) | Begin::Replayed(response)) => Status(response.status()),
        Ok(Begin::Bypass) => Bypass,
        Err(error) => Fails(error.kind()),
    }
}

fn enter<'t>(state: State, lead: Lead<'t>, here: &Process, elsewhere: &Process) -> Lead<'t> {
    let fail_once = |lead: Lead<'t>, fault| {
        here.flaky.every(Operation::Complete, fault);
        let rejected = lead.complete(response(STAGED)).unwrap_err();
        here.flaky.clear_faults();
        rejected.lead.unwrap()
    };
    match state {
        State::Working | State::Recovering => lead,
        State::Oversized => {
            let oversized = Response::new(STAGED, &[0; MAX_RESPONSE_LEN + 1]);
            lead.complete(oversized).unwrap_err().lead.unwrap()
        }
        State::WriteFailed => fail_once(lead, Fault::Fail),
        State::AckLost => fail_once(lead, Fault::LoseReply),
        State::Expired => {
            lead.renew(SHORT).unwrap();
            lead
        }
        State::Superseded => {
            assert!(elsewhere.evict("k").unwrap());
            elsewhere.begin("k").lead().complete(response(FROM_SUCCESSOR)).unwrap();
            lead
        }
    }
}

fn end(lead: Lead<'_>, ending: Ending) -> Result<(), Error> {
    match ending {
        Ending::Complete => lead.complete(response(FINAL)).map_err(Error::from),
        Ending::Cancel => lead.cancel(),
        Ending::CancelWith => lead.cancel_with(response(FINAL)),
        Ending::Abandon => lead.abandon(),
        Ending::AbandonWith => lead.abandon_with(response(FINAL)),
        Ending::Decline => lead.decline(),
        Ending::Drop => {
            drop(lead);
            Ok(())
        }
    }
}

fn observe(state: State, ending: Ending) -> (Option<ErrorKind>, Gets, Gets) {
    let [here, elsewhere] = processes(|table| {
        let table = table.at_most_once().lease(LONG).heartbeat(false);
        table.max_response_len(MAX_RESPONSE_LEN).store_timeout(Duration::from_millis(500))
    });
    if state == State::Recovering {
        elsewhere.begin("k").lead().abandon().unwrap();
    }
    let lead = here.request("k").recover().begin().lead();
    thread::scope(|scope| {
        let follower = follow(scope, &here, "k");
        let lead = enter(state, lead, &here, &elsewhere);
        if state == State::Expired {
            wait_until("the follower to notice the expiry", || follower.is_finished());
        }
        let error = end(lead, ending).err().map(|error| error.kind());
        let follower = outcome(follower.join().unwrap());
        (error, follower, outcome(elsewhere.begin_waiting("k")))
    })
}

#[track_caller]
fn check(state: State, rows: [Row; 7]) {
    let observed = thread::scope(|scope| {
        let threads = rows.map(|(ending, ..)| scope.spawn(move || observe(state, ending)));
        threads.map(|thread| thread.join().unwrap())
    });
    let expected = rows.map(|(_, error, follower, later)| (error, follower, later));
    assert_eq!(expected, observed, "{state:?}");
}

#[test]
fn working_lead_ends_as_its_leader_says() {
    check(
        State::Working,
        [
            (Ending::Complete, None, Status(FINAL), Status(FINAL)),
            (Ending::Cancel, None, Leads, Status(FROM_FOLLOWER)),
            (Ending::CancelWith, None, Status(FINAL), Leads),
            (Ending::Abandon, None, Fails(Unknown), Fails(Unknown)),
            (Ending::AbandonWith, None, Status(FINAL), Fails(Unknown)),
            (Ending::Decline, None, Bypass, Leads),
            (Ending::Drop, None, Fails(Unknown), Fails(Unknown)),
        ],
    );
}

#[test]
fn cancelled_recovery_leaves_the_outcome_unknown() {
    check(
        State::Recovering,
        [
            (Ending::Complete, None, Status(FINAL), Status(FINAL)),
            (Ending::Cancel, None, Fails(Unknown), Fails(Unknown)),
            (Ending::CancelWith, None, Status(FINAL), Fails(Unknown)),
            (Ending::Abandon, None, Fails(Unknown), Fails(Unknown)),
            (Ending::AbandonWith, None, Status(FINAL), Fails(Unknown)),
            (Ending::Decline, None, Bypass, Fails(Unknown)),
            (Ending::Drop, None, Fails(Unknown), Fails(Unknown)),
        ],
    );
}

#[test]
fn oversized_response_is_recorded_as_executed_unless_cancelled() {
    check(
        State::Oversized,
        [
            (Ending::Complete, None, Status(FINAL), Status(FINAL)),
            (Ending::Cancel, None, Leads, Status(FROM_FOLLOWER)),
            (Ending::CancelWith, None, Status(FINAL), Leads),
            (Ending::Abandon, None, Fails(NotKept), Fails(NotKept)),
            (Ending::AbandonWith, None, Status(FINAL), Fails(NotKept)),
            (Ending::Decline, None, Fails(NotKept), Fails(NotKept)),
            (Ending::Drop, None, Fails(NotKept), Fails(NotKept)),
        ],
    );
}

#[test]
fn staged_response_is_written_unless_replaced_or_cancelled() {
    check(
        State::WriteFailed,
        [
            (Ending::Complete, None, Status(FINAL), Status(FINAL)),
            (Ending::Cancel, None, Leads, Status(FROM_FOLLOWER)),
            (Ending::CancelWith, None, Status(FINAL), Leads),
            (Ending::Abandon, None, Status(STAGED), Status(STAGED)),
            (Ending::AbandonWith, None, Status(FINAL), Status(STAGED)),
            (Ending::Decline, None, Status(STAGED), Status(STAGED)),
            (Ending::Drop, None, Status(STAGED), Status(STAGED)),
        ],
    );
}

#[test]
fn unacknowledged_response_stays_in_the_store() {
    check(
        State::AckLost,
        [
            (Ending::Complete, None, Status(STAGED), Status(STAGED)),
            (Ending::Cancel, Some(Stale), Status(STAGED), Status(STAGED)),
            (Ending::CancelWith, Some(Stale), Status(STAGED), Status(STAGED)),
            (Ending::Abandon, None, Status(STAGED), Status(STAGED)),
            (Ending::AbandonWith, None, Status(FINAL), Status(STAGED)),
            (Ending::Decline, None, Status(STAGED), Status(STAGED)),
            (Ending::Drop, None, Status(STAGED), Status(STAGED)),
        ],
    );
}

#[test]
fn expired_lead_still_settles_until_it_is_superseded() {
    check(
        State::Expired,
        [
            (Ending::Complete, None, Fails(Unknown), Status(FINAL)),
            (Ending::Cancel, None, Fails(Unknown), Leads),
            (Ending::CancelWith, None, Fails(Unknown), Leads),
            (Ending::Abandon, None, Fails(Unknown), Fails(Unknown)),
            (Ending::AbandonWith, None, Fails(Unknown), Fails(Unknown)),
            (Ending::Decline, None, Fails(Unknown), Leads),
            (Ending::Drop, None, Fails(Unknown), Fails(Unknown)),
        ],
    );
}

#[test]
fn superseded_lead_changes_nothing() {
    let successor = Status(FROM_SUCCESSOR);
    check(
        State::Superseded,
        [
            (Ending::Complete, Some(Stale), successor, successor),
            (Ending::Cancel, Some(Stale), successor, successor),
            (Ending::CancelWith, Some(Stale), successor, successor),
            (Ending::Abandon, Some(Stale), successor, successor),
            (Ending::AbandonWith, Some(Stale), successor, successor),
            (Ending::Decline, Some(Stale), successor, successor),
            (Ending::Drop, None, successor, successor),
        ],
    );
}

/// Calls `complete` in one process, and lets the lease expire while the store call is in flight.
/// `meanwhile` runs in another process after the expiry.
fn complete_across_expiry(meanwhile: impl FnOnce(&Process)) -> (Option<ErrorKind>, Gets) {
    let [here, elsewhere] = processes(|table| table.heartbeat(false).store_timeout(MAX_WAIT));
    let lead = here.request("k").lease(SHORT).begin().lead();
    let gate = here.flaky.hold_next(Operation::Complete);
    let error = thread::scope(|scope| {
        let leader = scope.spawn(|| end(lead, Ending::Complete));
        gate.wait_arrived(1);
        wait_until("the expiry", || elsewhere.record("k").lease_left == Some(Duration::ZERO));
        meanwhile(&elsewhere);
        gate.open();
        leader.join().unwrap().err().map(|error| error.kind())
    });
    (error, outcome(here.begin_waiting("k")))
}

#[test]
fn lease_expiry_during_complete_matters_only_after_a_takeover() {
    assert_eq!((None, Status(FINAL)), complete_across_expiry(|_| {}));
    let take_over = |elsewhere: &Process| {
        elsewhere.begin("k").lead().complete(response(FROM_SUCCESSOR)).unwrap();
    };
    assert_eq!((Some(Stale), Status(FROM_SUCCESSOR)), complete_across_expiry(take_over));
}
