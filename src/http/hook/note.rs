//! Stores a *note* that describes a lead's request, so that operators can identify the request if
//! its outcome stays unknown, even after a crash.
//!
//! With `at_most_once`, the leader writes the note after its claim and before its work. Any other
//! lead that can block its key leaves that to a worker thread: see `delayed_note.rs`.
//!
//! The note is stored as a separate record, because the lead's own record has no spare field: the
//! fingerprint is compared with those of other requests, and the checkpoint is passed to the next
//! leader.
//!
//! | the lead | its note |
//! |-|-|
//! | is completed or cancelled | is deleted |
//! | is completed with a response for an unknown outcome | expires with that response |
//! | is abandoned or lost | stays until the record is evicted or recovered, for at most [`MAX_AGE`] |

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::error::Error;
use crate::http::record::is_undecided;
use crate::idempotency::internal::{Call, Notes, SettledLead, Settlement, Timing, internal_claim};
use crate::store::{Claim, Claimed, Held, RecordKey, Release, Token};

/// The lease of a note. If the lead's record is deleted and its note is left behind, this lease
/// limits the note's lifetime.
const MAX_AGE: Duration = Duration::from_hours(366 * 24);

/// What happens to the note of a settled lead: see the table above.
#[derive(Clone, Copy)]
pub(super) enum NoteEnd {
    Keep,
    Expire(Duration),
    Delete(Timing),
    /// The leader took over from a lost one. If its own write of the note failed, the lost leader's
    /// note is still stored, so the note is deleted regardless of its token.
    Evict(Timing),
}

impl NoteEnd {
    pub fn of(lead: &SettledLead<'_>) -> Self {
        match lead.settlement {
            Settlement::Abandoned => Self::Keep,
            Settlement::Completed(response, ttl) if is_undecided(response) => Self::Expire(ttl),
            Settlement::Completed(..) if lead.has_recovered => Self::Evict(lead.timing),
            Settlement::Completed(..) | Settlement::Cancelled => Self::Delete(lead.timing),
        }
    }
}

pub(super) struct RequestNote {
    text: Arc<str>,
    /// Set after the note has been sent to the store. The value is the note's epoch, or `None` if
    /// the store didn't confirm the write.
    sent: OnceLock<Option<u64>>,
}

impl RequestNote {
    pub fn new(text: Arc<str>) -> Self {
        Self { text, sent: OnceLock::new() }
    }

    pub fn was_sent(&self) -> bool {
        self.sent.get().is_some()
    }

    /// Stores the note with the lead's token, replacing the note of an earlier leader.
    pub async fn write(
        &self,
        notes: &Notes,
        record: &RecordKey,
        token: Token,
        lease: Option<Duration>,
    ) {
        let key = Notes::key_of(record);
        if notes.is_backing_off(&key) {
            return;
        }
        let call = notes.start_call(lease);
        let epoch = notes.try_call(&call, &key, self.claim(&call, &key, token)).await;
        let _ = self.sent.set(epoch.flatten());
    }

    /// Deletes the note or shortens its lease. The note must have been sent to the store.
    pub async fn finish(&self, notes: &Notes, record: &RecordKey, token: Token, end: NoteEnd) {
        let key = Notes::key_of(record);
        let held = self.sent.get().copied().flatten().map(|epoch| Held { token, epoch });
        let call = notes.start_call(None);
        match end {
            NoteEnd::Keep => {}
            NoteEnd::Expire(ttl) => {
                if let Some(held) = held {
                    let lease = Some(ttl.min(MAX_AGE));
                    let _ = notes.try_call(&call, &key, call.renew(&key, held, lease)).await;
                }
            }
            NoteEnd::Evict(timing) => notes.evict(record, timing).await,
            NoteEnd::Delete(timing) => {
                let delete = async {
                    let Some(held) = held else { return call.withdraw(&key, token).await };
                    let cancel = Release::Cancel { successor: false, keep: Duration::ZERO };
                    call.release(&key, held, cancel).await.map(drop)
                };
                if timing == Timing::Deferred || notes.try_call(&call, &key, delete).await.is_none()
                {
                    notes.withdraw_later(key.clone(), token);
                }
            }
        }
    }

    /// Claims the note's record, and returns its epoch.
    async fn claim(
        &self,
        call: &Call<'_>,
        key: &RecordKey,
        token: Token,
    ) -> Result<Option<u64>, Error> {
        let bytes = Notes::encode(&self.text);
        let claim = internal_claim(token, Some(&bytes), Some(MAX_AGE));
        let claim = Claim { keep: Some(Duration::ZERO), take_over: true, ..claim };
        let mut claimed = call.claim(key, &claim).await?;
        if !matches!(claimed, Claimed::Lead(_)) {
            call.evict(key).await?;
            claimed = call.claim(key, &claim).await?;
        }
        Ok(if let Claimed::Lead(grant) = claimed { Some(grant.epoch) } else { None })
    }
}
