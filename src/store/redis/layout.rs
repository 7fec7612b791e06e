//! The client side of the record encoding. The scripts fill in fields that need the server's clock.
//! The full format is described in `mod.rs`.

use std::time::Duration;

use super::MAX_MICROS;
use crate::store::{Claim, Held, RecordKey};

/// The format version, which is the first byte of a record.
pub(super) const FORMAT: char = '2';
/// Length of the fixed header. The scope and key follow it.
pub(super) const HEAD: usize = 63;

/// Encodes the record for a first attempt. The script replaces the zero epoch, and converts the
/// lease from a duration to an end time.
pub(super) fn encode_first_attempt(key: &RecordKey, claim: &Claim<'_>) -> Vec<u8> {
    let name = 4 + key.scope().len() + key.key().len();
    let fingerprint_len = claim.fingerprint.map_or(0, |bytes| 1 + bytes.len());
    let mut record = Vec::with_capacity(HEAD + name + fingerprint_len);
    let mut put = |bytes: &[u8]| record.extend_from_slice(bytes);
    put(&encode_prefix(b'P', 0));
    put(&len(name));
    put(&len(fingerprint_len));
    put(&(-1_i32).to_le_bytes());
    put(&0_u64.to_le_bytes());
    put(&claim.token.0);
    put(&1_u32.to_le_bytes());
    put(&to_micros(claim.lease).to_le_bytes());
    put(&to_micros(claim.keep).to_le_bytes());
    put(&len(key.scope().len()));
    put(key.scope());
    put(key.key());
    if let Some(bytes) = claim.fingerprint {
        put(b"=");
        put(bytes);
    }
    record
}

/// Encodes the bytes that precede the length fields. The flag for waiting processes is cleared.
pub(super) fn encode_prefix(state: u8, status: i32) -> [u8; 7] {
    let [a, b, c, d] = status.to_le_bytes();
    [FORMAT as u8, state, b'0', a, b, c, d]
}

/// Encodes the epoch and token.
pub(super) fn encode_lead(held: Held) -> Vec<u8> {
    [&held.epoch.to_le_bytes()[..], &held.token.0].concat()
}

/// Encodes the start of the name field, which is the same for every record in `scope`.
pub(super) fn encode_scope(scope: &[u8]) -> Vec<u8> {
    [&len(scope.len())[..], scope].concat()
}

/// Returns the end of the lease as the time since the Unix epoch. Returns `None` unless the header
/// belongs to an in-progress record that has a lease and never expires.
pub(super) fn blocking_lease_end(head: &[u8]) -> Option<Duration> {
    let number = |at: usize| Some(i64::from_le_bytes(head.get(at..at + 8)?.try_into().ok()?));
    let ends = number(47)?;
    let keep = number(55)?;
    let ends = Duration::from_micros(u64::try_from(ends).ok()?);
    (head.get(1) == Some(&b'P') && keep < 0).then_some(ends)
}

/// Returns whether the header belongs to a completed record with this status.
pub(super) fn has_status(head: &[u8], status: i32) -> bool {
    head.get(1) == Some(&b'C') && head.get(3..7) == Some(&status.to_le_bytes())
}

/// Converts a lease or retention to microseconds, or -1 for none. Rounds up, so that the period
/// never ends early.
pub(super) fn to_micros(time: Option<Duration>) -> i64 {
    let micros = |time: Duration| time.as_nanos().div_ceil(1000).min(MAX_MICROS);
    time.map_or(-1, |time| i64::try_from(micros(time)).expect("it is capped"))
}

fn len(bytes: usize) -> [u8; 4] {
    u32::try_from(bytes).unwrap_or(u32::MAX).to_le_bytes() // No valid record is this long.
}
