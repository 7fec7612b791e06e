//! Binary encoding shared by snapshots and database rows. All integers are little-endian.
//!
//! The header has 72 bytes in version 1, and 76 or 84 bytes in version 2:
//!
//! | Offset | Bytes | Field |
//! |-|-|-|
//! | 0 | 8 | `1flight` and a line feed |
//! | 8 | 4 | version: 2 if any flag is set, otherwise 1 |
//! | 12 | 4 | window size |
//! | 16 | 4 | `max_sessions` |
//! | 20 | 4 | number of sessions |
//! | 24 | 8 | timeout, in milliseconds |
//! | 32, 40, 48 | 8 each | `max_response_len`, `max_session_bytes`, `max_bytes` |
//! | 56 | 8 | log time, in milliseconds |
//! | 64 | 8 | registration counter |
//! | 72 | 4 | flags (version 2 only) |
//! | 76 | 8 | highest count still accepted as an untagged incarnation (only with flag bit 3) |
//!
//! | Flag bit | Meaning |
//! |-|-|
//! | 0 | a full table rejects new clients |
//! | 1 | the limits have changed, so older replies may exceed them |
//! | 2 | the table has not seen a request yet |
//! | 3 | incarnations are tagged; see `incarnation.rs` |
//!
//! A session:
//!
//! | Bytes | Field |
//! |-|-|
//! | 1, n | client name: length, bytes |
//! | 1 | 1 if the client registered, 0 if its first request created the session |
//! | 1, n | nonce: length, bytes (only if the client registered) |
//! | 8 | registration count |
//! | 8 | log time of the last use, in milliseconds |
//! | 8 | floor: the lowest unacknowledged sequence number |
//! | 1 | number of replies |
//! | … | replies, in order of sequence number |
//!
//! A reply:
//!
//! | Bytes | Field |
//! |-|-|
//! | 1 | sequence number, as an offset from the floor |
//! | 1 | flags: 1 if there is a digest, 2 if the reply is a tombstone without data |
//! | 4 | status |
//! | 16 | digest, if any |
//! | 4, n | data: length, bytes (omitted for a tombstone) |
//!
//! Each snapshot and each row ends with an 8-byte checksum: the SipHash-2-4 of all preceding bytes,
//! with an all-zero key.

use std::hash::Hasher;

use siphasher::sip::SipHasher24;

use super::MAX_NAME;
use super::builder::{Limits, MAX_WINDOW};
use super::client::Session;
use super::incarnation::{Incarnations, Numbering};
use super::reply::SessionReply;
use crate::error::{Error, ErrorKind};
use crate::fingerprint::Fingerprint;

const MAGIC: &[u8; 8] = b"1flight\n";
const VERSION: u32 = 1;
/// The format version that is written if any flag is set, because version 1 has no field for them.
const VERSION_WITH_FLAGS: u32 = 2;

const REFUSE_WHEN_FULL: u32 = 1;
const LIMITS_CHANGED: u32 = 2;
const NEW: u32 = 4;
const TAGGED: u32 = 8;

/// Exclusive upper bound on decoded counters. A counter that starts below this bound cannot
/// overflow in practice.
pub(super) const MAX_COUNTER: u64 = 1 << 63;

const DIGEST: u8 = 1;
const TOO_LARGE: u8 = 2;

/// The table-wide state that precedes the sessions.
#[derive(Clone, Copy)]
pub(super) struct Header {
    pub limits: Limits,
    pub sessions: u32,
    pub clock: u64,
    pub incarnations: Incarnations,
    /// Whether cached replies may exceed `limits` because they predate a call to `set_limits`.
    pub limits_changed: bool,
}

impl Header {
    pub fn write(&self, to: &mut Vec<u8>) {
        let Limits { max_sessions, window, timeout, refuse_when_full, .. } = self.limits;
        let flags = if refuse_when_full { REFUSE_WHEN_FULL } else { 0 }
            | if self.limits_changed { LIMITS_CHANGED } else { 0 }
            | match self.incarnations.numbering {
                Numbering::New => NEW,
                Numbering::Counted => 0,
                Numbering::Tagged { .. } => TAGGED,
            };
        let version = if flags == 0 { VERSION } else { VERSION_WITH_FLAGS };
        to.extend_from_slice(MAGIC);
        for number in [version, window, max_sessions, self.sessions] {
            to.extend_from_slice(&number.to_le_bytes());
        }
        let Limits { max_response_len, max_session_bytes, max_bytes, .. } = self.limits;
        let numbers = [timeout, max_response_len, max_session_bytes, max_bytes];
        for number in numbers.into_iter().chain([self.clock, self.incarnations.count]) {
            to.extend_from_slice(&number.to_le_bytes());
        }
        if flags != 0 {
            to.extend_from_slice(&flags.to_le_bytes());
        }
        if let Numbering::Tagged { after } = self.incarnations.numbering {
            to.extend_from_slice(&after.to_le_bytes());
        }
    }

    pub fn read(from: &mut SessionReader<'_>) -> Result<Self, Error> {
        let version = from.version()?;
        let window = from.u32()?;
        let max_sessions = from.u32()?;
        let sessions = from.u32()?;
        let mut limits = Limits {
            max_sessions,
            window,
            timeout: from.u64()?,
            max_response_len: from.u64()?,
            max_session_bytes: from.u64()?,
            max_bytes: from.u64()?,
            refuse_when_full: false,
        };
        let clock = from.u64()?;
        let count = from.u64()?;
        let flags = if version == VERSION { 0 } else { from.u32()? };
        let known = REFUSE_WHEN_FULL | LIMITS_CHANGED | NEW | TAGGED;
        if version != VERSION && !(1..=known).contains(&flags) {
            return Err(format_error(
                "it has properties that this library doesn't know; upgrade the library",
            ));
        }
        limits.refuse_when_full = flags & REFUSE_WHEN_FULL != 0;
        let limits_changed = flags & LIMITS_CHANGED != 0;
        let numbering = match flags & (NEW | TAGGED) {
            0 => Numbering::Counted,
            NEW => Numbering::New,
            TAGGED => Numbering::Tagged { after: from.u64()? },
            _ => return Err(format_error("its incarnation flags contradict each other")),
        };
        let incarnations = Incarnations { count, numbering };
        let header = Self { limits, sessions, clock, incarnations, limits_changed };
        limits.check().map_err(|error| format_error(error.to_string()))?;
        if count >= MAX_COUNTER {
            return Err(format_error("its number of registrations is impossible"));
        }
        if sessions > max_sessions {
            return Err(format_error("it has more sessions than its max_sessions allows"));
        }
        Ok(header)
    }
}

impl Header {
    /// Returns the limits against which decoded replies are validated.
    fn reply_limits(&self) -> Limits {
        if !self.limits_changed {
            return self.limits;
        }
        let max_bytes = self.limits.max_bytes;
        Limits {
            window: MAX_WINDOW,
            max_response_len: max_bytes,
            max_session_bytes: max_bytes,
            ..self.limits
        }
    }
}

pub(super) fn write_session(session: &Session, to: &mut Vec<u8>) {
    write_name(session.client(), to);
    match &session.nonce {
        None => to.push(0),
        Some(nonce) => {
            to.push(1);
            write_name(nonce.get(), to);
        }
    }
    for number in [session.count, session.last_used, session.floor()] {
        to.extend_from_slice(&number.to_le_bytes());
    }
    let count = to.len();
    to.push(0);
    for (seq, reply) in session.replies() {
        to[count] += 1;
        write_reply(seq - session.floor(), reply, to);
    }
}

#[allow(clippy::cast_possible_truncation)] // Names have at most 255 bytes.
fn write_name(name: &[u8], to: &mut Vec<u8>) {
    debug_assert!(name.len() <= MAX_NAME);
    to.push(name.len() as u8);
    to.extend_from_slice(name);
}

#[allow(clippy::cast_possible_truncation)] // `offset` is below 64 and the length at most 2^31.
fn write_reply(offset: u64, reply: &SessionReply, to: &mut Vec<u8>) {
    let digest = reply.digest();
    let data = reply.data();
    let tombstone = reply.is_tombstone();
    let kind = if digest.is_empty() { 0 } else { DIGEST } | if tombstone { TOO_LARGE } else { 0 };
    to.extend_from_slice(&[offset as u8, kind]);
    to.extend_from_slice(&reply.status().to_le_bytes());
    to.extend_from_slice(digest);
    if !tombstone {
        to.extend_from_slice(&(data.len() as u32).to_le_bytes());
        to.extend_from_slice(data);
    }
}

/// Decodes a session and validates it against the table's header.
pub(super) fn read_session(
    from: &mut SessionReader<'_>,
    header: &Header,
) -> Result<Session, Error> {
    let Header { clock, incarnations, .. } = header;
    let limits = &header.reply_limits();
    let client = from.name()?;
    let nonce = match from.u8()? {
        0 => None,
        1 => Some(from.name()?),
        _ => return Err(format_error("a session has an unknown kind")),
    };
    let mut session = Session::new(client, nonce, from.u64()?);
    session.last_used = from.u64()?;
    let floor = from.u64()?;
    session.raise_floor(floor);
    if session.count == 0 || session.count > incarnations.count {
        return Err(format_error("a session has an impossible incarnation"));
    }
    if session.last_used > *clock {
        return Err(format_error("a session was used in the future"));
    }
    if floor == 0 || floor == u64::MAX {
        return Err(format_error("a session has an impossible sequence number"));
    }
    let mut min_offset = 0;
    for _ in 0..from.u8()? {
        let offset = u64::from(from.u8()?);
        if offset < min_offset || offset >= limits.window.into() || u64::MAX - floor <= offset {
            return Err(format_error("a reply is outside of its window, or out of order"));
        }
        min_offset = offset + 1;
        let reply = read_reply(from, limits)?;
        if reply.data().len() as u64 > limits.max_session_bytes - session.bytes() {
            return Err(format_error("a session has more bytes than max_session_bytes allows"));
        }
        session.put(floor + offset, reply);
    }
    Ok(session)
}

fn read_reply(from: &mut SessionReader<'_>, limits: &Limits) -> Result<SessionReply, Error> {
    let kind = from.u8()?;
    if kind & !(DIGEST | TOO_LARGE) != 0 {
        return Err(format_error("a reply has an unknown kind"));
    }
    let status = from.u32()?.cast_signed();
    let digest = if kind & DIGEST == 0 { None } else { Some(Fingerprint::from(from.array()?)) };
    if kind & TOO_LARGE != 0 {
        return Ok(SessionReply::tombstone(status, digest.as_ref()));
    }
    let len = from.u32()?;
    if u64::from(len) > limits.max_response_len {
        return Err(format_error("a response is longer than max_response_len allows"));
    }
    Ok(SessionReply::cached(status, from.take(len as usize)?, digest.as_ref()).0)
}

/// An incremental checksum.
pub(super) struct Checksum(SipHasher24);

const CHECKSUM_LEN: usize = 8;

impl Checksum {
    pub fn new() -> Self {
        Self(SipHasher24::new())
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.0.write(bytes);
    }

    pub fn bytes(&self) -> [u8; CHECKSUM_LEN] {
        self.0.finish().to_le_bytes()
    }
}

pub(super) fn append_checksum(mut bytes: Vec<u8>) -> Vec<u8> {
    let mut checksum = Checksum::new();
    checksum.update(&bytes);
    bytes.extend_from_slice(&checksum.bytes());
    bytes
}

/// A cursor over encoded bytes.
pub(super) struct SessionReader<'a>(&'a [u8]);

impl<'a> SessionReader<'a> {
    /// Like [`verified`](Self::verified), for input that starts with a header. The version is
    /// checked first, because a newer version may use a different checksum.
    pub fn verified_with_header(bytes: &'a [u8]) -> Result<Self, Error> {
        Self(bytes).version()?;
        Self::verified(bytes, "it")
    }

    fn version(&mut self) -> Result<u32, Error> {
        if self.take(MAGIC.len())? != MAGIC {
            return Err(format_error("the data is not a session snapshot"));
        }
        match self.u32()? {
            version @ (VERSION | VERSION_WITH_FLAGS) => Ok(version),
            version => Err(format_error(format!(
                "it has version {version}, and this library reads versions up to {VERSION_WITH_FLAGS}; upgrade the library"
            ))),
        }
    }

    /// Verifies the trailing checksum and returns a reader over the bytes that precede it.
    pub fn verified(bytes: &'a [u8], subject: &str) -> Result<Self, Error> {
        let truncated = || format_error(format!("{subject} is truncated"));
        let (body, found) = bytes.split_last_chunk::<CHECKSUM_LEN>().ok_or_else(truncated)?;
        let mut checksum = Checksum::new();
        checksum.update(body);
        if checksum.bytes() != *found {
            return Err(format_error(format!("{subject} is damaged: its checksum is wrong")));
        }
        Ok(Self(body))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn take(&mut self, len: usize) -> Result<&'a [u8], Error> {
        let (head, rest) =
            self.0.split_at_checked(len).ok_or_else(|| format_error("it is truncated"))?;
        self.0 = rest;
        Ok(head)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        self.take(N).map(|bytes| bytes.try_into().expect("take returns exactly N bytes"))
    }

    fn u8(&mut self) -> Result<u8, Error> {
        self.array().map(u8::from_le_bytes)
    }

    pub fn u32(&mut self) -> Result<u32, Error> {
        self.array().map(u32::from_le_bytes)
    }

    pub fn u64(&mut self) -> Result<u64, Error> {
        self.array().map(u64::from_le_bytes)
    }

    pub fn name(&mut self) -> Result<&'a [u8], Error> {
        let len = self.u8()?;
        self.take(len.into())
    }
}

#[cold]
pub(super) fn format_error(reason: impl AsRef<str>) -> Error {
    Error::new(ErrorKind::Format, format!("the sessions can't be read: {}", reason.as_ref()))
}
