//! One client's session: its window of sequence numbers and the replies cached for them.
//!
//! The window starts at the *floor*, which is the lowest unacknowledged sequence number. A
//! *tombstone* records that a request was executed although its response was not cached.
//!
//! | Sequence number | Meaning | Result of `begin` |
//! |-|-|-|
//! | below the floor | acknowledged; the reply was discarded | `SeqStale` |
//! | in the window, no reply | never executed | `Lead` |
//! | in the window, cached | executed | `Replayed`; `Conflict` on a digest mismatch |
//! | in the window, tombstone | executed | `TooLarge`; `Conflict` on a digest mismatch |
//! | floor + window or above | never executed | `WindowFull` |
//!
//! Sequential requests follow different rules; see [`Session::sequential_reply`].
//!
//! The floor never decreases. The ring buffer of replies grows only as far as the client uses its
//! window, so a client that waits for each reply needs a single slot.

use std::hash::Hasher;

use siphasher::sip::SipHasher24;

use super::name::Name;
use super::reply::SessionReply;
use super::ring::Ring;
use crate::error::{Error, ErrorKind};
use crate::fingerprint::Fingerprint;

/// Width of the tag in the low bits of an incarnation. The tag is a hash of the registration.
/// Clients may store incarnations in JSON, where integers are exact up to 53 bits. That leaves 29
/// bits for the registration count, enough for 500 million registrations.
pub(super) const TAG_BITS: u32 = 24;

#[derive(Clone, Debug)]
pub(super) struct Session {
    client: Name,
    /// The registration nonce, or `None` if the client's first request created the session.
    pub nonce: Option<Name>,
    /// The value of the table's registration counter when this session was created.
    pub count: u64,
    /// `count` combined with a tag; see `incarnation.rs`.
    pub incarnation: u64,
    /// Log time of the last use, in milliseconds.
    pub last_used: u64,
    /// The value of the table's use counter at the last use. Sorting sessions by this value gives
    /// the LRU order.
    pub stamp: u64,
    /// The lowest unacknowledged sequence number.
    floor: u64,
    /// Total size of the cached responses.
    bytes: u64,
    ring: Ring,
}

impl Session {
    pub fn new(client: &[u8], nonce: Option<&[u8]>, count: u64) -> Self {
        Self {
            client: Name::new(client),
            nonce: nonce.map(Name::new),
            count,
            incarnation: tagged_incarnation(count, client, nonce),
            last_used: 0,
            stamp: 0,
            floor: 1,
            bytes: 0,
            ring: Ring::One(None),
        }
    }

    #[inline]
    pub fn client(&self) -> &[u8] {
        self.client.get()
    }

    #[inline]
    pub fn belongs_to(&self, client: &[u8]) -> bool {
        self.client.is(client)
    }

    pub fn into_client(self) -> Name {
        self.client
    }

    pub fn floor(&self) -> u64 {
        self.floor
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the cached reply for `seq`, or `None` if the request is new and fits in the window.
    #[inline]
    pub fn lookup(&self, seq: u64, window: u32) -> Result<Option<&SessionReply>, Error> {
        let offset = seq.checked_sub(self.floor).ok_or(ErrorKind::SeqStale)?;
        if offset >= u64::from(window) {
            return self.lookup_beyond_window(seq);
        }
        Ok(if offset < self.ring.len() { self.ring.get(seq) } else { None })
    }

    /// Looks up a reply beyond the window. Such a reply may exist if `set_limits` has shrunk the
    /// window.
    #[cold]
    #[inline(never)]
    fn lookup_beyond_window(&self, seq: u64) -> Result<Option<&SessionReply>, Error> {
        self.cached_reply(seq)?.map(Some).ok_or_else(|| ErrorKind::WindowFull.into())
    }

    /// Returns the cached reply for `seq` without checking the upper end of the window.
    #[inline]
    pub fn cached_reply(&self, seq: u64) -> Result<Option<&SessionReply>, Error> {
        let offset = seq.checked_sub(self.floor).ok_or(ErrorKind::SeqStale)?;
        Ok(if offset < self.ring.len() { self.ring.get(seq) } else { None })
    }

    /// Returns the reply to replay for a [sequential](super::SessionRequest::sequential) request,
    /// or `None` if `seq` is higher than every executed request.
    ///
    /// A request with a digest never receives the response to a different request. This protects
    /// clients that derive sequence numbers from a clock, which can go backwards. If a reply was
    /// cached without a digest, it matches any request with the same sequence number.
    pub fn sequential_reply(
        &self,
        seq: u64,
        digest: Option<&Fingerprint>,
    ) -> Result<Option<&SessionReply>, Error> {
        let Some((highest, latest)) = self.replies().last() else {
            return if seq < self.floor { Err(ErrorKind::SeqStale.into()) } else { Ok(None) };
        };
        if highest < seq {
            return Ok(None);
        }
        let own = if seq < self.floor { None } else { self.ring.get(seq) };
        match (own, digest) {
            (Some(own), Some(digest))
                if own.digest().is_empty() || own.digest() == digest.as_bytes() =>
            {
                Ok(Some(own))
            }
            (_, Some(_)) => Err(sequential_conflict(seq, highest)),
            (own, None) => Ok(own.or(Some(latest))),
        }
    }

    /// Discards the replies below `to`. Returns the number of bytes freed. Also returns the last
    /// discarded reply, so that its allocation can be reused.
    #[inline(always)]
    pub fn raise_floor(&mut self, to: u64) -> (u64, Option<SessionReply>) {
        let before = self.bytes;
        let mut spare = None;
        let acknowledged = to.saturating_sub(self.floor);
        for seq in self.floor..self.floor + acknowledged.min(self.ring.len()) {
            if let Some(reply) = self.ring.take(seq) {
                self.bytes -= reply.data().len() as u64;
                spare = Some(reply);
            }
        }
        self.floor += acknowledged;
        (before - self.bytes, spare)
    }

    /// Returns the first sequence number beyond the ring buffer's capacity.
    #[inline]
    fn end(&self) -> u64 {
        self.floor.saturating_add(self.ring.len())
    }

    /// Caches the reply for `seq`, which must be in the window and have no reply yet.
    #[inline(always)]
    pub fn put(&mut self, seq: u64, reply: SessionReply) {
        if seq >= self.end() {
            self.ring.grow(self.floor, seq - self.floor + 1);
        }
        self.bytes += reply.data().len() as u64;
        self.ring.put(seq, reply);
    }

    /// Iterates over the cached replies in order of sequence number.
    pub fn replies(&self) -> impl Iterator<Item = (u64, &SessionReply)> {
        (self.floor..self.end()).filter_map(|seq| Some((seq, self.ring.get(seq)?)))
    }
}

/// Computes the incarnation of a registration. Implicit sessions have no nonce and get tag 0.
fn tagged_incarnation(count: u64, client: &[u8], nonce: Option<&[u8]>) -> u64 {
    let tag = nonce.map_or(0, |nonce| {
        let mut hash = SipHasher24::new();
        for part in [&count.to_le_bytes(), client, nonce] {
            hash.write(&(part.len() as u64).to_le_bytes());
            hash.write(part);
        }
        hash.finish() >> (u64::BITS - TAG_BITS)
    });
    count << TAG_BITS | tag
}

#[cold]
fn sequential_conflict(seq: u64, highest: u64) -> Error {
    let detail = format!(
        "no response is cached for this payload, and sequence number {seq} is not above the highest executed one, {highest}; if this is a retry, it may have been executed, so read the state; a new request needs a higher number"
    );
    Error::new(ErrorKind::Conflict, detail)
}
