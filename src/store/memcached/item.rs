//! The encoding of a record as a memcached value.
//!
//! | Bytes | Field |
//! |-|-|
//! | 1 | Format version: 1 |
//! | 1 | State: 0 in progress, 1 completed, 2 released, 3 tombstone |
//! | 16 | Token of the last lead |
//! | 8 | Epoch |
//! | 4 | Attempt |
//! | 8 | Lease in ns; all ones for none |
//! | 8 | Retention after the lease in ns; all ones to retain until settled |
//! | 8 | Expiry in µs since the Unix epoch; all ones for never or not yet known; 0 if not retained |
//! | 4 | Response status; while in progress, -1 if the key was forgotten |
//! | 4 | Number of heartbeats and checkpoints by the leader |
//! | 1 | 1 if another process waits |
//! | 5 × (4 + n) | Scope, key, fingerprint, checkpoint, body: length (all ones if absent), bytes |
//! | 16 | Checksum: the [`Fingerprint`] of all preceding bytes |
//!
//! Numbers are little-endian, and nothing follows the checksum. A value that does not match this
//! format exactly is rejected as truncated, corrupted or written by another program.

use std::time::Duration;

use super::wall;
use crate::fingerprint::Fingerprint;
use crate::platform::clock::{self, ENDLESS, Nanos};
use crate::store::common::expiry_grace::grace;
use crate::store::{Held, RecordKey, RecordState, Response, Token};

const VERSION: u8 = 1;
const NONE: u32 = u32::MAX;
const CHECKSUM: usize = 16;
/// Lifetime of a tombstone, chosen to exceed the time for which a network can delay a request.
const TOMBSTONE_TTL: Duration = Duration::from_secs(60);
/// Status of a record that was forgotten while in progress.
const FORGOTTEN: i32 = -1;
/// Memcached interprets a larger expiration time as a Unix timestamp instead of a duration.
const MAX_RELATIVE_EXPTIME: i32 = 30 * 24 * 3600;
/// The states, indexed by their encoded value.
const STATES: [Option<RecordState>; 4] = [
    Some(RecordState::InProgress),
    Some(RecordState::Completed),
    Some(RecordState::Released),
    None,
];

/// A decoded record that borrows its byte fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Item<'a> {
    /// `None` for a tombstone, which preserves only the epoch of a record that was cancelled,
    /// forgotten or evicted.
    pub state: Option<RecordState>,
    pub held: Held,
    pub attempt: u32,
    /// How long the lead is protected after each write of the record.
    pub lease: Nanos,
    /// How long the record is retained after its lease expires.
    pub keep: Nanos,
    /// The wall-clock time at which the record expires. For an in-progress record this is
    /// [`wall::NEVER`], and `lease` and `keep` determine the expiry instead.
    pub expires: wall::Time,
    pub status: i32,
    /// Heartbeat counter. Only the leader changes it, so a change proves that the leader is alive.
    pub heartbeats: u32,
    /// Whether another process waits for the record.
    pub watched: bool,
    pub scope: &'a [u8],
    pub key: &'a [u8],
    pub fingerprint: Option<&'a [u8]>,
    pub checkpoint: Option<&'a [u8]>,
    pub body: Option<&'a [u8]>,
}

/// The reason why a value cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DecodeError {
    /// The value has the format of a newer release.
    Version(u8),
    Corrupt,
}

impl<'a> Item<'a> {
    /// Creates a tombstone, which replaces a deleted record and preserves only its epoch. The
    /// tombstone is retained for [`TOMBSTONE_TTL`], so that the `add` of a delayed claim fails.
    pub fn tombstone(key: &'a RecordKey, held: Held, now: wall::Time) -> Self {
        Self {
            state: None,
            held,
            attempt: 0,
            lease: 0,
            keep: 0,
            expires: wall::after(now, TOMBSTONE_TTL),
            status: 0,
            heartbeats: 0,
            watched: false,
            scope: key.scope(),
            key: key.key(),
            fingerprint: None,
            checkpoint: None,
            body: None,
        }
    }

    /// Marks an in-progress record as forgotten. Only the callers that are already waiting will get
    /// the response.
    pub fn forgotten(self) -> Self {
        Self { status: FORGOTTEN, ..self }
    }

    pub fn is_forgotten(&self) -> bool {
        self.state == Some(RecordState::InProgress) && self.status == FORGOTTEN
    }

    /// Returns the epoch that new followers wait for. If the key was forgotten, this is higher than
    /// the current epoch, so new followers wait for the next leader.
    pub fn followed_epoch(&self) -> u64 {
        self.held.epoch + u64::from(self.is_forgotten())
    }

    /// Abandons the lead. The lease is set to zero, so every process considers it expired
    /// immediately. The token is cleared, so a renewal that is still in flight cannot revive the
    /// lead.
    pub fn abandoned(self) -> Self {
        let held = Held { token: Token::NOBODY, ..self.held };
        Self { held, lease: 0, watched: false, ..self }
    }

    /// Returns the memcached expiration time for a write of this item at `now`.
    pub fn exptime(&self, now: wall::Time) -> i32 {
        match self.state {
            // An in-progress record never gets an absolute expiration time. If the client's clock
            // were behind the server's, the item could expire immediately.
            Some(RecordState::InProgress) => {
                match exptime(self.lease.saturating_add(self.keep), now) {
                    MAX_RELATIVE_EXPTIME.. => 0,
                    seconds => seconds,
                }
            }
            _ => exptime(wall::until(now, self.expires), now),
        }
    }

    /// Returns whether the record has expired. For an in-progress record, `unchanged` is how long
    /// this process has seen no heartbeat.
    pub fn is_expired(&self, unchanged: Nanos, now: wall::Time) -> bool {
        match self.state {
            Some(RecordState::InProgress) => {
                let lifetime = self.lease.saturating_add(self.keep);
                lifetime != ENDLESS && unchanged >= lifetime
            }
            _ => wall::until(now, self.expires) == 0,
        }
    }

    /// Returns whether the lease is still valid, in which case no other caller can take over.
    pub fn is_live(&self, unchanged: Nanos) -> bool {
        self.state == Some(RecordState::InProgress) && unchanged < self.lease
    }

    pub fn lease_left(&self, unchanged: Nanos) -> Option<Duration> {
        time_left(self.lease, unchanged).filter(|_| self.state == Some(RecordState::InProgress))
    }

    pub fn expires_in(&self, unchanged: Nanos, now: wall::Time) -> Option<Duration> {
        match self.state {
            Some(RecordState::InProgress) => {
                time_left(self.lease.saturating_add(self.keep), unchanged)
            }
            _ => time_left(wall::until(now, self.expires), 0),
        }
    }

    pub fn response(&self) -> Option<Response> {
        self.body.map(|body| Response::new(self.status, body))
    }

    pub fn encode(&self) -> Vec<u8> {
        let state = STATES.iter().position(|state| *state == self.state).unwrap_or_default();
        let fields =
            [Some(self.scope), Some(self.key), self.fingerprint, self.checkpoint, self.body];
        // The fixed fields, lengths and checksum take fewer than 128 bytes.
        let capacity = 128 + fields.iter().flatten().map(|field| field.len()).sum::<usize>();
        let mut bytes = Vec::with_capacity(capacity);
        bytes.extend([VERSION, state.to_le_bytes()[0]]);
        bytes.extend(self.held.token.0);
        bytes.extend(self.held.epoch.to_le_bytes());
        bytes.extend(self.attempt.to_le_bytes());
        bytes.extend(self.lease.to_le_bytes());
        bytes.extend(self.keep.to_le_bytes());
        bytes.extend(self.expires.to_le_bytes());
        bytes.extend(self.status.to_le_bytes());
        bytes.extend(self.heartbeats.to_le_bytes());
        bytes.push(u8::from(self.watched));
        for field in fields {
            // No server accepts a field this long, so a clamped length is never stored.
            let len = field.map_or(NONE, |field| u32::try_from(field.len()).unwrap_or(NONE - 1));
            bytes.extend(len.to_le_bytes());
            bytes.extend(field.unwrap_or_default());
        }
        let sum = *Fingerprint::of([&bytes]).as_bytes();
        bytes.extend(sum);
        bytes
    }

    /// Decodes a value from the server and verifies its checksum.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        match bytes.first() {
            Some(&VERSION) => {}
            // The value may be valid in a newer format.
            Some(&version) if version > VERSION => return Err(DecodeError::Version(version)),
            _ => return Err(DecodeError::Corrupt),
        }
        let (rest, sum) = bytes.split_last_chunk::<CHECKSUM>().ok_or(DecodeError::Corrupt)?;
        if Fingerprint::of([rest]).as_bytes() != sum {
            return Err(DecodeError::Corrupt);
        }
        Self::decode_trusted(bytes)
    }

    /// Decodes a value that this process encoded. The checksum is not verified, because that step
    /// accounts for two thirds of the decoding time.
    pub fn decode_trusted(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let rest = bytes.len().checked_sub(CHECKSUM).and_then(|len| bytes.get(1..len));
        let mut fields = Fields(rest.ok_or(DecodeError::Corrupt)?);
        let item = fields.item().ok_or(DecodeError::Corrupt)?;
        let completed = item.state == Some(RecordState::Completed);
        if !fields.0.is_empty() || completed != item.body.is_some() {
            return Err(DecodeError::Corrupt);
        }
        Ok(item)
    }
}

/// Returns the memcached expiration time for an item that must live for `lifetime`. The result is a
/// number of seconds from now, or a Unix timestamp if the lifetime exceeds 30 days. A result of 0
/// means that the item never expires.
fn exptime(lifetime: Nanos, now: wall::Time) -> i32 {
    if lifetime == ENDLESS {
        return 0;
    }
    // Add the grace period for followers, and a margin because the server counts whole seconds.
    let seconds = Duration::from_nanos(lifetime).as_secs() + grace().as_secs() + 2;
    let at = if seconds < MAX_RELATIVE_EXPTIME.unsigned_abs().into() {
        seconds
    } else {
        now / 1_000_000 + seconds
    };
    i32::try_from(at).unwrap_or(0)
}

fn time_left(span: Nanos, passed: Nanos) -> Option<Duration> {
    (span != ENDLESS).then(|| Duration::from_nanos(span.saturating_sub(passed)))
}

/// Converts a duration to its encoding in an item.
pub(super) fn span(duration: Option<Duration>) -> Nanos {
    duration.map_or(ENDLESS, clock::span)
}

/// The bytes that remain to be decoded.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn item(&mut self) -> Option<Item<'a>> {
        Some(Item {
            state: *STATES.get(usize::from(self.array::<1>()?[0]))?,
            held: Held { token: Token(self.array()?), epoch: u64::from_le_bytes(self.array()?) },
            attempt: u32::from_le_bytes(self.array()?),
            lease: u64::from_le_bytes(self.array()?),
            keep: u64::from_le_bytes(self.array()?),
            expires: u64::from_le_bytes(self.array()?),
            status: i32::from_le_bytes(self.array()?),
            heartbeats: u32::from_le_bytes(self.array()?),
            watched: match self.array()? {
                [0] => false,
                [1] => true,
                _ => return None,
            },
            scope: self.bytes()??,
            key: self.bytes()??,
            fingerprint: self.bytes()?,
            checkpoint: self.bytes()?,
            body: self.bytes()?,
        })
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (array, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*array)
    }

    /// Reads a length-prefixed field. Returns `Some(None)` if the field is absent.
    #[allow(clippy::option_option)] // the outer `None` means truncated input
    fn bytes(&mut self) -> Option<Option<&'a [u8]>> {
        let len = u32::from_le_bytes(self.array()?);
        if len == NONE {
            return Some(None);
        }
        let (bytes, rest) = self.0.split_at_checked(usize::try_from(len).ok()?)?;
        self.0 = rest;
        Some(Some(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some() -> Item<'static> {
        Item {
            state: Some(RecordState::Completed),
            held: Held { token: Token([7; 16]), epoch: u64::MAX - 1 },
            attempt: 3,
            lease: 30,
            keep: ENDLESS,
            expires: wall::NEVER,
            status: -1,
            heartbeats: 5,
            watched: true,
            scope: b"scope\0\r\n",
            key: b"",
            fingerprint: Some(b""),
            checkpoint: None,
            body: Some(b"body"),
        }
    }

    /// Recomputes the checksum of modified bytes.
    fn with_checksum(mut bytes: Vec<u8>) -> Vec<u8> {
        bytes.truncate(bytes.len() - CHECKSUM);
        let sum = *Fingerprint::of([&bytes]).as_bytes();
        bytes.extend(sum);
        bytes
    }

    /// Stored records have this layout, so it must remain readable.
    #[test]
    fn version_1_is_laid_out_as_documented() {
        let fixed = [
            &[1, 1][..],
            &[7; 16],
            &(u64::MAX - 1).to_le_bytes(),
            &[3, 0, 0, 0],
            &[30, 0, 0, 0, 0, 0, 0, 0],
            &[0xff; 16],
            &[0xff; 4],
            &[5, 0, 0, 0, 1],
            b"\x08\0\0\0scope\0\r\n",
            &[0; 4],
            &[0; 4],
            &[0xff; 4],
            b"\x04\0\0\0body",
        ]
        .concat();
        let encoded = some().encode();
        assert_eq!(encoded[..encoded.len() - CHECKSUM], fixed);
        assert_eq!(encoded, with_checksum(encoded.clone()));
    }

    #[test]
    fn rejects_truncated_modified_or_extended_values() {
        let whole = some().encode();
        for len in 0..whole.len() {
            assert_eq!(Item::decode(&whole[..len]), Err(DecodeError::Corrupt), "{len} bytes");
        }
        for index in 1..whole.len() {
            let mut changed = whole.clone();
            changed[index] ^= 1;
            assert_eq!(Item::decode(&changed), Err(DecodeError::Corrupt), "byte {index}");
        }
        let longer = [&whole[..], b"\0"].concat();
        assert_eq!(Item::decode(&longer), Err(DecodeError::Corrupt));
        assert_eq!(Item::decode(b"somebody else's"), Err(DecodeError::Version(b's')));
        assert_eq!(Item::decode(&[&[0], &whole[1..]].concat()), Err(DecodeError::Corrupt));
    }

    /// Invalid contents are rejected even if the checksum matches.
    #[test]
    fn rejects_invalid_contents() {
        let whole = some().encode();
        for len in 1..whole.len() - CHECKSUM {
            let cut = with_checksum([&whole[..len], &[0; CHECKSUM]].concat());
            assert_eq!(Item::decode(&cut), Err(DecodeError::Corrupt), "{len} bytes");
        }
        let state = |state: u8| {
            let mut bytes = whole.clone();
            bytes[1] = state;
            with_checksum(bytes)
        };
        for other in [0, 2, 4] {
            assert_eq!(Item::decode(&state(other)), Err(DecodeError::Corrupt), "state {other}");
        }
        let without_body = Item { body: None, ..some() }.encode();
        assert_eq!(Item::decode(&without_body), Err(DecodeError::Corrupt));
    }

    #[test]
    fn item_without_retention_is_expired_for_a_client_whose_clock_is_behind() {
        let now = wall::now();
        let item = Item { expires: wall::after(now, Duration::ZERO), ..some() };
        assert!(item.is_expired(0, now - 1));
        assert_eq!(item.exptime(now), 12, "followers must still be able to read the item");
    }

    #[test]
    fn exptime_exceeds_retention() {
        const SECOND: Nanos = 1_000_000_000;
        const DAY: Nanos = 24 * 3600 * SECOND;
        let exptime = |lifetime| exptime(lifetime, wall::now());
        assert_eq!(exptime(ENDLESS), 0);
        assert_eq!(exptime(0), 12);
        assert_eq!(exptime(3 * SECOND / 2), 13);
        // Beyond 30 days, memcached would interpret a duration as a timestamp.
        let late = u64::try_from(exptime(31 * DAY)).unwrap();
        assert!(late > wall::now() / 1_000_000 + 31 * 24 * 3600);
        assert_eq!(exptime(100 * 365 * DAY), 0);
        assert_eq!(exptime(ENDLESS - 1), 0);
        let lead = |keep| {
            Item { state: Some(RecordState::InProgress), keep, ..some() }.exptime(wall::now())
        };
        assert_eq!(lead(3 * SECOND), 15);
        assert_eq!(lead(31 * DAY), 0, "the item of a lead must not depend on the wall clock");
    }
}
