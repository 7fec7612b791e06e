//! A lead's [note](Undecided::note): an auxiliary record that describes the lead for operators.
//!
//! A hook decides whether a lead gets a note, and writes the note. The table reads and deletes
//! notes itself, because `undecided`, `evict` and `recover` must work in a process that has no
//! hook.
//!
//! The auxiliary record stays in progress, and its fingerprint holds the note: the Unix time in
//! seconds as 8 little-endian bytes, followed by the text. Writing a note and deleting a note
//! therefore each take one store call.
//!
//! The work matters more than its note, which may be on another server. A write or delete that
//! fails or exceeds [`TIMEOUT`] is never reported to the caller. The note's server is then skipped
//! for [`BACKOFF`], and the housekeeper deletes the notes that remain.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use super::cleanup::Cleanup;
use super::hook::{SettledLead, Settlement};
use super::housekeeper::Housekeeper;
use crate::error::Error;
use crate::idempotency::auxiliary::keys::AuxRecord;
use crate::idempotency::calls::{Call, Calls, Purpose, block, caught};
use crate::idempotency::workers::pool::{Lane, OnTimer, Timer, WorkerPool};
use crate::platform::clock::{self, Timestamp, from_now};
use crate::platform::sync::Mutex;
use crate::store::{RecordKey, Token, Undecided};

const TIMEOUT: Duration = Duration::from_millis(250);
const BACKOFF: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(crate) struct Notes {
    calls: Calls,
    pool: WorkerPool,
    housekeeper: Arc<Housekeeper>,
    /// For each server, the time until which calls that concern notes are skipped.
    backoff_until: Arc<Mutex<HashMap<u64, Timestamp>>>,
}

/// Which thread deletes a note.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Timing {
    /// The calling thread tries first, because the housekeeper alone couldn't keep up with many
    /// leaders.
    Now,
    /// The housekeeper deletes the note, because a closing table needs its limited time to settle
    /// the other leads.
    Deferred,
}

impl Notes {
    pub(super) fn new(calls: &Calls, pool: &WorkerPool, housekeeper: &Arc<Housekeeper>) -> Self {
        Self {
            calls: calls.clone(),
            pool: pool.clone(),
            housekeeper: Arc::clone(housekeeper),
            backoff_until: Arc::default(),
        }
    }

    /// Returns a timer of the table, for a note that is written later.
    pub fn timer(&self, callback: Weak<dyn OnTimer>) -> Timer {
        Timer::new(&self.pool, callback)
    }

    /// Runs a note's store calls on a worker thread.
    pub fn spawn(&self, task: impl FnOnce() + Send + 'static) {
        self.pool.run(Lane::Note, task);
    }

    /// Returns the key of a record's note.
    pub fn key_of(record: &RecordKey) -> RecordKey {
        AuxRecord::Note.key_of(record)
    }

    /// Returns the stored form of a note, stamped with the current time.
    pub fn encode(text: &str) -> Vec<u8> {
        [&unix_time().as_secs().to_le_bytes(), text.as_bytes()].concat()
    }

    /// Reads a record's note into `record`. If `record` has no age or no failure message, the
    /// note's age or text is used for that field.
    pub(in crate::idempotency) fn read_into(&self, record: &mut Undecided) -> Result<(), Error> {
        let note = block(self.calls.start(Purpose::OPERATION).read(&Self::key_of(&record.key)))?;
        let bytes = note.and_then(|note| note.fingerprint);
        if let Some((time, text)) = bytes.as_deref().and_then(<[u8]>::split_first_chunk) {
            let text = String::from_utf8_lossy(text).into_owned();
            let age = unix_time().saturating_sub(Duration::from_secs(u64::from_le_bytes(*time)));
            record.since.get_or_insert(age);
            record.last_failure.get_or_insert_with(|| text.clone());
            record.note = Some(text);
        }
        Ok(())
    }

    /// Deletes a record's note, whichever lead wrote it.
    pub async fn evict(&self, record: &RecordKey, timing: Timing) {
        if !self.calls.supports_notes() {
            return;
        }
        let key = Self::key_of(record);
        let call = self.start_call(None);
        if timing == Timing::Deferred
            || self.try_call(&call, &key, call.evict(&key)).await.is_none()
        {
            self.housekeeper.delete_note(key, Cleanup::Evict);
        }
    }

    /// Deletes the lost leader's note once a recovery has completed the key.
    pub async fn clear_if_recovered(&self, lead: &SettledLead<'_>) {
        if lead.has_recovered && matches!(lead.settlement, Settlement::Completed(..)) {
            self.evict(lead.key, lead.timing).await;
        }
    }

    /// Asks the housekeeper to delete the note that was written with `token`.
    pub fn withdraw_later(&self, note: RecordKey, token: Token) {
        self.housekeeper.delete_note(note, Cleanup::Withdraw(token));
    }

    /// Starts a call for a note. If `lease` is given, the timeout is at most an eighth of it.
    pub fn start_call(&self, lease: Option<Duration>) -> Call<'_> {
        let limit = lease.map_or(TIMEOUT, |lease| TIMEOUT.min(lease / 8));
        self.calls.start(Purpose::Optional { limit })
    }

    /// Makes the `requests` of `call`. Returns `None` if they fail or are skipped.
    pub async fn try_call<T>(
        &self,
        call: &Call<'_>,
        note: &RecordKey,
        requests: impl Future<Output = Result<T, Error>>,
    ) -> Option<T> {
        if self.is_backing_off(note) {
            return None;
        }
        let result = caught(pin!(requests)).await.and_then(Result::ok);
        // A busy pool extends the deadline. Late notes would then keep delaying other calls.
        if result.is_none() || !call.has_time() {
            let server = self.calls.server_of(note);
            self.backoff_until.lock().insert(server, from_now(BACKOFF));
        }
        result
    }

    /// Returns whether calls for this note are skipped, because its server has failed recently.
    pub fn is_backing_off(&self, note: &RecordKey) -> bool {
        let server = self.calls.server_of(note);
        self.backoff_until.lock().get(&server).is_some_and(|until| !clock::passed(*until))
    }
}

fn unix_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}
