//! Decides which caller may read the response to a unique key.
//!
//! The record's fingerprint consists of the payload's fingerprint and a [`ReaderMark`], which
//! identifies the caller that may read the response. A later leader of the record may have another
//! mark. That leader *seals* its response and its checkpoint by prefixing them with its own mark.
//! `hook/unique.rs` lists the result for each caller.

use super::record;
use crate::store::Response;

/// The prefix of a sealed response or checkpoint. The mark's length and the mark follow it. No
/// other HTTP record starts with this prefix.
pub(crate) const SEALED: &[u8] = b"\x02sealed";

/// The prefix of a [`withhold`] result that contains the response. The status and the data follow
/// it. Such a result is never stored.
pub(super) const WITHHELD: &[u8] = b"\x03withheld";

/// The length of the payload's part of a fingerprint.
const PAYLOAD_LEN: usize = 16;

/// Identifies a reader: one byte that says whether the server has verified the caller, and a hash
/// of its credentials.
pub(crate) type ReaderMark = [u8; 17];

/// How a caller relates to a record's reader, when the caller's fingerprint differs from the
/// record's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReaderMatch {
    /// The reader is this caller, so the payload differs.
    Same,
    /// The caller and the reader are two different verified users.
    AnotherUser,
    /// The credentials differ, but may belong to the same person.
    Unsure { is_same_payload: bool },
}

/// Compares a caller's fingerprint with a record's.
pub(crate) fn compare(requested: &[u8], stored: &[u8]) -> ReaderMatch {
    let (payload, mark) = split(requested);
    let (stored_payload, stored_mark) = split(stored);
    match (mark, stored_mark) {
        _ if mark == stored_mark => ReaderMatch::Same,
        ([1, ..], [1, ..]) => ReaderMatch::AnotherUser,
        _ => ReaderMatch::Unsure { is_same_payload: payload == stored_payload },
    }
}

/// Returns whether the caller with this fingerprint is a verified user.
pub(crate) fn is_verified(fingerprint: &[u8]) -> bool {
    matches!(split(fingerprint).1, [1, ..])
}

/// Returns whether a fingerprint has a reader mark.
pub(crate) fn has_mark(fingerprint: &[u8]) -> bool {
    !split(fingerprint).1.is_empty()
}

/// Splits a fingerprint into the payload's part and the mark, which is empty for a caller without
/// credentials.
pub(super) fn split(fingerprint: &[u8]) -> (&[u8], &[u8]) {
    fingerprint.split_at(PAYLOAD_LEN.min(fingerprint.len()))
}

/// Returns the substitute for a response that the caller may not read.
pub(crate) fn carried_out() -> Response {
    Response::new(409, &[SEALED, &[0]].concat())
}

/// Returns the substitute for a response whose payload matches the request, but whose reader mark
/// doesn't.
///
/// A reader mark covers the exact cookies, whereas a credentials mark (`credentials.rs`) allows
/// some changes. If the response has a credentials mark, the substitute therefore contains the
/// response. It counts as [`carried_out`] for everything except a replay in which that mark takes
/// precedence.
pub(crate) fn withhold(response: &Response) -> Response {
    let stored = record::read(response.status(), response.data());
    if !stored.is_ok_and(|stored| stored.credentials_mark().is_some()) {
        return carried_out();
    }
    Response::new(409, &[WITHHELD, &response.status().to_le_bytes(), response.data()].concat())
}

/// Returns the status and the data of the response inside a result of [`withhold`].
pub(super) fn open_withheld(data: &[u8]) -> Option<(i32, &[u8])> {
    let (status, data) = data.strip_prefix(WITHHELD)?.split_first_chunk()?;
    Some((i32::from_le_bytes(*status), data))
}

/// Splits a sealed response into its mark and the original response. Returns `None` if the response
/// isn't sealed.
pub(crate) fn unseal(sealed: &Response) -> Option<(&[u8], Response)> {
    let (mark, data) = open(sealed.data())?;
    (!data.is_empty()).then(|| (mark, Response::new(sealed.status(), data)))
}

pub(super) fn seal(mark: &[u8], data: &[u8]) -> Vec<u8> {
    [SEALED, &[u8::try_from(mark.len()).expect("a marker is within the length limit")], mark, data]
        .concat()
}

/// Splits sealed bytes into their mark and the original data. Returns `None` if the bytes aren't
/// sealed.
pub(super) fn open(sealed: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = sealed.strip_prefix(SEALED)?.split_first()?;
    rest.split_at_checked(usize::from(*len))
}
