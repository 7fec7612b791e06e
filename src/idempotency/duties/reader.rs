//! Who may read the response to a unique key.
//!
//! The record's fingerprint is that of the payload, and a [`ReaderMark`] behind it. A leader with another mark than its record *seals* its
//! response and its checkpoint with its own. `claim/unique.rs` says what each caller gets.

use crate::store::Response;

/// Begins a response or a checkpoint that is for another reader. No record of `http` begins so. The mark's length and the mark follow.
pub(crate) const SEALED: &[u8] = b"\x02sealed";

/// So many bytes of a fingerprint are the payload's.
const PAYLOAD: usize = 16;

/// Who may read a response: whether the server has verified the caller, and a hash of its credentials.
pub(crate) type ReaderMark = [u8; 17];

/// A record with another fingerprint, as a caller meets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Met {
    /// It is this caller's, so the payload is another one.
    Own,
    /// Both are verified users, and not the same.
    AnotherUser,
    /// It may be the same person.
    Unsure { is_same_payload: bool },
}

/// How a caller with one fingerprint stands to a record with another.
pub(crate) fn meet(mine: &[u8], stored: &[u8]) -> Met {
    let ((payload, mark), (stored_payload, stored_mark)) = (split(mine), split(stored));
    match (mark, stored_mark) {
        _ if mark == stored_mark => Met::Own,
        ([1, ..], [1, ..]) => Met::AnotherUser,
        _ => Met::Unsure { is_same_payload: payload == stored_payload },
    }
}

/// Whether the caller with this fingerprint is a verified user.
pub(crate) fn is_verified(fingerprint: &[u8]) -> bool {
    matches!(split(fingerprint).1, [1, ..])
}

/// Whether a fingerprint says who may read the response.
pub(crate) fn has_mark(fingerprint: &[u8]) -> bool {
    !split(fingerprint).1.is_empty()
}

/// The payload's part of a fingerprint, and the mark. A caller without credentials has an empty one.
pub(in crate::idempotency) fn split(fingerprint: &[u8]) -> (&[u8], &[u8]) {
    fingerprint.split_at(PAYLOAD.min(fingerprint.len()))
}

/// What a caller gets in place of a response that isn't for it.
pub(crate) fn carried_out() -> Response {
    Response::new(409, &[SEALED, &[0]].concat())
}

/// The mark of a sealed response, and the response.
pub(crate) fn unseal(sealed: &Response) -> Option<(&[u8], Response)> {
    let (mark, data) = open(sealed.data())?;
    (!data.is_empty()).then(|| (mark, Response::new(sealed.status(), data)))
}

pub(super) fn seal(mark: &[u8], data: &[u8]) -> Vec<u8> {
    [SEALED, &[u8::try_from(mark.len()).expect("a mark is short")], mark, data].concat()
}

/// The mark and the data, if they are sealed.
pub(in crate::idempotency) fn open(sealed: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = sealed.strip_prefix(SEALED)?.split_first()?;
    rest.split_at_checked(usize::from(*len))
}
