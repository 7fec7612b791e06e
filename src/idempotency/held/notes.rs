//! Which request a lead is for. Operators read this *note* if nobody knows the outcome, also after a crash.
//!
//! A leader writes it after its claim and before its work, and only if nobody may repeat that work. The note has a side record (`side.rs`), which
//! stays in progress. Its fingerprint is the note: the time in seconds since 1970, as 8 bytes, little-endian, and then the text. So one call
//! writes it, and one drops it. The lead's record has no place for it: earlier releases compare the fingerprint, and they give the
//! checkpoint to the next leader.
//!
//! | the lead | its note |
//! |-|-|
//! | is completed or cancelled | is dropped |
//! | is completed with a response that says "outcome unknown" | stays as long as that response |
//! | is abandoned or lost | stays until the record is evicted or recovered, for [`LONGEST`] at most |
//!
//! The work counts more than its note, which may be on another server. So no error here reaches a caller, and no caller waits for longer
//! than [`PATIENCE`]. After a failure, no caller asks that server for a [`PAUSE`]: leaders leave no notes, and `tidy.rs` drops the old ones.

use std::collections::HashMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use super::HeldLeads;
use super::book::{HeldLead, LeadPhase, SentNote};
use super::tidy::LeadEnd;
use crate::error::Error;
use crate::idempotency::callers::RequestNote;
use crate::idempotency::duties::format::ResponseFormat;
use crate::idempotency::side::{Side, own_claim};
use crate::platform::clock::{self, Moment, from_now};
use crate::platform::signals::survive;
use crate::platform::sync::Mutex;
use crate::store::{Claim, Claimed, Held, RecordKey, Release, Store, Token, Undecided};

/// A note that nobody drops ends by itself: earlier releases evict a record without its note.
const LONGEST: Duration = Duration::from_secs(366 * 24 * 3600);
const PATIENCE: Duration = Duration::from_millis(250);
const PAUSE: Duration = Duration::from_secs(5);

/// Until when each server of the store is left alone.
#[derive(Default)]
pub(super) struct NotePauses(Mutex<HashMap<u64, Moment>>);

impl HeldLeads {
    /// The note of a request, if a crash would leave its key to an operator.
    pub fn note(
        &self,
        at_most_once: bool,
        text: &dyn Display,
        format: &'static dyn ResponseFormat,
    ) -> Option<RequestNote> {
        let is_needed = at_most_once && self.has_notes();
        is_needed.then(|| RequestNote { text: text.to_string().into(), format })
    }

    /// Whether an operator could read a note after a crash.
    fn has_notes(&self) -> bool {
        let capabilities = self.store.capabilities();
        capabilities.lists_records && !capabilities.in_memory
    }

    /// Stores the note of a new lead, whose heart beats meanwhile. False: the lead has ended since, and its caller must not begin the work.
    pub(crate) fn leave_note(&self, number: u64, note: &RequestNote) -> bool {
        // Its caller hasn't seen it yet, so a table that ends now cancels it.
        self.book.ends(number, true);
        let Some(lead) = self.book.get(number) else { return false };
        let (key, token) = (key_of(&lead.key), lead.held.token);
        let is_sent = !self.is_paused(&key);
        let write = |store: &dyn Store, until| write(store, (&key, token), &note.text, until);
        let epoch = self.briefly(&key, lead.lease, write).flatten();
        let is_live = self.book.change(number, |lead| {
            if !lead.settling {
                lead.phase = LeadPhase::Led;
                lead.note = is_sent.then_some(SentNote { epoch, format: note.format });
            }
            !lead.settling
        }) == Some(true);
        if is_sent && !is_live {
            self.tidy.drop_note(&key, LeadEnd::Withdrawn(token));
        }
        is_live
    }

    /// Ends the note of a lead that its caller has settled. This thread tries first: the one thread of `tidy.rs` couldn't keep up with many leaders.
    pub(super) fn end_note(&self, lead: &HeldLead) {
        let Some((key, end)) = self.note_to_drop(lead) else { return self.shorten_note(lead) };
        let drop_it = |store: &dyn Store, until| match (end, lead.note.as_ref()) {
            (LeadEnd::Withdrawn(token), Some(&SentNote { epoch: Some(epoch), .. })) => {
                let cancel = Release::Cancel { successor: false, keep: Duration::ZERO };
                store.release(&key, Held { token, epoch }, cancel, until).map(drop)
            }
            _ => end.tell(store, &key, until),
        };
        if self.briefly(&key, None, drop_it).is_none() {
            self.tidy.drop_note(&key, end);
        }
    }

    /// The same for a lead that the table has ended. A table that closes needs its time for the other leads.
    pub(super) fn end_note_later(&self, lead: &HeldLead) {
        match self.note_to_drop(lead) {
            Some((key, end)) => self.tidy.drop_note(&key, end),
            None => self.shorten_note(lead),
        }
    }

    /// `None`: there is no note, or operators still need it.
    fn note_to_drop(&self, lead: &HeldLead) -> Option<(Arc<RecordKey>, LeadEnd)> {
        let is_decided = match (lead.phase.result(), &lead.note) {
            (Some(result), Some(note)) => !note.format.is_undecided(&result.response),
            (Some(_), None) => lead.has_recovered && self.has_notes(),
            (None, note) => note.is_some() && matches!(LeadEnd::of(lead), LeadEnd::Cancelled(..)),
        };
        // The note may still be that of the lost leader.
        let own = LeadEnd::Withdrawn(lead.held.token);
        is_decided
            .then(|| (key_of(&lead.key), if lead.has_recovered { LeadEnd::Evicted } else { own }))
    }

    /// A note that stays with a response ends with it.
    fn shorten_note(&self, lead: &HeldLead) {
        if let Some(result) = lead.phase.result()
            && let Some(SentNote { epoch: Some(epoch), .. }) = lead.note
        {
            let (key, held) = (key_of(&lead.key), Held { epoch, ..lead.held });
            let lease = Some(result.ttl_left().min(LONGEST));
            let _ = self.briefly(&key, None, |store, until| store.renew(&key, held, lease, until));
        }
    }

    /// Drops the note of that record, whichever leader has left it.
    pub(super) fn evict_note(&self, record: &RecordKey) {
        let key = key_of(record);
        let evict = |store: &dyn Store, until| store.evict(&key, until);
        if self.has_notes() && self.briefly(&key, None, evict).is_none() {
            self.tidy.drop_note(&key, LeadEnd::Evicted);
        }
    }

    /// Adds what the record's note says. It stands in for a failure's text and a time that the record lacks.
    pub(crate) fn read_note(&self, record: &mut Undecided) -> Result<(), Error> {
        let note = self.store.read(&key_of(&record.key), self.deadline())?;
        let bytes = note.and_then(|note| note.fingerprint);
        if let Some((time, text)) = bytes.as_deref().and_then(<[u8]>::split_first_chunk) {
            let text = String::from_utf8_lossy(text).into_owned();
            let age = now().saturating_sub(Duration::from_secs(u64::from_le_bytes(*time)));
            record.since.get_or_insert(age);
            record.last_failure.get_or_insert_with(|| text.clone());
            record.note = Some(text);
        }
        Ok(())
    }

    /// A call about a note, for an eighth of that lease at most. `None`: it has failed, or the note's server has a pause.
    fn briefly<T>(
        &self,
        note: &RecordKey,
        lease: Option<Duration>,
        call: impl FnOnce(&dyn Store, Instant) -> Result<T, Error>,
    ) -> Option<T> {
        if self.is_paused(note) {
            return None;
        }
        let most = PATIENCE.min(self.config.store_timeout);
        let until = clock::instant_after(lease.map_or(most, |lease| most.min(lease / 8)));
        let answer = survive(|| call(&*self.store, until)).and_then(Result::ok);
        if answer.is_none() {
            let server = self.store.server_of(note);
            self.note_pauses.0.lock().insert(server, from_now(PAUSE));
        }
        answer
    }

    fn is_paused(&self, note: &RecordKey) -> bool {
        let server = self.store.server_of(note);
        self.note_pauses.0.lock().get(&server).is_some_and(|until| !clock::passed(*until))
    }
}

/// Stores a note in place of an earlier leader's, and returns its epoch.
fn write(
    store: &dyn Store,
    (key, token): (&RecordKey, Token),
    text: &str,
    deadline: Instant,
) -> Result<Option<u64>, Error> {
    let bytes = [&now().as_secs().to_le_bytes(), text.as_bytes()].concat();
    let claim = own_claim(token, Some(&bytes), Some(LONGEST));
    let claim = Claim { keep: Some(Duration::ZERO), take_over: true, ..claim };
    let mut claimed = store.claim(key, &claim, deadline)?;
    if !matches!(claimed, Claimed::Lead(_)) {
        store.evict(key, deadline)?;
        claimed = store.claim(key, &claim, deadline)?;
    }
    Ok(if let Claimed::Lead(grant) = claimed { Some(grant.epoch) } else { None })
}

fn key_of(record: &RecordKey) -> Arc<RecordKey> {
    Arc::new(Side::Note.key_of(record))
}

fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}
