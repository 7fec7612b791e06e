//! Which request a lead is for. Operators read this note if nobody knows the outcome, also after a crash.
//!
//! A leader writes it after its claim and before its work, and only if nobody may repeat that work. The note has a record of its own, so no
//! store and no earlier release has to know of it. That record stays in progress, and its fingerprint is the note: the time in seconds
//! since 1970, as 8 bytes, little-endian, and then the text. So one call writes it, and one drops it.
//!
//! | the lead | its note |
//! |-|-|
//! | is completed or cancelled | is dropped |
//! | is completed with a response that says "outcome unknown" | stays as long as that response |
//! | is abandoned or lost | stays until the record is evicted or led again, for [`LONGEST`] at most |
//!
//! The work counts more than its note: no error here reaches a caller.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use super::format::ResponseFormat;
use crate::error::Error;
use crate::store::{Claim, Claimed, Held, RecordKey, Release, Response, Store, Token, Undecided};

/// The scope of these records. The key of each is the id of the record that it belongs to.
const SCOPE: &[u8] = b"\0onceflight: notes";

/// A note that nobody drops ends by itself: earlier releases evict a record without its note.
const LONGEST: Duration = Duration::from_secs(366 * 24 * 3600);

/// What a caller writes if it leads.
#[derive(Clone)]
pub(crate) struct RequestNote {
    pub text: Arc<str>,
    pub format: &'static dyn ResponseFormat,
}

/// A note that the store has. Its token keeps a late leader from dropping the note of its successor.
pub(in crate::idempotency) struct StoredNote {
    key: RecordKey,
    held: Held,
    format: &'static dyn ResponseFormat,
}

impl RequestNote {
    /// Stores it for that record, in place of an earlier leader's.
    pub(in crate::idempotency) fn write(
        &self,
        store: &dyn Store,
        record: &RecordKey,
        token: Token,
        deadline: Instant,
    ) -> Option<StoredNote> {
        let bytes = [&now().as_secs().to_le_bytes(), self.text.as_bytes()].concat();
        let claim = Claim {
            token,
            fingerprint: Some(&bytes),
            lease: Some(LONGEST),
            keep: Some(Duration::ZERO),
            take_over: true,
            watch: false,
            following: None,
        };
        let key = key_of(record);
        let mut claimed = store.claim(&key, &claim, deadline).ok()?;
        if !matches!(claimed, Claimed::Lead(_)) {
            store.evict(&key, deadline).ok()?;
            claimed = store.claim(&key, &claim, deadline).ok()?;
        }
        let Claimed::Lead(grant) = claimed else { return None };
        Some(StoredNote { key, held: Held { token, epoch: grant.epoch }, format: self.format })
    }
}

impl StoredNote {
    /// Called once the store has the lead's response.
    pub(super) fn completed(
        &self,
        store: &dyn Store,
        with: &Response,
        ttl: Duration,
        deadline: Instant,
    ) {
        if self.format.is_undecided(with) {
            let _ = store.renew(&self.key, self.held, Some(ttl.min(LONGEST)), deadline);
        } else {
            self.remove(store, deadline);
        }
    }

    pub(super) fn remove(&self, store: &dyn Store, deadline: Instant) {
        let cancel = Release::Cancel { successor: false, keep: Duration::ZERO };
        let _ = store.release(&self.key, self.held, cancel, deadline);
    }
}

/// The name of a record's note.
pub(in crate::idempotency) fn key_of(record: &RecordKey) -> RecordKey {
    RecordKey::new(SCOPE, record.id().0).expect("the scope is short")
}

/// Adds what the record's note says. It stands in for a failure's text and a time that the record lacks.
pub(in crate::idempotency) fn read_into(
    record: &mut Undecided,
    store: &dyn Store,
    deadline: Instant,
) -> Result<(), Error> {
    let bytes = store.read(&key_of(&record.key), deadline)?.and_then(|note| note.fingerprint);
    if let Some((time, text)) = bytes.as_deref().and_then(<[u8]>::split_first_chunk) {
        let text = String::from_utf8_lossy(text).into_owned();
        let age = now().saturating_sub(Duration::from_secs(u64::from_le_bytes(*time)));
        record.since.get_or_insert(age);
        record.last_failure.get_or_insert_with(|| text.clone());
        record.note = Some(text);
    }
    Ok(())
}

fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}
