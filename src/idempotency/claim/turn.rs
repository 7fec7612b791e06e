//! The turn of a group. The caller that has it asks the store, and answers the followers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::error::Error;
use crate::idempotency::callers::{
    Asking, DatedAnswer, GroupAnswer, Groups, NOT_FROM_STORE, Stamp, remembered,
};
use crate::idempotency::table::StoreTable;
use crate::idempotency::watch::RecordWatcher;
use crate::platform::clock::Moment;
use crate::store::{Claim, Token};
use crate::table::internal::{Granted, Settle, lead_id};

/// If it is dropped before the group has an answer, the next follower has the turn.
pub(crate) struct ClaimTurn {
    groups: Arc<Groups>,
    /// Its number; 0 once it has an answer, or a leader.
    pub group: u64,
    pub token: Token,
    /// The epoch of the lead whose outcome the group waits for.
    pub awaited: Option<u64>,
    /// The last question to which the store answered that the awaited lead is in progress.
    last_in_progress: Stamp,
    /// Whether the store has named a later lead since. Then the awaited one was replaced, or its key was forgotten.
    has_successor: bool,
    /// Whether nobody has asked the store for this group before.
    is_first: bool,
    pub watcher: Option<RecordWatcher>,
    /// Whether another connection's transaction held the key at the last look.
    pub is_locked: bool,
    /// When the first question was sent that the store hasn't answered, if it has answered none since.
    pub away_since: Option<Moment>,
    /// If its caller has waited for another process: from when on that wait is long.
    long_from: Option<Moment>,
}

impl ClaimTurn {
    /// `again`: its caller has followed another group before, and others may have come here from there.
    pub fn new(shared: &Arc<StoreTable>, granted: Granted, again: bool) -> Result<Self, Error> {
        // Before anything that can fail: from here on the group isn't lost.
        let mut turn = Self {
            groups: Arc::clone(&shared.callers.groups),
            group: granted.id.get(),
            token: Token::NOBODY,
            awaited: None,
            last_in_progress: NOT_FROM_STORE,
            has_successor: false,
            is_first: granted.attempt == 1 && !again,
            watcher: None,
            is_locked: false,
            away_since: None,
            long_from: None,
        };
        if granted.attempt > 1
            && let Ok(details) = turn.groups.details(lead_id(turn.group))
            && let Some([epoch, stamp]) = details.note
        {
            (turn.awaited, turn.last_in_progress) = (Some(epoch), Stamp(stamp));
        }
        turn.token = Token::draw()?;
        shared.start()?;
        Ok(turn)
    }

    /// What the store is asked.
    pub fn claim<'a>(&self, asking: &'a Asking, watch: bool) -> Claim<'a> {
        Claim {
            token: self.token,
            fingerprint: asking.fingerprint.as_deref(),
            lease: asking.lease,
            keep: (!asking.at_most_once).then(|| remembered(asking.ttl)),
            take_over: asking.takes_over(),
            watch,
            following: self.awaited,
        }
    }

    /// From here on this group waits for the outcome of that epoch, whichever of its callers has the turn.
    pub fn wait_for(&mut self, epoch: u64) {
        if self.awaited.is_none() {
            self.awaited = Some(epoch);
            self.leave_note(epoch);
        }
    }

    /// The store's answer to a question: that epoch leads. If it is a later one than before, the key was taken over or forgotten. `before`:
    /// the last question that was sent before its caller came.
    pub fn note_leader(&mut self, epoch: u64, stamp: Stamp, before: Stamp) {
        if self.last_in_progress <= before {
            // Nobody has named the awaited lead since this caller came. So that may have been after a `forget`.
            self.awaited = self.awaited.filter(|awaited| *awaited >= epoch);
        }
        if *self.awaited.get_or_insert(epoch) == epoch {
            self.last_in_progress = stamp;
            self.leave_note(epoch);
        } else {
            self.has_successor = true;
        }
    }

    /// For the log: its caller waits for another process, and that wait is long from then on.
    pub fn waits_for_others(&mut self, long_from: Moment) {
        if self.long_from.replace(long_from).is_none() {
            self.groups.set_elsewhere(lead_id(self.group), Some(long_from));
        }
    }

    /// For the log: the store has granted the lead. This caller, or one that had the turn before, may have waited for another process.
    pub fn leads_here(&self) {
        if self.long_from.is_some() || !self.is_first {
            self.groups.set_elsewhere(lead_id(self.group), None);
        }
    }

    /// For the next caller that has the turn.
    fn leave_note(&self, epoch: u64) {
        let note = [epoch, self.last_in_progress.0];
        let _ = self.groups.set_note(lead_id(self.group), note);
    }

    /// Answers the group with what the store has said. The answer is for callers that came before the question was sent.
    pub fn answer_or_pass_on(self, shared: &StoreTable, stamp: Stamp, answer: GroupAnswer) {
        if self.is_first
            && self.awaited.is_none()
            && stamp != NOT_FROM_STORE
            && (shared.callers.followers(self.group) > 0)
        {
            // The followers came after the question, so its answer isn't for them. The turn is dropped: it passes on to one of them, who asks
            // anew, and the others needn't wake up.
            return;
        }
        self.answer_all(shared, stamp, answer);
    }

    /// Answers all followers, also where `answer_or_pass_on` would let the next one ask: the store is away, and each question takes long.
    pub fn answer_all(self, shared: &StoreTable, stamp: Stamp, answer: GroupAnswer) {
        let forgotten_here = self.watcher.as_ref().and_then(RecordWatcher::forgotten);
        // Another process may have forgotten the key at any time since the store last named the awaited lead.
        let forgotten_elsewhere = self.has_successor.then_some(self.last_in_progress);
        let forgotten_at = [forgotten_here, forgotten_elsewhere].into_iter().flatten().min();
        let dated = DatedAnswer { answer, stamp, epoch: self.awaited };
        shared.callers.answer(self.use_up(), dated.forgotten(forgotten_at));
    }

    /// Gives the group away, to the code that answers it later.
    pub fn use_up(mut self) -> u64 {
        std::mem::take(&mut self.group)
    }
}

impl Drop for ClaimTurn {
    fn drop(&mut self) {
        if self.group != 0 {
            let _ = self.groups.settle(lead_id(self.group), Settle::Cancel);
        }
    }
}

/// A caller that asks for a key that another connection's transaction holds. It takes up a connection while it waits there, so only
/// a few do at once: others need connections, too.
pub(crate) struct LockedLook<'a>(&'a AtomicUsize);

impl<'a> LockedLook<'a> {
    const MOST: usize = 4;

    pub fn begin(count: &'a AtomicUsize) -> Option<Self> {
        let look = Self(count);
        (count.fetch_add(1, Ordering::Relaxed) < Self::MOST).then_some(look)
    }
}

impl Drop for LockedLook<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
