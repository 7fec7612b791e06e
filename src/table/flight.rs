//! The state machine of a flight: which state follows an event, and what has to be done then.
//!
//! A *flight* is the work for one key, from the first leader until its followers have an outcome. This file has no lock, no
//! clock and no user code. Callers lock the shard of the key (`begin.rs`, `settle.rs`) and call `pass` in `table.rs` with an
//! event. That asks [`Flight::next`], stores the state that this returns, and carries out the effects.
//!
//! | stage | means | ends when |
//! |-|-|-|
//! | `Led` | a leader is working | it settles; or its lease has ended, and somebody takes over |
//! | `Offered` | a follower may lead; a leader whose lease has ended may still settle | the follower accepts, or the offer passes on |
//! | `Lost` | the leader was lost, and nobody follows | the next begin leads; by the policy `Hold`, only one that recovers |
//!
//! The result of a flight has an [`Age`]. Without a [`Staleness`] it is never stale. A flight beside a stale result is its *renewal*.
//!
//! | age | means | a caller that begins | ends when |
//! |-|-|-|-|
//! | `Fresh` | its ttl lasts for more than `renew_before` | gets the result | that time has come |
//! | `Stale` | a new result is due | leads; if it would follow, it gets the old result at once | a renewal has a result to keep; or `stale_for` after the ttl |
//! | `Gone` | it has expired, or it is stale and the caller takes only fresh results | leads or follows | |

use std::num::NonZero;

use super::policy::{Policy, Reason};
use crate::error::{Error, ErrorKind};
use crate::platform::clock::{Moment, NEVER, Span};

/// Names a lead, and the follower that may become it. No two leads of a table have the same.
pub(crate) type LeadId = NonZero<u64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Flight {
    /// The leader; with an offer, the one whose lease has ended.
    leader: Option<LeadId>,
    /// The follower that the lead is on offer to.
    offered: Option<LeadId>,
    /// When the offer ends; without one, when the lease does.
    until: Moment,
    /// 1 for the first leader.
    attempt: u32,
    /// Why the lead is on offer.
    reason: Reason,
    /// The offer has ended, and nobody else was there to lead: the next begin may.
    lapsed: bool,
    /// An earlier leader was lost. So a cancel of its successor doesn't mean that nothing happened.
    doubtful: bool,
    /// `forget` has hidden the flight from new callers. Its leader may still complete; nobody succeeds it.
    forgotten: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FlightStage {
    Led(LeadId),
    Offered { to: LeadId, late: Option<LeadId> },
    Lost,
}

/// What happens to a flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FlightEvent {
    /// A caller begins. If it may lead, it leads as `id` until `until`.
    Begin { id: LeadId, until: Moment, recovers: bool },
    /// The follower accepts the lead that is on offer to it.
    Accept { until: Moment },
    /// The follower that had the offer has left the queue.
    PassOn,
    /// The follower that had the offer stays in the queue, but cannot lead for now.
    Pause,
    /// The time has come that `Flight::until` says.
    Time,
    /// The leader has a response.
    Complete,
    /// The leader says that nothing happened.
    Cancel,
    /// Nothing happened, and the followers get this answer instead of a turn of their own.
    CancelWith(ToFollowers),
    /// The leader was lost.
    Abandon,
    /// The leader was lost, and the followers get this answer.
    AbandonWith(ToFollowers),
    /// The work ended with an error, and the followers get this answer. The key becomes vacant
    /// unless the policy forbids repeating the work.
    Fail(ToFollowers),
    /// The lease of the leader ends at `until`.
    Renew { until: Moment },
    /// The flight is to be hidden from new callers.
    Forget,
    /// The table closes.
    Close,
    /// The table needs the place of this flight.
    MakeRoom,
}

/// What all followers get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ToFollowers {
    /// The response of the leader. It isn't in the event: `table.rs` gives it to the followers.
    Response,
    /// The error of the leader's work. Like the response, it is not part of the event.
    Error,
    /// Do your own work.
    Bypass,
    Failed(ErrorKind),
    /// Begin again.
    Again,
}

/// What the caller gets whose event it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ToCaller {
    /// Nothing more than that it happened.
    Done,
    /// It leads, in place of a leader that is gone for this reason.
    Lead(Reason),
    /// It follows.
    Follow,
    /// It may not lead, and nobody else does.
    Unknown,
}

/// What has to be done after an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Effects {
    pub reply: ToCaller,
    /// The flight is over: its key is vacant, or has a response.
    pub over: bool,
    /// The follower that the lead is newly on offer to.
    pub call: Option<LeadId>,
    /// The follower that had the offer and has it no longer.
    pub returned: Option<LeadId>,
    /// It goes to the end of the queue, since it let the offer lapse.
    pub to_the_end: bool,
    /// What all followers get; the queue is empty after it.
    pub answer: Option<ToFollowers>,
}

impl Effects {
    const NONE: Self = Self {
        reply: ToCaller::Done,
        over: false,
        call: None,
        returned: None,
        to_the_end: false,
        answer: None,
    };

    fn reply(reply: ToCaller) -> Self {
        Self { reply, ..Self::NONE }
    }
}

/// The followers of a flight, as this file has to know them.
pub(crate) trait FollowerQueue {
    fn len(&self) -> usize;
    /// Returns the first follower other than `except` that is not paused and `may` lead, which is
    /// decided by whether it recovers.
    fn first(&self, except: Option<LeadId>, may: impl Fn(bool) -> bool) -> Option<LeadId>;
    /// Returns whether a follower is paused, because its batch is busy with other keys.
    fn has_paused(&self) -> bool;
    /// Whether a thread blocks for that follower, so that it can't miss an offer.
    fn blocks(&self, follower: LeadId) -> bool;
    /// When that follower leaves by itself.
    fn deadline(&self, follower: LeadId) -> Moment;
}

/// What `next` looks at beside the flight and the event.
pub(crate) struct Around<'a, Q> {
    pub queue: &'a Q,
    pub now: Moment,
    pub policy: Policy,
    /// The table is closed: nobody will begin.
    pub closed: bool,
}

impl<Q> Clone for Around<'_, Q> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<Q> Copy for Around<'_, Q> {}

impl Flight {
    /// A key is vacant, and its first caller leads.
    #[inline(always)]
    pub fn begun(id: LeadId, until: Moment) -> Self {
        Self {
            leader: Some(id),
            offered: None,
            until,
            attempt: 1,
            reason: Reason::Cancelled,
            lapsed: false,
            doubtful: false,
            forgotten: false,
        }
    }

    #[inline(always)]
    pub fn stage(&self) -> FlightStage {
        match (self.offered, self.leader) {
            (Some(to), late) => FlightStage::Offered { to, late },
            (None, Some(leader)) => FlightStage::Led(leader),
            (None, None) => FlightStage::Lost,
        }
    }

    /// Whether that leader may settle.
    #[inline(always)]
    pub fn is_led_by(&self, id: LeadId) -> bool {
        self.leader == Some(id)
    }

    pub fn is_offered_to(&self, id: LeadId) -> bool {
        self.offered == Some(id)
    }

    pub fn until(&self) -> Moment {
        self.until
    }

    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    pub fn is_forgotten(&self) -> bool {
        self.forgotten
    }

    /// Whether nobody leads or follows, so that its place may be given to another key. By the policy `Hold`, its attempts must be
    /// remembered, unless nobody can see them.
    pub fn is_abandoned(&self, queue: &impl FollowerQueue, now: Moment, policy: Policy) -> bool {
        (self.leader.is_none() || now >= self.until)
            && queue.len() == 0
            && (self.forgotten || policy.takes_over(false))
    }

    /// The state that follows `event`, and what has to be done.
    #[allow(clippy::too_many_lines)] // a table, which is read as a whole
    pub fn next<Q: FollowerQueue>(
        self,
        event: FlightEvent,
        around: Around<'_, Q>,
    ) -> (Self, Effects) {
        let Around { queue, now, policy, closed } = around;
        let ended = now >= self.until;
        match (event, self.stage()) {
            // A caller begins, and finds the key in flight.
            (FlightEvent::Begin { .. }, FlightStage::Led(_)) if !ended => {
                self.stays(ToCaller::Follow)
            }
            (FlightEvent::Begin { recovers, .. }, FlightStage::Led(_) | FlightStage::Lost)
                if !policy.takes_over(recovers) =>
            {
                self.stays(ToCaller::Unknown)
            }
            (FlightEvent::Begin { id, until, .. }, FlightStage::Led(_) | FlightStage::Lost) => {
                match self.offer_next(Reason::Lost, None, around) {
                    Some((flight, effects)) => {
                        (flight, Effects { reply: ToCaller::Follow, ..effects })
                    }
                    None => self.led(id, until, Reason::Lost),
                }
            }
            (FlightEvent::Begin { recovers, .. }, FlightStage::Offered { .. })
                if !policy.may_lead(self.reason, recovers) =>
            {
                self.stays(ToCaller::Unknown)
            }
            (FlightEvent::Begin { id, until, .. }, FlightStage::Offered { to, .. })
                if self.lapsed =>
            {
                let (flight, effects) = self.led(id, until, self.reason);
                (flight, Effects { returned: Some(to), to_the_end: true, ..effects })
            }
            (FlightEvent::Begin { .. }, FlightStage::Offered { .. }) => {
                self.stays(ToCaller::Follow)
            }

            // The follower with the offer.
            (FlightEvent::Accept { until }, FlightStage::Offered { to, .. }) => {
                self.led(to, until, self.reason)
            }
            (FlightEvent::PassOn, FlightStage::Offered { .. }) => {
                self.passed_on(self.reason, around)
            }

            (FlightEvent::Pause, FlightStage::Offered { to, .. }) => {
                let (flight, effects) = self.passed_on(self.reason, around);
                (flight, Effects { returned: Some(to), ..effects })
            }

            // The lease has ended, or the offer.
            (FlightEvent::Time, _) if !ended => self.stays(ToCaller::Done),
            (FlightEvent::Time, FlightStage::Led(_)) if self.forgotten => {
                self.answered(ToFollowers::Again)
            }
            (FlightEvent::Time, FlightStage::Led(_)) if queue.len() > 0 => {
                self.passed_on(Reason::Lost, around)
            }
            (FlightEvent::Time, FlightStage::Offered { to, .. }) => {
                if queue.len() == 1 && queue.deadline(to) > now {
                    return Self { lapsed: true, until: NEVER, ..self }.stays(ToCaller::Done);
                }
                let next = self.offer_next(self.reason, Some(to), around);
                let (flight, effects) = next.unwrap_or_else(|| self.unled(self.reason, around));
                (flight, Effects { returned: Some(to), to_the_end: true, ..effects })
            }

            // The leader settles. (`table.rs` has seen that it still may.)
            (FlightEvent::Complete, _) => self.over(ToFollowers::Response),
            (FlightEvent::Cancel | FlightEvent::Abandon, _) if self.forgotten => {
                self.over(ToFollowers::Again)
            }
            (FlightEvent::Cancel, _) if !policy.promotes() => {
                self.without_effect(ToFollowers::Failed(ErrorKind::Cancelled), closed)
            }
            (FlightEvent::Cancel, FlightStage::Offered { .. }) if !self.doubtful => {
                Self { leader: None, reason: Reason::Cancelled, ..self }.stays(ToCaller::Done)
            }
            (FlightEvent::Cancel | FlightEvent::Abandon, FlightStage::Offered { .. }) => {
                Self { leader: None, ..self }.stays(ToCaller::Done)
            }
            (FlightEvent::Cancel, _) if !self.doubtful => {
                Self { leader: None, ..self }.passed_on(Reason::Cancelled, around)
            }
            (FlightEvent::Cancel | FlightEvent::Abandon, _) => {
                Self { leader: None, ..self }.passed_on(Reason::Lost, around)
            }
            (FlightEvent::CancelWith(answer), _) => self.without_effect(answer, closed),
            (FlightEvent::Fail(answer), _) if policy.takes_over(false) => {
                self.without_effect(answer, closed)
            }
            (FlightEvent::AbandonWith(answer) | FlightEvent::Fail(answer), _) => {
                self.lost(answer, closed)
            }
            (FlightEvent::Renew { until }, _) => {
                let flight = Self { offered: None, until, lapsed: false, ..self };
                (flight, Effects { returned: self.offered, ..Effects::NONE })
            }

            // Somebody else changes the table.
            (FlightEvent::Forget, FlightStage::Led(_)) => {
                Self { forgotten: true, ..self }.stays(ToCaller::Done)
            }
            (FlightEvent::Forget, FlightStage::Offered { late: Some(_), .. }) => {
                Self { forgotten: true, ..self }.withdrawn(now).answered(ToFollowers::Again)
            }
            (FlightEvent::Forget, _) => self.over(ToFollowers::Again),
            (
                FlightEvent::Close,
                FlightStage::Led(_) | FlightStage::Offered { late: Some(_), .. },
            ) => self.withdrawn(now).answered(ToFollowers::Failed(ErrorKind::Closed)),
            (FlightEvent::Close, _) => self.over(ToFollowers::Failed(ErrorKind::Closed)),
            (FlightEvent::MakeRoom, _) if self.is_abandoned(queue, now, policy) => {
                self.over(ToFollowers::Failed(ErrorKind::Overloaded))
            }
            (
                FlightEvent::Accept { .. }
                | FlightEvent::PassOn
                | FlightEvent::Pause
                | FlightEvent::Time
                | FlightEvent::MakeRoom,
                _,
            ) => self.stays(ToCaller::Done),
        }
    }

    fn stays(self, reply: ToCaller) -> (Self, Effects) {
        (self, Effects::reply(reply))
    }

    fn answered(self, answer: ToFollowers) -> (Self, Effects) {
        (self, Effects { answer: Some(answer), ..Effects::NONE })
    }

    fn over(self, answer: ToFollowers) -> (Self, Effects) {
        (self, Effects { over: true, answer: Some(answer), ..Effects::NONE })
    }

    /// A successor leads.
    fn led(self, id: LeadId, until: Moment, reason: Reason) -> (Self, Effects) {
        let flight = Self {
            attempt: self.attempt.saturating_add(1),
            doubtful: self.doubtful || reason == Reason::Lost,
            ..Self::begun(id, until)
        };
        (flight, Effects::reply(ToCaller::Lead(reason)))
    }

    /// The lead is on offer to the first follower that may have it, other than `except`.
    fn offer_next<Q: FollowerQueue>(
        self,
        reason: Reason,
        except: Option<LeadId>,
        around: Around<'_, Q>,
    ) -> Option<(Self, Effects)> {
        let Around { queue, now, policy, .. } = around;
        let to = queue.first(except, |recovers| policy.may_lead(reason, recovers))?;
        let until = if queue.blocks(to) { NEVER } else { now.saturating_add(policy.offer) };
        let flight = Self { offered: Some(to), until, reason, lapsed: false, ..self };
        Some((flight, Effects { call: Some(to), ..Effects::NONE }))
    }

    fn passed_on<Q: FollowerQueue>(self, reason: Reason, around: Around<'_, Q>) -> (Self, Effects) {
        self.offer_next(reason, None, around).unwrap_or_else(|| self.unled(reason, around))
    }

    /// Dismisses the followers, because none of them can lead now. A leader whose lease has ended
    /// may still settle.
    fn unled<Q: FollowerQueue>(self, reason: Reason, around: Around<'_, Q>) -> (Self, Effects) {
        // A paused follower learns whether it may lead when it begins again.
        let answer = if around.queue.has_paused() {
            ToFollowers::Again
        } else {
            ToFollowers::Failed(ErrorKind::Unknown)
        };
        if self.leader.is_none() && (reason == Reason::Cancelled || around.closed) {
            self.over(answer)
        } else {
            self.withdrawn(around.now).answered(answer)
        }
    }

    /// There is no offer any more, and the lease has ended if there was one.
    fn withdrawn(self, now: Moment) -> Self {
        let until = if self.offered.is_some() { now } else { self.until };
        Self { offered: None, until, lapsed: false, ..self }
    }

    /// Nothing happened in this attempt: the key is vacant, unless an earlier attempt may have taken effect.
    fn without_effect(self, answer: ToFollowers, closed: bool) -> (Self, Effects) {
        if self.doubtful { self.lost(answer, closed) } else { self.over(answer) }
    }

    /// The followers have their answer, and the next begin takes over.
    fn lost(self, answer: ToFollowers, closed: bool) -> (Self, Effects) {
        if self.forgotten || closed {
            return self.over(answer);
        }
        Self { leader: None, offered: None, lapsed: false, ..self }.answered(answer)
    }
}

/// When a result is stale, around the end of its ttl.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Staleness {
    pub stale_for: Span,
    pub renew_before: Span,
}

impl Staleness {
    pub fn is_set(self) -> bool {
        self != Self::default()
    }

    /// How long a result with that ttl is fresh, and how long it lasts. A ttl of zero keeps nothing, as after an error.
    pub fn lifetime(self, ttl: Span) -> (Span, Span) {
        if ttl == 0 {
            return (0, 0);
        }
        (ttl.saturating_sub(self.renew_before), ttl.saturating_add(self.stale_for))
    }

    pub fn check(self, at_most_once: bool) -> Result<(), Error> {
        if !(at_most_once && self.is_set()) {
            return Ok(());
        }
        let why = "stale_for and renew_before repeat the work, also after a failure, and at_most_once forbids that; use another table for results that are renewed";
        Err(Error::new(ErrorKind::Invalid, why))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Age {
    Fresh,
    Stale,
    Gone,
}

impl Age {
    pub fn at(now: Moment, fresh_until: Moment, expires: Moment, takes_stale: bool) -> Self {
        if now < fresh_until {
            Self::Fresh
        } else if now < expires && takes_stale {
            Self::Stale
        } else {
            Self::Gone
        }
    }

    /// Whether a caller gets a result of this age, and neither leads nor follows.
    pub fn answers(self, others_lead: bool) -> bool {
        match self {
            Self::Fresh => true,
            Self::Stale => others_lead,
            Self::Gone => false,
        }
    }
}

#[cfg(all(test, not(onceflight_shuttle)))]
mod tests;
