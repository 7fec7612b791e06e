//! The state machine in tables: an event, and what comes of it.
//!
//! A leads, B and C follow, and D begins. `each` passes every event of a table to the same flight; `story` passes one after the
//! other. A flight that is over leaves its key vacant, or with a response. The lease of A ends at `SECOND`, and so does an offer
//! that is made at 0.

use super::*;
use crate::table::policy::{OnCancel, OnLeaseExpired};
use FlightEvent::{
    Abandon, AbandonWith, Cancel, CancelWith, Close, Complete, Forget, MakeRoom, PassOn, Time,
};
use ToFollowers::Bypass;

const A: LeadId = LeadId::new(1).unwrap();
const B: LeadId = LeadId::new(2).unwrap();
const C: LeadId = LeadId::new(3).unwrap();
const D: LeadId = LeadId::new(4).unwrap();

const SECOND: Moment = 1_000_000_000;
/// When all later leases end.
const LATER: Moment = 10 * SECOND;

const ACCEPT: FlightEvent = FlightEvent::Accept { until: LATER };
const RENEW: FlightEvent = FlightEvent::Renew { until: LATER };

fn begin(id: LeadId) -> FlightEvent {
    FlightEvent::Begin { id, until: LATER, recovers: false }
}

fn recover(id: LeadId) -> FlightEvent {
    FlightEvent::Begin { id, until: LATER, recovers: true }
}

// ---- the stages, and what each event does there ----

#[test]
fn while_a_leader_works() {
    led(&[B, C]).each(&[
        (begin(D), "A leads; the caller follows"),
        (Complete, "over; all get Response"),
        (Cancel, "offered to B; B is called"),
        (CancelWith(Bypass), "over; all get Bypass"),
        (Abandon, "offered to B; B is called"),
        (AbandonWith(Bypass), "lost; all get Bypass"),
        (RENEW, "A leads"),
        (Time, "A leads"), // it is too early
        (Forget, "A leads, forgotten"),
        (Close, "A leads; all get Closed"),
        (MakeRoom, "A leads"),
    ]);
}

#[test]
fn once_the_lease_has_ended() {
    led(&[B, C]).at(SECOND).each(&[
        (Time, "offered to B, A is late; B is called"),
        (begin(D), "offered to B, A is late; the caller follows; B is called"),
        (Complete, "over; all get Response"),
        (RENEW, "A leads"),
        (MakeRoom, "A leads"),
    ]);
    led(&[]).at(SECOND).each(&[
        (Time, "A leads"),
        (begin(D), "D leads after a loss"),
        (Complete, "over"),
        (MakeRoom, "over"),
    ]);
}

#[test]
fn while_the_lead_of_a_late_leader_is_on_offer() {
    led(&[B, C]).at(SECOND).after(Time).each(&[
        (begin(D), "offered to B, A is late; the caller follows"),
        (ACCEPT, "B leads after a loss"),
        (PassOn, "offered to C, A is late; C is called"),
        (Complete, "over; all get Response"),
        (Cancel, "offered to B"), // which has been called
        (CancelWith(Bypass), "over; all get Bypass"),
        (Abandon, "offered to B"),
        (AbandonWith(Bypass), "lost; all get Bypass"),
        (RENEW, "A leads; B waits on"),
        (Forget, "A leads, forgotten; all get Again"),
        (Close, "A leads; all get Closed"),
        (MakeRoom, "offered to B, A is late"),
    ]);
}

#[test]
fn while_the_lead_is_on_offer_and_nobody_leads() {
    led(&[B, C]).after(Cancel).each(&[
        (begin(D), "offered to B; the caller follows"),
        (ACCEPT, "B leads after a cancel"),
        (PassOn, "offered to C; C is called"),
        (Forget, "over; all get Again"),
        (Close, "over; all get Closed"),
        (MakeRoom, "offered to B"),
    ]);
}

#[test]
fn once_the_leader_is_lost_and_nobody_follows() {
    led(&[]).after(Abandon).each(&[
        (begin(D), "D leads after a loss"),
        (Forget, "over"),
        (Close, "over"),
        (MakeRoom, "over"),
    ]);
}

// ---- who leads next ----

#[test]
fn followers_lead_in_the_order_in_which_they_came() {
    let last = led(&[B, C]).story(&[
        (Cancel, "offered to B; B is called"),
        (ACCEPT, "B leads after a cancel"),
        (begin(D), "B leads; the caller follows"),
        (Abandon, "offered to C; C is called"),
        (ACCEPT, "C leads after a loss"),
        (Cancel, "offered to D; D is called"),
        (ACCEPT, "D leads after a loss"), // C can't say that nothing happened
    ]);
    assert_eq!(4, last.flight.attempt());
}

#[test]
fn after_a_cancel_the_key_is_vacant_unless_an_earlier_leader_was_lost() {
    led(&[]).each(&[(Cancel, "over"), (CancelWith(Bypass), "over")]);
    let second = led(&[]).after(Abandon).after(begin(D));
    second.each(&[(Cancel, "lost"), (CancelWith(Bypass), "lost"), (Complete, "over")]);
}

#[test]
fn a_late_leader_can_still_say_that_nothing_happened() {
    let offered = led(&[B, C]).at(SECOND).after(Time);
    offered.clone().after(Cancel).each(&[(ACCEPT, "B leads after a cancel")]);
    offered.clone().after(Abandon).each(&[(ACCEPT, "B leads after a loss")]);
    // But B can't, since it doesn't know what A did.
    let again = offered.after(ACCEPT).at(LATER).after(Time).after(Cancel);
    again.each(&[(ACCEPT, "C leads after a loss")]);
}

#[test]
fn on_cancel_fail_all() {
    let first = led(&[B, C]).fail_all();
    first.each(&[(Cancel, "over; all get Cancelled"), (Abandon, "offered to B; B is called")]);
    let second = first.after(Abandon).after(ACCEPT);
    second.each(&[(Cancel, "lost; all get Cancelled")]);
}

#[test]
fn on_lease_expired_hold() {
    led(&[]).hold().after(Abandon).each(&[
        (begin(D), "lost; the caller gets Unknown"),
        (recover(D), "D leads after a loss"),
        (MakeRoom, "lost"), // its attempts are remembered
        (Forget, "over"),
    ]);
    let first = led(&[B, C]).hold();
    first.each(&[(Cancel, "offered to B; B is called"), (Abandon, "lost; all get Unknown")]);
    first.at(SECOND).each(&[
        (Time, "A leads; all get Unknown"),
        (begin(D), "A leads; the caller gets Unknown"),
        (recover(D), "D leads after a loss"),
        (Complete, "over; all get Response"),
    ]);
}

#[test]
fn under_hold_the_first_follower_that_recovers_leads() {
    led(&[B]).hold().after(recover(C)).story(&[
        (Abandon, "offered to C; C is called"),
        (begin(D), "offered to C; the caller gets Unknown"),
        (recover(D), "offered to C; the caller follows"),
        (PassOn, "offered to D; D is called"),
        (PassOn, "lost; all get Unknown"),
    ]);
}

// ---- an offer that nobody accepts ----

#[test]
fn an_offer_passes_on_when_its_time_is_up() {
    led(&[B, C]).after(Cancel).story(&[(Time, "offered to B")]).at(SECOND).story(&[
        (Time, "offered to C; B goes to the end; C is called"),
        (PassOn, "offered to B; B is called"),
        (PassOn, "over"),
    ]);
}

#[test]
fn a_lone_follower_keeps_its_offer_until_somebody_begins() {
    let lapsed = led(&[B]).after(Cancel).at(SECOND).story(&[(Time, "offered to B")]);
    assert_eq!(NEVER, lapsed.flight.until(), "its time has come, and doesn't come again");
    lapsed.each(&[
        (ACCEPT, "B leads after a cancel"),
        (begin(D), "D leads after a cancel; B goes to the end"),
    ]);
}

#[test]
fn an_offer_ends_with_the_time_of_a_lone_follower() {
    let mut case = led(&[B]);
    case.line.0[0].deadline = SECOND;
    for (event, over) in [(Cancel, "over"), (Abandon, "lost")] {
        let told = format!("{over}; B goes to the end; all get Unknown");
        case.clone().after(event).at(SECOND).each(&[(Time, &told)]);
    }
}

#[test]
fn a_thread_that_blocks_has_its_offer_for_ever() {
    let mut case = led(&[B, C]);
    case.line.0[0].blocks = true;
    case.after(Cancel).at(LATER).each(&[(Time, "offered to B")]);
}

#[test]
fn a_leader_that_renews_is_followed_as_before() {
    let lapsed = led(&[B]).at(SECOND).after(Time).at(2 * SECOND).after(Time);
    lapsed.story(&[(RENEW, "A leads; B waits on"), (begin(D), "A leads; the caller follows")]);
}

// ---- forgotten, and closed ----

#[test]
fn nobody_succeeds_the_leader_of_a_forgotten_flight() {
    let forgotten = led(&[B, C]).after(Forget);
    forgotten.each(&[
        (Complete, "over; all get Response"),
        (Cancel, "over; all get Again"),
        (CancelWith(Bypass), "over; all get Bypass"),
        (Abandon, "over; all get Again"),
        (AbandonWith(Bypass), "over; all get Bypass"),
    ]);
    forgotten.at(SECOND).story(&[(Time, "A leads, forgotten; all get Again"), (MakeRoom, "over")]);
    led(&[]).hold().after(Forget).at(SECOND).each(&[(MakeRoom, "over")]);
    let late = led(&[B]).at(SECOND).after(Time).after(Forget);
    late.each(&[(Complete, "over"), (MakeRoom, "over")]);
}

#[test]
fn a_closed_table_keeps_no_flight_without_a_leader() {
    let closed = led(&[B]).after(Close);
    closed.each(&[
        (Complete, "over"),
        (Cancel, "over"),
        (Abandon, "over"),
        (AbandonWith(Bypass), "over"),
    ]);
    // An earlier leader was lost, but nobody will begin.
    let second = led(&[]).after(Abandon).after(begin(D)).after(Close);
    second.each(&[(Cancel, "over"), (CancelWith(Bypass), "over")]);
}

// ---- how the tables are read ----

/// A flight, and all that decides about it.
#[derive(Clone)]
struct Case {
    flight: Flight,
    line: Line,
    now: Moment,
    policy: Policy,
    closed: bool,
}

#[derive(Clone)]
struct Line(Vec<Follower>);

#[derive(Clone, Copy)]
struct Follower {
    id: LeadId,
    recovers: bool,
    blocks: bool,
    deadline: Moment,
}

impl FollowerQueue for Line {
    fn len(&self) -> usize {
        self.0.len()
    }

    fn first(&self, except: Option<LeadId>, may: impl Fn(bool) -> bool) -> Option<LeadId> {
        let mut others = self.0.iter().filter(|it| Some(it.id) != except);
        others.find(|it| may(it.recovers)).map(|it| it.id)
    }

    fn has_paused(&self) -> bool {
        false
    }

    fn blocks(&self, follower: LeadId) -> bool {
        self.0.iter().any(|it| it.id == follower && it.blocks)
    }

    fn deadline(&self, follower: LeadId) -> Moment {
        self.0.iter().find(|it| it.id == follower).map_or(0, |it| it.deadline)
    }
}

/// A has led since 0, and these follow.
fn led(followers: &[LeadId]) -> Case {
    let follower =
        |id: &LeadId| Follower { id: *id, recovers: false, blocks: false, deadline: NEVER };
    Case {
        flight: Flight::begun(A, SECOND),
        line: Line(followers.iter().map(follower).collect()),
        now: 0,
        policy: Policy {
            on_cancel: OnCancel::Promote,
            on_lease_expired: OnLeaseExpired::TakeOver,
            offer: SECOND,
        },
        closed: false,
    }
}

impl Case {
    fn hold(mut self) -> Self {
        self.policy.on_lease_expired = OnLeaseExpired::Hold;
        self
    }

    fn fail_all(mut self) -> Self {
        self.policy.on_cancel = OnCancel::FailAll;
        self
    }

    fn at(mut self, now: Moment) -> Self {
        self.now = now;
        self
    }

    /// After an event.
    fn after(mut self, event: FlightEvent) -> Self {
        self.pass(event);
        self
    }

    /// Passes an event, does to the queue what `begin.rs` and `table.rs` do, and says what has come of it.
    fn pass(&mut self, event: FlightEvent) -> String {
        if let (FlightEvent::Accept { .. } | FlightEvent::PassOn, Some(offered)) =
            (event, self.flight.offered)
        {
            self.line.0.retain(|it| it.id != offered);
        }
        self.closed |= event == FlightEvent::Close;
        let Self { line, now, policy, closed, .. } = self;
        let around = Around { queue: &*line, now: *now, policy: *policy, closed: *closed };
        let (next, effects) = self.flight.next(event, around);
        self.flight = next;
        let told = told(next, effects, line.len() > 0);
        if let (FlightEvent::Begin { id, recovers, .. }, ToCaller::Follow) = (event, effects.reply)
        {
            self.line.0.push(Follower { id, recovers, blocks: false, deadline: NEVER });
        }
        if effects.to_the_end {
            self.line.0.rotate_left(1);
        }
        if effects.answer.is_some() {
            self.line.0.clear();
        }
        told
    }

    /// What comes of each event, one after the other.
    fn story(mut self, events: &[(FlightEvent, &str)]) -> Self {
        for (event, told) in events {
            assert_eq!(*told, self.pass(*event), "after {event:?}");
        }
        self
    }

    /// What comes of each event, were it the next.
    fn each(&self, events: &[(FlightEvent, &str)]) {
        for event in events {
            self.clone().story(&[*event]);
        }
    }
}

fn name(id: LeadId) -> char {
    ['A', 'B', 'C', 'D'][usize::try_from(id.get()).unwrap() - 1]
}

/// The state of a flight and the effects of the last event, in words.
fn told(flight: Flight, effects: Effects, followed: bool) -> String {
    let mut told = vec![match flight.stage() {
        _ if effects.over => "over".to_owned(),
        FlightStage::Led(id) => format!("{} leads", name(id)),
        FlightStage::Offered { to, late: None } => format!("offered to {}", name(to)),
        FlightStage::Offered { to, late: Some(id) } => {
            format!("offered to {}, {} is late", name(to), name(id))
        }
        FlightStage::Lost => "lost".to_owned(),
    }];
    if flight.is_forgotten() && !effects.over {
        told[0] += ", forgotten";
    }
    match effects.reply {
        ToCaller::Done => {}
        ToCaller::Lead(Reason::Cancelled) => told[0] += " after a cancel",
        ToCaller::Lead(Reason::Lost) => told[0] += " after a loss",
        ToCaller::Follow => told.push("the caller follows".to_owned()),
        ToCaller::Unknown => told.push("the caller gets Unknown".to_owned()),
    }
    told.extend(effects.returned.map(|id| {
        let place = if effects.to_the_end { "goes to the end" } else { "waits on" };
        format!("{} {place}", name(id))
    }));
    told.extend(effects.call.map(|id| format!("{} is called", name(id))));
    told.extend(effects.answer.filter(|_| followed).map(|answer| match answer {
        ToFollowers::Failed(kind) => format!("all get {kind:?}"),
        _ => format!("all get {answer:?}"),
    }));
    told.join("; ")
}
