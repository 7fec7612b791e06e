//! Table-driven tests of the state machine. Each row has an event and its expected result.
//!
//! A leads, B and C follow, and D is a new caller. `each` applies every event to a copy of the same
//! flight, and `sequence` applies the events in order. A's lease expires at `SECOND`, as does an
//! offer made at time 0.

use super::*;
use crate::table::policy::{OnCancel, OnLeaseExpired};
use FlightEvent::{
    Abandon, AbandonWith, Cancel, CancelWith, Close, Complete, Forget, PassOn, Reclaim, Release,
    Time,
};
use ToFollowers::Bypass;

const A: LeadId = LeadId::new(1).unwrap();
const B: LeadId = LeadId::new(2).unwrap();
const C: LeadId = LeadId::new(3).unwrap();
const D: LeadId = LeadId::new(4).unwrap();
const E: LeadId = LeadId::new(5).unwrap();

const SECOND: Timestamp = 1_000_000_000;
/// The expiry of all later leases.
const LATER: Timestamp = 10 * SECOND;

const ACCEPT: FlightEvent = FlightEvent::Accept { until: LATER };
const RENEW: FlightEvent = FlightEvent::Renew { until: LATER };

fn begin(id: LeadId) -> FlightEvent {
    FlightEvent::Begin { id, until: LATER, recovers: false }
}

fn recover(id: LeadId) -> FlightEvent {
    FlightEvent::Begin { id, until: LATER, recovers: true }
}

// Transitions from each stage.

#[test]
fn transitions_during_lease() {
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
        (Reclaim, "A leads"),
    ]);
}

#[test]
fn transitions_after_lease_expiry() {
    led(&[B, C]).at(SECOND).each(&[
        (Time, "offered to B, A is late; B is called"),
        (begin(D), "offered to B, A is late; the caller follows; B is called"),
        (Complete, "over; all get Response"),
        (RENEW, "A leads"),
        (Reclaim, "A leads"),
    ]);
    led(&[]).at(SECOND).each(&[
        (Time, "A leads"),
        (begin(D), "D leads after a loss"),
        (Complete, "over"),
        (Reclaim, "over"),
    ]);
}

#[test]
fn transitions_during_offer_with_expired_leader() {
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
        (Reclaim, "offered to B, A is late"),
    ]);
}

#[test]
fn transitions_during_offer_without_leader() {
    led(&[B, C]).after(Cancel).each(&[
        (begin(D), "offered to B; the caller follows"),
        (ACCEPT, "B leads after a cancel"),
        (PassOn, "offered to C; C is called"),
        (Forget, "over; all get Again"),
        (Close, "over; all get Closed"),
        (Reclaim, "offered to B"),
    ]);
}

#[test]
fn transitions_of_lost_flight() {
    led(&[]).after(Abandon).each(&[
        (begin(D), "D leads after a loss"),
        (Forget, "over"),
        (Close, "over"),
        (Reclaim, "over"),
    ]);
}

// Succession.

#[test]
fn followers_lead_in_arrival_order() {
    let last = led(&[B, C]).sequence(&[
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
fn every_second_abandonment_offers_the_lead_to_the_newest_follower() {
    for abandon in [Abandon, Release { is_abandoned: true }] {
        let second = led(&[B, C, D, E]).after(abandon).after(ACCEPT);
        let third = second.sequence(&[(abandon, "offered to E; E is called")]).after(ACCEPT);
        let fourth = third.sequence(&[(abandon, "offered to C; C is called")]).after(ACCEPT);
        fourth.after(begin(A)).each(&[(abandon, "offered to A; A is called")]);
    }
}

#[test]
fn other_ends_of_a_lead_restart_the_count_of_abandonments() {
    let second = led(&[B, C, D, E]).after(Abandon).after(ACCEPT);
    let expired = second.clone().at(LATER);
    for offered in [
        second.clone().after(Cancel),
        expired.clone().after(Time),
        expired.clone().after(Time).after(Abandon),
        expired.after(begin(A)),
    ] {
        offered.after(ACCEPT).each(&[(Abandon, "offered to D; D is called")]);
    }
    for lost in [second.after(AbandonWith(Bypass)), led(&[]).after(Abandon)] {
        let followed = lost.after(begin(B)).after(begin(C)).after(begin(D));
        followed.each(&[(Abandon, "offered to C; C is called")]);
    }
}

#[test]
fn follower_that_never_starts_the_work_does_not_affect_the_count() {
    let offered = led(&[B, C, D, E]).after(Abandon);
    let released = offered.clone().after(ACCEPT).after(Release { is_abandoned: false });
    for offered in [offered.after(PassOn), released] {
        offered.after(ACCEPT).each(&[(Abandon, "offered to E; E is called")]);
    }
}

#[test]
fn offer_that_the_newest_follower_does_not_accept_goes_to_the_first() {
    let offered = led(&[B, C, D, E]).after(Abandon).after(ACCEPT).after(Abandon);
    offered.at(SECOND).each(&[
        (PassOn, "offered to C; C is called"),
        (Time, "offered to C; E goes to the end; C is called"),
    ]);
}

#[test]
fn under_hold_the_newest_follower_must_recover_too() {
    let first = led(&[]).hold().after(recover(B)).after(recover(C));
    let second = first.clone().after(recover(D)).after(begin(E)).after(Abandon).after(ACCEPT);
    second.each(&[(Abandon, "offered to D; D is called")]);
    let last = first.after(begin(E)).after(Abandon).after(PassOn).after(ACCEPT);
    last.each(&[(Abandon, "lost; all get Unknown")]);
}

#[test]
fn release_records_no_lost_attempt() {
    for is_abandoned in [false, true] {
        let release = Release { is_abandoned };
        let offered = led(&[B]).after(release);
        offered.sequence(&[(ACCEPT, "B leads after a cancel"), (release, "over")]);
    }
}

#[test]
fn after_a_cancel_the_key_is_vacant_unless_an_earlier_leader_was_lost() {
    led(&[]).each(&[(Cancel, "over"), (CancelWith(Bypass), "over")]);
    let second = led(&[]).after(Abandon).after(begin(D));
    second.each(&[(Cancel, "lost"), (CancelWith(Bypass), "lost"), (Complete, "over")]);
}

#[test]
fn expired_leader_can_still_cancel() {
    let offered = led(&[B, C]).at(SECOND).after(Time);
    offered.clone().after(Cancel).each(&[(ACCEPT, "B leads after a cancel")]);
    offered.clone().after(Abandon).each(&[(ACCEPT, "B leads after a loss")]);
    // B's cancellation does not count, because A's attempt may have taken effect.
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
        (Reclaim, "lost"), // its attempts are remembered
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
    led(&[B]).hold().after(recover(C)).sequence(&[
        (Abandon, "offered to C; C is called"),
        (begin(D), "offered to C; the caller gets Unknown"),
        (recover(D), "offered to C; the caller follows"),
        (PassOn, "offered to D; D is called"),
        (PassOn, "lost; all get Unknown"),
    ]);
}

// Offers that are not accepted.

#[test]
fn expired_offer_moves_to_next_follower() {
    led(&[B, C]).after(Cancel).sequence(&[(Time, "offered to B")]).at(SECOND).sequence(&[
        (Time, "offered to C; B goes to the end; C is called"),
        (PassOn, "offered to B; B is called"),
        (PassOn, "over"),
    ]);
}

#[test]
fn only_follower_keeps_offer_until_next_begin() {
    let lapsed = led(&[B]).after(Cancel).at(SECOND).sequence(&[(Time, "offered to B")]);
    assert_eq!(NEVER, lapsed.flight.until(), "its time has come, and doesn't come again");
    lapsed.each(&[
        (ACCEPT, "B leads after a cancel"),
        (begin(D), "D leads after a cancel; B goes to the end"),
    ]);
}

#[test]
fn offer_ends_at_deadline_of_only_follower() {
    let mut case = led(&[B]);
    case.queue.0[0].deadline = SECOND;
    for (event, over) in [(Cancel, "over"), (Abandon, "lost")] {
        let description = format!("{over}; B goes to the end; all get Unknown");
        case.clone().after(event).at(SECOND).each(&[(Time, &description)]);
    }
}

#[test]
fn offer_to_blocking_follower_never_expires() {
    let mut case = led(&[B, C]);
    case.queue.0[0].blocks = true;
    case.after(Cancel).at(LATER).each(&[(Time, "offered to B")]);
}

#[test]
fn lease_renewal_withdraws_offer() {
    let lapsed = led(&[B]).at(SECOND).after(Time).at(2 * SECOND).after(Time);
    lapsed.sequence(&[(RENEW, "A leads; B waits on"), (begin(D), "A leads; the caller follows")]);
}

// Forgotten flights and closed tables.

#[test]
fn forgotten_flight_has_no_successor() {
    let forgotten = led(&[B, C]).after(Forget);
    forgotten.each(&[
        (Complete, "over; all get Response"),
        (Cancel, "over; all get Again"),
        (CancelWith(Bypass), "over; all get Bypass"),
        (Abandon, "over; all get Again"),
        (AbandonWith(Bypass), "over; all get Bypass"),
    ]);
    forgotten
        .at(SECOND)
        .sequence(&[(Time, "A leads, forgotten; all get Again"), (Reclaim, "over")]);
    led(&[]).hold().after(Forget).at(SECOND).each(&[(Reclaim, "over")]);
    let late = led(&[B]).at(SECOND).after(Time).after(Forget);
    late.each(&[(Complete, "over"), (Reclaim, "over")]);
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
    // An earlier leader was lost, but no new caller can arrive.
    let second = led(&[]).after(Abandon).after(begin(D)).after(Close);
    second.each(&[(Cancel, "over"), (CancelWith(Bypass), "over")]);
}

// The test harness.

/// A flight and its context.
#[derive(Clone)]
struct Case {
    flight: Flight,
    queue: Queue,
    now: Timestamp,
    policy: Policy,
    closed: bool,
}

#[derive(Clone)]
struct Queue(Vec<Follower>);

#[derive(Clone, Copy)]
struct Follower {
    id: LeadId,
    recovers: bool,
    blocks: bool,
    deadline: Timestamp,
}

impl FollowerQueue for Queue {
    fn len(&self) -> usize {
        self.0.len()
    }

    fn first(&self, except: Option<LeadId>, may_lead: impl Fn(bool) -> bool) -> Option<LeadId> {
        let mut others = self.0.iter().filter(|it| Some(it.id) != except);
        others.find(|it| may_lead(it.recovers)).map(|it| it.id)
    }

    fn newest(&self, may_lead: impl Fn(bool) -> bool) -> Option<LeadId> {
        self.0.iter().rfind(|follower| may_lead(follower.recovers)).map(|follower| follower.id)
    }

    fn has_paused(&self) -> bool {
        false
    }

    fn blocks(&self, follower: LeadId) -> bool {
        self.0.iter().any(|it| it.id == follower && it.blocks)
    }

    fn deadline(&self, follower: LeadId) -> Timestamp {
        self.0.iter().find(|it| it.id == follower).map_or(0, |it| it.deadline)
    }
}

/// Returns a flight that A has led since time 0, with these followers.
fn led(followers: &[LeadId]) -> Case {
    let follower =
        |id: &LeadId| Follower { id: *id, recovers: false, blocks: false, deadline: NEVER };
    Case {
        flight: Flight::new(A, SECOND),
        queue: Queue(followers.iter().map(follower).collect()),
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

    fn at(mut self, now: Timestamp) -> Self {
        self.now = now;
        self
    }

    /// Returns the case after applying `event`.
    fn after(mut self, event: FlightEvent) -> Self {
        self.apply(event);
        self
    }

    /// Applies an event, updates the queue as the table would, and describes the result.
    fn apply(&mut self, event: FlightEvent) -> String {
        if let (FlightEvent::Accept { .. } | FlightEvent::PassOn, Some(offered)) =
            (event, self.flight.offered)
        {
            self.queue.0.retain(|it| it.id != offered);
        }
        self.closed |= event == FlightEvent::Close;
        let Self { queue, now, policy, closed, .. } = self;
        let cx = FlightContext { queue: &*queue, now: *now, policy: *policy, closed: *closed };
        let (next, effects) = self.flight.next(event, cx);
        self.flight = next;
        let description = description(next, effects, queue.len() > 0);
        if let (FlightEvent::Begin { id, recovers, .. }, ToCaller::Follow) = (event, effects.reply)
        {
            self.queue.0.push(Follower { id, recovers, blocks: false, deadline: NEVER });
        }
        if effects.requeue {
            self.queue.0.sort_by_key(|follower| Some(follower.id) == effects.returned);
        }
        if effects.delivery.is_some() {
            self.queue.0.clear();
        }
        description
    }

    /// Applies the events in order, checking each result.
    fn sequence(mut self, events: &[(FlightEvent, &str)]) -> Self {
        for (event, description) in events {
            assert_eq!(*description, self.apply(*event), "after {event:?}");
        }
        self
    }

    /// Applies each event to a copy of this case, checking its result.
    fn each(&self, events: &[(FlightEvent, &str)]) {
        for event in events {
            self.clone().sequence(&[*event]);
        }
    }
}

fn name(id: LeadId) -> char {
    ['A', 'B', 'C', 'D', 'E'][usize::try_from(id.get()).unwrap() - 1]
}

/// Describes the state of a flight and the effects of its last event.
fn description(flight: Flight, effects: Effects, followed: bool) -> String {
    let mut description = vec![match flight.stage() {
        _ if effects.over => "over".to_owned(),
        FlightStage::Led(id) => format!("{} leads", name(id)),
        FlightStage::Offered { to, expired_leader: None } => format!("offered to {}", name(to)),
        FlightStage::Offered { to, expired_leader: Some(id) } => {
            format!("offered to {}, {} is late", name(to), name(id))
        }
        FlightStage::Lost => "lost".to_owned(),
    }];
    if flight.is_forgotten() && !effects.over {
        description[0] += ", forgotten";
    }
    match effects.reply {
        ToCaller::Done => {}
        ToCaller::Lead(Reason::Cancelled) => description[0] += " after a cancel",
        ToCaller::Lead(Reason::Lost) => description[0] += " after a loss",
        ToCaller::Follow => description.push("the caller follows".to_owned()),
        ToCaller::Unknown => description.push("the caller gets Unknown".to_owned()),
    }
    description.extend(effects.returned.map(|id| {
        let action = if effects.requeue { "goes to the end" } else { "waits on" };
        format!("{} {action}", name(id))
    }));
    description.extend(effects.notify.map(|id| format!("{} is called", name(id))));
    description.extend(effects.delivery.filter(|_| followed).map(|delivery| match delivery {
        ToFollowers::Failed(kind) => format!("all get {kind:?}"),
        _ => format!("all get {delivery:?}"),
    }));
    description.join("; ")
}
