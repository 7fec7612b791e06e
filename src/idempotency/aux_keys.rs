//! Keys of the auxiliary records that a table stores beside a key's own record.
//!
//! Each is an ordinary record in a scope that the library reserves, and its key is the ID of the
//! record that it belongs to. They therefore need no support from any store or schema.

use std::time::Duration;

use crate::fingerprint::Fingerprint;
use crate::store::{Claim, RecordKey, Token};

#[derive(Clone, Copy)]
pub(super) enum AuxRecord {
    /// The message of the last failed attempt: see `leases/failure.rs`.
    Failure,
    /// The description of a lead for operators: see `leases/notes.rs`.
    Note,
    /// A copy of a response that outlasts its TTL: see `stale.rs`.
    StaleCopy,
    /// The lead of a caller that computes a replacement for the response: see `replace.rs`.
    Guard,
}

impl AuxRecord {
    pub fn key_of(self, record: &RecordKey) -> RecordKey {
        RecordKey::new(self.scope_of(record.scope()), record.id().0).expect("the scope is short")
    }

    /// All kinds but failures have one auxiliary scope per scope, so that they can be evicted with
    /// it.
    pub fn scope_of(self, scope: &[u8]) -> Vec<u8> {
        let scoped = |kind: &[u8]| [kind, Fingerprint::of([scope]).as_bytes()].concat();
        match self {
            Self::Failure => b"\0onceflight: failures".to_vec(),
            Self::Note => scoped(b"\0onceflight: notes"),
            Self::StaleCopy => scoped(b"\0onceflight: stale"),
            Self::Guard => scoped(b"\0onceflight: guards"),
        }
    }
}

/// Returns a claim for the library's own use. It neither follows nor takes over, and its record is
/// kept for as long as its lease.
pub(crate) fn internal_claim(
    token: Token,
    fingerprint: Option<&[u8]>,
    lease: Option<Duration>,
) -> Claim<'_> {
    Claim {
        token,
        fingerprint,
        lease,
        keep: lease,
        take_over: false,
        watch: false,
        following: None,
    }
}
