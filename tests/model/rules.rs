//! The model. Each rule restricts the reply of one call, given all other calls for its key.
//!
//! A call takes effect at an unknown instant within its span, so a rule applies only where the
//! spans prove the order of events.

use std::fmt::{self, Display};

use onceflight::{ErrorKind, Role};

use crate::history::{Call, History, Id, LONG, Operation, Reply, SHORT, overlap};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A value was produced for the same key and fingerprint, and the role says by whom.
    ValueHasSource,
    /// A value is replayed only as far as its producer's and its receiver's options allow.
    OptionsAreHonoured,
    /// No work overlaps other work for its key, unless a lead has ended early.
    WorkIsExclusive,
    /// No value outlives a `forget`, `forget_if`, `insert` or `clear`.
    InvalidationIsFinal,
    /// Once a caller has seen a cached value, no later caller gets an earlier one.
    ValuesMoveForward,
    /// A fresh value is returned without work.
    FreshValueIsServed,
    /// A stale value survives failed refreshes, and spares its callers from waiting.
    StaleValueIsServed,
    /// A later leader has a higher fence.
    FencesIncrease,
    /// Every error has a cause, and a closed table rejects new callers.
    ErrorsHaveCauses,
}

pub struct Violation {
    pub rule: Rule,
    call: Call,
    /// The calls for the same key that began before `call` ended, in order.
    context: Vec<Call>,
}

impl Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?} is violated by\n{:?}\nafter", self.rule, self.call)?;
        let recent = &self.context[self.context.len().saturating_sub(20)..];
        recent.iter().try_for_each(|call| writeln!(f, "{call:?}"))
    }
}

pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    for call in history.calls.iter().filter(|call| call.reads()) {
        let related = history.calls.iter().filter(|it| it.affects(call.request.key));
        let related = related.collect();
        let case = Case {
            call,
            related,
            is_over_store: history.is_over_store,
            may_evict: history.may_evict,
        };
        let results = [
            (Rule::ValueHasSource, case.value_has_source()),
            (Rule::OptionsAreHonoured, case.options_are_honoured()),
            (Rule::WorkIsExclusive, case.work_is_exclusive()),
            (Rule::InvalidationIsFinal, case.invalidation_is_final()),
            (Rule::ValuesMoveForward, case.values_move_forward()),
            (Rule::FreshValueIsServed, case.fresh_value_is_served()),
            (Rule::StaleValueIsServed, case.stale_value_is_served()),
            (Rule::FencesIncrease, case.fences_increase()),
            (Rule::ErrorsHaveCauses, case.errors_have_causes()),
        ];
        for (rule, _) in results.into_iter().filter(|(_, holds)| !holds) {
            let mut context: Vec<_> = case.earlier().cloned().collect();
            context.sort_by_key(|it| it.span.start);
            violations.push(Violation { rule, call: call.clone(), context });
        }
    }
    violations
}

impl Call {
    fn reads(&self) -> bool {
        use Operation::{Clear, Close, Forget, ForgetIf, Insert};
        !matches!(self.operation, Insert | Forget | ForgetIf(_) | Clear | Close)
    }

    fn affects(&self, key: &str) -> bool {
        self.request.key == key || matches!(self.operation, Operation::Clear | Operation::Close)
    }

    fn invalidates(&self) -> bool {
        use Operation::{Clear, Forget, Insert};
        matches!(self.operation, Insert | Forget | Clear) && self.reply == Reply::Done
    }

    /// Returns whether it has removed the value of `source`, and no other value.
    fn rejects(&self, source: &Self) -> bool {
        self.operation == Operation::ForgetIf(source.request.id) && self.reply == Reply::Done
    }

    fn has_inserted(&self) -> bool {
        self.operation == Operation::Insert && self.reply == Reply::Done
    }

    fn has_produced_value(&self) -> bool {
        self.has_inserted() || !self.work.is_empty() && !self.request.fails
    }

    /// Returns an instant by which it had been granted its lead, or had inserted its value.
    fn led_by(&self) -> u64 {
        self.work.first().map_or(self.span.end, |work| work.span.start)
    }

    /// Returns whether its own value was cached when it returned, unless that was invalidated.
    fn has_cached_value(&self) -> bool {
        let has_led = self.reply == Reply::Value(self.request.id, Role::Led);
        (self.has_inserted() || has_led) && !self.request.ttl.is_zero()
    }

    fn may_work_in_background(&self) -> bool {
        matches!(self.operation, Operation::RunDetached | Operation::RunOnTokio)
    }

    /// Returns whether its work may have been running during `other`.
    fn may_overlap(&self, other: &Self) -> bool {
        let is_unbounded = self.may_work_in_background() && self.span.start < other.span.end;
        is_unbounded || overlap(&self.span, &other.span)
    }

    /// Returns whether the failure of another key has discarded its batch's replies.
    fn is_in_failed_batch(&self) -> bool {
        self.operation == Operation::RunMany && matches!(self.reply, Reply::Failure(_))
    }
}

struct Case<'a> {
    call: &'a Call,
    /// All calls that affect the same key, including `call`.
    related: Vec<&'a Call>,
    is_over_store: bool,
    may_evict: bool,
}

impl Case<'_> {
    fn others(&self) -> impl Iterator<Item = &Call> {
        self.related.iter().copied().filter(|it| it.request.id != self.call.request.id)
    }

    /// Returns the other calls that began before this one ended.
    fn earlier(&self) -> impl Iterator<Item = &Call> {
        self.others().filter(|it| it.span.start < self.call.span.end)
    }

    fn find(&self, id: Id) -> Option<&Call> {
        self.related.iter().copied().find(|it| it.request.id == id)
    }

    /// Returns the other call whose value this one has received, and its role.
    fn source(&self) -> Option<(&Call, Role)> {
        match self.call.reply {
            Reply::Value(id, role @ (Role::Shared | Role::Replayed)) => {
                Some((self.find(id)?, role))
            }
            _ => None,
        }
    }

    fn may_be_closed(&self) -> bool {
        self.earlier().any(|it| it.operation == Operation::Close)
    }

    fn may_bypass(&self, call: &Call) -> bool {
        self.related.iter().any(|it| it.operation == Operation::Decline && it.may_overlap(call))
    }

    /// Returns the calls whose values were cached before this one began, and weren't invalidated.
    fn cached(&self) -> impl Iterator<Item = &Call> {
        let is_readable = !self.may_be_closed()
            && !self.may_evict
            && !self.call.is_in_failed_batch()
            && self.call.reply != Reply::Error(ErrorKind::Unsupported);
        self.others().filter(move |source| {
            let invalidates = |it: &Call| {
                it.invalidates()
                    && it.request.id != source.request.id
                    && it.span.end > source.span.start
            };
            is_readable
                && source.has_cached_value()
                && source.span.end < self.call.span.start
                && !self.earlier().any(|call| invalidates(call) || call.rejects(source))
        })
    }

    fn has_same_fingerprint(&self, other: &Call) -> bool {
        self.call.operation == Operation::Get
            || self.call.request.fingerprint == other.request.fingerprint
    }

    fn value_has_source(&self) -> bool {
        let Call { request, work, reply, .. } = self.call;
        let Reply::Value(id, role) = *reply else { return work.len() <= 1 };
        match role {
            Role::Led | Role::Overtaken => id == request.id && work.len() == 1,
            Role::Bypassed => id == request.id && work.len() == 1 && self.may_bypass(self.call),
            _ => self.source().is_some_and(|(source, _)| {
                // The work of a batch also fails if the work for another key fails.
                let may_fail = request.fails || self.call.operation == Operation::RunMany;
                let may_refresh = role == Role::Replayed
                    && (self.call.may_work_in_background() || may_fail && request.hides_failure());
                source.has_produced_value()
                    && source.span.start < self.call.span.end
                    && self.has_same_fingerprint(source)
                    && work.len() <= usize::from(may_refresh)
            }),
        }
    }

    fn options_are_honoured(&self) -> bool {
        let Some((source, Role::Replayed)) = self.source() else { return true };
        let is_stale = source.request.renew_before == LONG;
        !source.request.ttl.is_zero() && (!is_stale || self.call.request.accepts_stale())
    }

    fn work_is_exclusive(&self) -> bool {
        let Some(work) = self.call.work.first() else { return true };
        let is_exempt = |call: &Call| call.request.lease == SHORT || self.may_bypass(call);
        self.others().all(|other| {
            let Some(other_work) = other.work.first() else { return true };
            // In memory, an invalidation lets the next caller lead beside the running work.
            let both =
                self.call.span.start.min(other.span.start)..self.call.led_by().max(other.led_by());
            let is_invalidated = || {
                !self.is_over_store
                    && self.others().any(|it| it.invalidates() && overlap(&it.span, &both))
            };
            !overlap(&work.span, &other_work.span)
                || is_exempt(self.call)
                || is_exempt(other)
                || is_invalidated()
        })
    }

    fn invalidation_is_final(&self) -> bool {
        let Some((source, role)) = self.source() else { return true };
        !self.others().any(|it| {
            // Followers don't query the store, so they can't notice a `forget` in another process.
            let is_visible = role != Role::Shared || it.table == self.call.table;
            (it.invalidates() || it.rejects(source))
                && is_visible
                && source.led_by() < it.span.start
                && it.span.end < self.call.span.start
        })
    }

    fn values_move_forward(&self) -> bool {
        let Some((source, _)) = self.source() else { return true };
        !self.others().filter(|it| it.span.end < self.call.span.start).any(|witness| {
            let seen = match witness.reply {
                Reply::Value(id, Role::Replayed) => self.find(id),
                _ => Some(witness).filter(|it| it.has_cached_value()),
            };
            // Over a store, only a leader that accepts stale values replaces the stale copy.
            let seen = seen.filter(|it| !self.is_over_store || it.request.accepts_stale());
            seen.is_some_and(|seen| source.led_by() < seen.span.start)
        })
    }

    fn fresh_value_is_served(&self) -> bool {
        let Call { reply, work, .. } = self.call;
        self.cached().filter(|it| it.request.stays_fresh()).all(|source| {
            let is_served = if self.has_same_fingerprint(source) {
                matches!(reply, Reply::Value(id, _) if *id == source.request.id)
            } else {
                *reply == Reply::Error(ErrorKind::Mismatch)
            };
            is_served && work.is_empty()
        })
    }

    fn stale_value_is_served(&self) -> bool {
        let Call { request, reply, work, .. } = self.call;
        let is_latest = |source: &Call| {
            !self.earlier().any(|it| {
                let is_late = it.request.lease == SHORT && it.may_work_in_background();
                it.request.id != source.request.id
                    && it.has_produced_value()
                    && (!it.request.ttl.is_zero() || it.request.uses_ttl_hook)
                    && (it.span.end > source.span.start || is_late)
            })
        };
        let mut sources = self.cached().filter(|it| {
            let lasts = it.request.accepts_stale() && it.request.lease == LONG;
            request.accepts_stale() && lasts && self.has_same_fingerprint(it) && is_latest(it)
        });
        sources.all(|source| match (reply, work.first()) {
            (Reply::Value(id, Role::Replayed), _) => *id == source.request.id,
            // A lead that has been overtaken no longer reveals the stale value.
            (_, Some(_)) if request.lease == SHORT => true,
            (_, Some(work)) => work.lead.is_none_or(|it| it.stale == Some(source.request.id)),
            (reply, None) => *reply == Reply::Error(ErrorKind::Mismatch),
        })
    }

    fn fences_increase(&self) -> bool {
        let fence = |call: &Call| Some(call.work.first()?.lead?.fence);
        if fence(self.call) == Some(1) && !self.is_over_store {
            // In memory, a lead that is superseded before it reads its fence gets the lowest one.
            let before_work = self.call.span.start..self.call.work[0].span.start;
            let supersedes = |it: &Call| it.invalidates() || self.call.request.lease == SHORT;
            if self.others().any(|it| supersedes(it) && overlap(&it.span, &before_work)) {
                return true;
            }
        }
        let earlier = self.others().filter(|it| it.led_by() < self.call.span.start);
        fence(self.call).is_none_or(|own| earlier.filter_map(fence).all(|earlier| earlier < own))
    }

    fn errors_have_causes(&self) -> bool {
        let call = self.call;
        let closes = |it: &&Call| it.operation == Operation::Close && it.table == call.table;
        let close = self.earlier().find(closes);
        match call.reply {
            Reply::Error(ErrorKind::Unsupported) => {
                self.is_over_store && call.operation == Operation::Get
            }
            Reply::Error(ErrorKind::Closed) => close.is_some(),
            _ if close.is_some_and(|close| close.span.end < call.span.start) => false,
            Reply::Error(ErrorKind::Timeout) => call.request.timeout.is_zero(),
            Reply::Error(ErrorKind::Mismatch) => {
                self.earlier().any(|it| !self.has_same_fingerprint(it))
            }
            Reply::Error(_) => false,
            Reply::Failure(_) if call.is_in_failed_batch() => true,
            Reply::Failure(id) => self.find(id).is_some_and(|source| {
                source.request.fails && !source.work.is_empty() && source.may_overlap(call)
            }),
            Reply::Value(..) | Reply::Done => true,
        }
    }
}
