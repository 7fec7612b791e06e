//! Copies a unique key's record to the caller's *own name*, which is the record name that is
//! derived from the caller's identity as well as from the key. Processes of earlier releases look
//! for the record only under that name.
//!
//! The record's leader also claims the own name before its work starts, so an old and a new process
//! never both execute the request:
//!
//! | the caller's own name has | the leader |
//! |-|-|
//! | no record, or one that allows another attempt | claims it as the copy, and later settles the copy like the shared record |
//! | a record of an earlier release, or a verified user's separate record | releases its lead of the shared record, and continues with that record |
//! | a copy from an earlier execution | ignores that copy, so that operators can free a key by evicting only the shared record |
//!
//! A verified user claims its own name even after the [lookback period](super::Lookback). If
//! another user held the shared record earlier, this user's request was stored under its own name,
//! and must still be found after the shared record is released.
//!
//! A copy's lease is never renewed. After a crash or an unknown outcome, the copy stays in progress
//! for [`LEASE`], and earlier releases don't execute the request during that time. All leaders of
//! this release claim the copy with the same token, so a copy in progress never blocks them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Fallbacks;
use crate::error::Error;
use crate::http::headers::{HeaderField, REPLAYED};
use crate::http::problem::Problem;
use crate::http::reader::{is_verified, split};
use crate::http::record::{self, Stored};
use crate::idempotency::internal::{ClaimRequest, RecordWriter, internal_claim, retention};
use crate::store::{
    Claim, Claimed, Grant, Held, Record, RecordKey, RecordState, Release, Response, Store, Token,
};

const LEASE: Duration = Duration::from_secs(28 * 24 * 3600);

/// The header that identifies a copy. It is the first header of the copy's response. Clients never
/// see it, because earlier releases overwrite this header in a replay.
const MARKER: HeaderField<'static> = (REPLAYED.as_bytes(), b"copy");

/// Claims the copy after a request has been granted the lead of a unique key.
pub(in crate::http) struct CopyClaim<'a> {
    pub store: &'a dyn Store,
    pub writer: &'a mut dyn RecordWriter,
    pub request: &'a ClaimRequest,
    pub fallbacks: Option<&'a Fallbacks>,
    pub in_lookback: bool,
    pub deadline: Instant,
}

pub(in crate::http) enum CopyOutcome {
    /// The lead needs no copy.
    Skipped,
    /// The lead has claimed the copy, and received this grant.
    Claimed(RecordCopy, Grant),
    /// The request already has a record under this name.
    Found(Arc<RecordKey>),
}

/// A copy that a lead holds.
pub(in crate::http) struct RecordCopy {
    key: Arc<RecordKey>,
    held: Held,
}

impl CopyClaim<'_> {
    /// Claims `own`, the caller's own name. `claim` is the claim with which the request was granted
    /// the shared record.
    pub fn run(mut self, own: &Arc<RecordKey>, claim: &Claim<'_>) -> Result<CopyOutcome, Error> {
        if !self.in_lookback && !is_verified(claim.fingerprint.unwrap_or_default()) {
            return Ok(CopyOutcome::Skipped);
        }
        let key = &self.request.key;
        let fallbacks = self.fallbacks.filter(|_| self.in_lookback).into_iter();
        let names = fallbacks.flat_map(|it| it.caller_names.iter().chain(&it.legacy_names));
        for name in names.filter(|&name| *name != **own && *name != **key) {
            if self.has_original(name)? {
                // The own name takes precedence, because another caller may have used one of this
                // caller's previous names.
                let has_own = own != key && self.has_original(own)?;
                let name = if has_own { Arc::clone(own) } else { Arc::new(name.clone()) };
                return Ok(CopyOutcome::Found(name));
            }
        }
        if own == key {
            return Ok(CopyOutcome::Skipped);
        }
        let token = token_of(own);
        let plain = internal_claim(token, claim.fingerprint.map(|it| split(it).0), Some(LEASE));
        let keep = Some(retention(self.request.ttl));
        let is_leftover =
            match self.writer.claim(own, &Claim { keep, take_over: claim.take_over, ..plain })? {
                Claimed::Lead(grant) => {
                    let key = Arc::clone(own);
                    let held = Held { token, epoch: grant.epoch };
                    return Ok(CopyOutcome::Claimed(RecordCopy { key, held }, grant));
                }
                Claimed::Completed(response) => has_marker(&response),
                Claimed::Mismatch => {
                    let response = self.store.read(own, self.deadline)?.and_then(|it| it.response);
                    response.as_ref().is_some_and(has_marker)
                }
                Claimed::InProgress { .. } | Claimed::Unknown => false,
            };
        Ok(if is_leftover { CopyOutcome::Skipped } else { CopyOutcome::Found(Arc::clone(own)) })
    }

    /// Returns whether a name has a record that isn't a copy.
    fn has_original(&mut self, name: &RecordKey) -> Result<bool, Error> {
        match self.store.read(name, self.deadline)? {
            Some(record) if record.binds_key() => Ok(!self.is_copy(&record)?),
            _ => Ok(false),
        }
    }

    /// Returns whether a record is a copy. A copy in progress can be recognised only by its token,
    /// which the store doesn't reveal. This method therefore probes the record with a claim,
    /// because a claim with the same token is granted the existing lead.
    fn is_copy(&mut self, record: &Record) -> Result<bool, Error> {
        if record.state != RecordState::InProgress {
            return Ok(record.response.as_ref().is_some_and(has_marker));
        }
        let token = token_of(&record.key);
        let claim = internal_claim(token, record.fingerprint.as_deref(), Some(LEASE));
        let Claimed::Lead(grant) = self.writer.claim(&record.key, &claim)? else {
            return Ok(false);
        };
        let is_new = grant.epoch != record.epoch;
        if is_new {
            // The record was released after it was read, so the probe became a real claim.
            let cancel =
                Release::Cancel { successor: false, keep: record.expires_in.unwrap_or(LEASE) };
            let _ = self.writer.release(&record.key, Held { token, epoch: grant.epoch }, cancel)?;
        }
        Ok(!is_new)
    }
}

impl RecordCopy {
    /// Completes the copy, after the shared record has been completed. If the outcome is unknown,
    /// the copy stays in progress instead, so that operators have only one record to resolve.
    pub fn complete(
        &self,
        writer: &mut dyn RecordWriter,
        response: &Response,
        ttl: Duration,
    ) -> Result<(), Error> {
        if record::is_undecided(response) {
            return Ok(());
        }
        writer.complete(&self.key, self.held, &with_marker(response), ttl).map(drop)
    }

    /// Releases the copy. This must precede the release of the shared record, whose next leader
    /// claims the copy. A copy is never abandoned, because it would then lose the token that
    /// identifies it as a copy.
    pub fn release(&self, writer: &mut dyn RecordWriter, release: Release) -> Result<(), Error> {
        let Release::Cancel { keep, .. } = release else { return Ok(()) };
        writer.release(&self.key, self.held, Release::Cancel { successor: false, keep }).map(drop)
    }
}

impl Stored<'_> {
    /// Returns whether this response was stored only for earlier releases.
    pub fn is_copy(&self) -> bool {
        self.fields.first() == Some(&MARKER)
    }
}

/// Returns the token with which every leader claims the copy under this name.
fn token_of(name: &RecordKey) -> Token {
    Token(name.id().0)
}

fn has_marker(response: &Response) -> bool {
    record::read(response.status(), response.data()).is_ok_and(|it| it.is_copy())
}

fn with_marker(response: &Response) -> Response {
    let Ok(stored) = record::read(response.status(), response.data()) else {
        // A response that was stored without headers can't carry the marker, so the copy gets a
        // rejection instead.
        let content_type = (&b"content-type"[..], &b"text/plain"[..]);
        let text = Problem::RecordCorrupt.detail();
        return Response::new(409, &record::write([MARKER, content_type], text.as_bytes()));
    };
    let fields = [MARKER].into_iter().chain(stored.fields);
    Response::new(response.status(), &record::write(fields, stored.body))
}
