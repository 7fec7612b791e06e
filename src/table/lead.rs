//! The right to settle a flight.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::begin::Granted;
use super::deadlock;
use super::flight::LeadId;
use super::settle::{Completion, Settle};
use super::shared::SharedValue;
use super::values::{Hooks, ValueTable};
use super::work::SharedWork;
use super::{DedupTable, Key, Role, Value};
use crate::error::{Error, ErrorKind};
use crate::platform::clock::{self, Span};

/// A leader's right to settle its flight: do the work, then call one of the settling methods.
///
/// Dropping a lead, by unwinding too, abandons the flight: the work may have happened, and the next follower takes over. Once
/// another leader has taken over, every method returns [`Stale`](ErrorKind::Stale) and changes nothing.
///
/// ```
/// use onceflight::{Begin, DedupTable};
///
/// let table: DedupTable<String, String> = DedupTable::new();
/// let Begin::Lead(lead) = table.begin("order 7")? else { panic!("the key is new") };
/// lead.set_checkpoint(b"packed")?;
/// drop(lead); // as after a panic
///
/// let Begin::Lead(next) = table.begin("order 7")? else { panic!("nobody leads") };
/// assert_eq!(next.attempt(), 2);
/// assert_eq!(next.checkpoint()?.as_deref(), Some(&b"packed"[..]));
/// next.complete("sent".to_string())?;
/// # Ok::<(), onceflight::Error>(())
/// ```
#[must_use = "a dropped lead abandons its flight"]
pub struct Lead<'t, K: Key, V: Value> {
    table: &'t ValueTable<K, V>,
    hooks: &'t Hooks<K, V>,
    parts: LeadParts,
}

/// What a lead is without its table.
#[derive(Clone, Copy)]
pub(crate) struct LeadParts {
    id: LeadId,
    attempt: u32,
    thread: u32,
}

impl<'t, K: Key, V: Value> Lead<'t, K, V> {
    /// For a lead that owns its table: takes this one apart, and abandons nothing.
    #[inline(always)]
    pub(crate) fn into_parts(self) -> LeadParts {
        let parts = self.parts;
        std::mem::forget(self);
        parts
    }

    /// The lead of that table again.
    #[inline(always)]
    pub(crate) fn of_parts<S>(table: &'t DedupTable<K, V, S>, parts: LeadParts) -> Self {
        Self { table: &table.table, hooks: &table.hooks, parts }
    }

    #[inline(always)]
    pub(super) fn new<S>(table: &'t DedupTable<K, V, S>, granted: Granted, thread: u32) -> Self {
        let Granted { id, attempt } = granted;
        Self::of_parts(table, LeadParts { id, attempt, thread })
    }

    /// Shares `value` with every follower, and keeps it for the ttl of the request or the table.
    ///
    /// # Errors
    /// The value comes back in [`Refused`]. [`Stale`](ErrorKind::Stale): another leader took over.
    /// [`TooLarge`](ErrorKind::TooLarge): nothing was settled, and the lead comes back too.
    #[inline(always)]
    pub fn complete(self, value: V) -> Result<(), Refused<'t, K, V>> {
        self.finish(value, None)
    }

    /// [`complete`](Self::complete), with the response kept for `ttl`. Zero shares it without keeping it.
    #[inline(always)]
    pub fn complete_for(self, value: V, ttl: Duration) -> Result<(), Refused<'t, K, V>> {
        self.finish(value, Some(clock::span(ttl)))
    }

    #[inline(always)]
    fn finish(self, value: V, ttl: Option<Span>) -> Result<(), Refused<'t, K, V>> {
        if self.hooks.are_unset() && self.table.complete_unseen(self.parts.id, ttl) {
            std::mem::forget(self);
            return Ok(());
        }
        let (table, hooks) = (self.table, self.hooks);
        Self::complete_seen(table, hooks, self.into_parts(), value, ttl)
    }

    #[inline(never)]
    fn complete_seen(
        table: &'t ValueTable<K, V>,
        hooks: &'t Hooks<K, V>,
        parts: LeadParts,
        value: V,
        ttl: Option<Span>,
    ) -> Result<(), Refused<'t, K, V>> {
        let lead = Self { table, hooks, parts };
        match table.complete_value(hooks, parts.id, value, ttl) {
            Ok(()) => {
                std::mem::forget(lead);
                Ok(())
            }
            Err((error, value)) => {
                let lead = if error.kind() == ErrorKind::TooLarge {
                    Some(lead)
                } else {
                    lead.lost();
                    None
                };
                Err(Refused { error, value, lead })
            }
        }
    }

    /// Nothing happened in this attempt: the first follower leads, or all followers fail, by the table's
    /// [`OnCancel`](crate::OnCancel). If an earlier attempt was lost, that one still counts as one that may have taken effect.
    pub fn cancel(self) -> Result<(), Error> {
        self.settle(Settle::Cancel)
    }

    /// Nothing happened, and the followers get this value instead of leading. It isn't kept.
    pub fn cancel_with(self, value: V) -> Result<(), Error> {
        self.settle(Settle::CancelWith(SharedValue::new(value)))
    }

    /// The work may have taken effect. This does what dropping the lead does, and returns a result.
    pub fn abandon(self) -> Result<(), Error> {
        self.settle(Settle::Abandon)
    }

    /// The work may have taken effect, and the followers get this value. It isn't kept: the next begin takes over, by the table's
    /// [`OnLeaseExpired`](crate::OnLeaseExpired).
    pub fn abandon_with(self, value: V) -> Result<(), Error> {
        self.settle(Settle::AbandonWith(SharedValue::new(value)))
    }

    /// The response can't be shared: every follower does its own work.
    pub fn decline(self) -> Result<(), Error> {
        self.settle(Settle::Decline)
    }

    /// Shares the error of failed work with the followers. If another leader has taken over, the
    /// error concerns this caller alone.
    pub(super) fn fail<E: Send + Sync + 'static>(self, error: &Arc<E>) {
        let result = self.table.fail(self.parts.id, Arc::clone(error) as _);
        let _ = self.consume(result.map(drop));
    }

    /// Ends a lead whose value is too large to share. Followers repeat the work, unless
    /// `at_most_once` forbids that: then they and later callers get `NotKept`.
    pub(super) fn settle_oversized(self) -> Result<Role, Error> {
        if !self.table.is_at_most_once() {
            return self.decline().map(|()| Role::Led);
        }
        let completion = Completion { response: None, weight: 0, keep: true, ttl: None };
        let result = self.table.complete(self.parts.id, completion);
        self.consume(result.map(drop).map_err(|(error, _)| error)).map(|()| Role::NotKept)
    }

    fn settle(self, how: Settle<SharedValue<V>>) -> Result<(), Error> {
        let result = self.table.settle(self.parts.id, how);
        self.consume(result)
    }

    /// Disposes of a lead after an attempt to settle it, without abandoning its flight.
    fn consume(self, result: Result<(), Error>) -> Result<(), Error> {
        if result.is_err() {
            self.lost();
        } else {
            std::mem::forget(self);
        }
        result
    }

    /// Makes the lease end `lease` from now. A lease that has ended can still be renewed, as long as nobody has taken over.
    pub fn renew(&self, lease: Duration) -> Result<(), Error> {
        self.table.renew(self.parts.id, Some(self.table.config.lease_of(lease)))
    }

    /// A number that grows with every leader of a key, so that a resource can refuse requests of a leader that is late. In memory
    /// it grows for the life of the process. Ask for it before the work begins: a leader that asks once another has taken over gets
    /// 1, which is lower than any other number.
    pub fn fence(&self) -> u64 {
        if self.table.is_forked() { 1 } else { self.table.fence(self.parts.id) }
    }

    /// 1 for the first leader of a flight, one more for each successor.
    pub fn attempt(&self) -> u32 {
        self.parts.attempt
    }

    /// How many followers wait for the outcome. None, once another leader has taken over.
    pub fn followers(&self) -> usize {
        if self.table.is_forked() { 0 } else { self.table.waiting(self.parts.id) }
    }

    /// The [stale](crate::Builder::stale_for) value that this lead renews. With it the leader can answer at once, and work afterwards.
    pub fn stale(&self) -> Option<V>
    where
        V: Clone,
    {
        self.table.stale(self.parts.id).map(SharedValue::into_value)
    }

    /// What an earlier leader of this flight left for its successor.
    pub fn checkpoint(&self) -> Result<Option<Arc<[u8]>>, Error> {
        self.table.details(self.parts.id).map(|details| details.checkpoint)
    }

    /// Leaves bytes for a successor, such as how far the work has come. They replace the ones before.
    pub fn set_checkpoint(&self, bytes: &[u8]) -> Result<(), Error> {
        self.table.set_checkpoint(self.parts.id, bytes)
    }

    /// The flight is another leader's, so there is nothing to abandon. This thread doesn't count as its leader any more.
    fn lost(self) {
        deadlock::lead_settled(self.parts.thread);
        std::mem::forget(self);
    }
}

impl<K: Key, V: Value> Drop for Lead<'_, K, V> {
    #[inline(always)]
    fn drop(&mut self) {
        abandon(self.table, self.parts.id, self.parts.thread);
    }
}

/// Gets the parts of a lead and not its address, as `complete_seen` does. So the compiler keeps a lead in registers. In memory it would
/// be read in larger pieces than it was written in, and a processor waits for that as long as for a lock.
#[inline(never)]
fn abandon<K: Key, V: Value>(table: &ValueTable<K, V>, lead: LeadId, thread: u32) {
    if table.settle(lead, Settle::Abandon).is_err() {
        deadlock::lead_settled(thread);
    }
}

impl<K: Key, V: Value> fmt::Debug for Lead<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lead").field("attempt", &self.parts.attempt).finish_non_exhaustive()
    }
}

/// The lead of asynchronous work, which outlives the borrow of its caller. It is dropped if that work fails, panics or is dropped.
pub(super) struct DetachedLead<K: Key, V: Value> {
    table: Arc<ValueTable<K, V>>,
    hooks: Hooks<K, V>,
    parts: LeadParts,
    is_taken: bool,
}

impl<K: Key, V: Value> DetachedLead<K, V> {
    pub fn new<S>(table: &DedupTable<K, V, S>, lead: Lead<'_, K, V>) -> Self {
        let (table, hooks) = (Arc::clone(&table.table), table.hooks.clone());
        Self { table, hooks, parts: lead.into_parts(), is_taken: false }
    }

    /// What the followers poll. If another leader has taken over, nobody does.
    pub fn work(&self) -> Arc<SharedWork> {
        self.table.work(self.parts.id).unwrap_or_default()
    }

    /// The lead, to be settled.
    pub fn take(&mut self) -> Lead<'_, K, V> {
        self.is_taken = true;
        Lead { table: &self.table, hooks: &self.hooks, parts: self.parts }
    }
}

impl<K: Key, V: Value> Drop for DetachedLead<K, V> {
    fn drop(&mut self) {
        if !self.is_taken {
            drop(self.take());
        }
    }
}

/// A completion that was refused: why, the value, and the lead where it is still live.
///
/// Turning it into an [`Error`] (as `?` does) drops the value, and with it a live lead, which
/// abandons.
///
/// It borrows the table, and `?` alone can't turn it into every other error. `lead.complete(page).map_err(Error::from)?` always
/// works.
///
/// ```
/// use onceflight::{Begin, DedupTable, ErrorKind};
///
/// let table = DedupTable::<String, String>::builder().weigher(|_, page| page.len()).max_weight(4).build();
/// let Begin::Lead(lead) = table.begin("page")? else { panic!("the key is new") };
/// let refused = lead.complete("too long".to_string()).unwrap_err();
/// assert_eq!(refused.error.kind(), ErrorKind::TooLarge);
/// refused.lead.expect("it is still live").complete("ok".to_string())?;
/// # Ok::<(), onceflight::Error>(())
/// ```
pub struct Refused<'t, K: Key, V: Value> {
    /// Why.
    pub error: Error,
    /// What was to be shared.
    pub value: V,
    /// The lead, if it may still settle.
    pub lead: Option<Lead<'t, K, V>>,
}

crate::error::impl_rejection!(Refused<'_, K, V>; K: Key, V: Value);

impl<K: Key, V: Value> fmt::Debug for Refused<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Refused").field("error", &self.error).finish_non_exhaustive()
    }
}
