//! A cached response and its key.

use super::backoff::Backoff;
use super::entry::{StoredKey, StoredResponse};
use super::flight::{LeadId, Staleness};
use crate::platform::clock::{self, Nanos, Timestamp};

const CENTURY: Nanos = 100 * 365 * 24 * 60 * 60 * 1_000_000_000;

/// A cached response with its key and expiry.
///
/// A table may hold millions of entries, so their size matters: with a 16-byte key, an entry takes
/// 56 bytes.
pub(super) struct CachedEntry<K, R> {
    pub key: K,
    pub expires: Timestamp,
    body: Body<R>,
}

/// The hash is stored in both variants so that it shares a word with the enum's tag.
enum Body<R> {
    Plain { hash: u32, response: R },
    Detailed { hash: u32, details: Box<Details<R>> },
}

/// The full form of a cached entry. Most entries need only the response.
pub(super) struct Details<R> {
    /// `None` if the work was executed but its response was not stored.
    pub response: Option<R>,
    /// The weigher's result plus the size of the fingerprint.
    pub weight: usize,
    pub fingerprint: Option<Box<[u8]>>,
    pub freshness: Option<Freshness>,
}

/// The state of a response that becomes stale before it expires. See `stale.rs`.
#[derive(Clone, Copy)]
pub(super) struct Freshness {
    pub fresh_until: Timestamp,
    /// The lead that produced the response. A refresh finds the response by this ID, without
    /// calling the key's `Eq`.
    pub made_by: LeadId,
    pub backoff: Backoff,
}

impl Freshness {
    /// Returns how long a result with this TTL is cached. If the result can become stale, also
    /// returns its `Freshness`.
    pub fn new(staleness: Staleness, ttl: Nanos, made_by: LeadId) -> (Nanos, Option<Self>) {
        let (fresh, lasts) = staleness.lifetime(ttl);
        let freshness =
            || Self { fresh_until: expiry(fresh), made_by, backoff: Backoff::default() };
        (lasts, staleness.is_set().then(freshness))
    }
}

impl<K, R> CachedEntry<K, R> {
    #[inline(always)]
    pub fn new(key: K, hash: u32, expires: Timestamp, details: Details<R>) -> Self {
        let body = match details {
            Details { response: Some(response), weight: 0, fingerprint: None, freshness: None } => {
                Body::Plain { hash, response }
            }
            details => Body::Detailed { hash, details: Box::new(details) },
        };
        Self { key, expires, body }
    }

    #[inline(always)]
    pub fn hash(&self) -> u32 {
        let (Body::Plain { hash, .. } | Body::Detailed { hash, .. }) = self.body;
        hash
    }

    /// Returns the response if the fingerprint matches and the response has not expired. A response
    /// that can become stale is never returned, because `stale.rs` decides who receives it.
    #[inline(always)]
    pub fn replay(&self, fingerprint: Option<&[u8]>) -> Option<&R> {
        let same_fingerprint = self.fingerprint() == fingerprint && self.freshness().is_none();
        self.response().filter(|_| same_fingerprint && self.is_valid())
    }

    /// `replay` for a caller without a fingerprint.
    #[inline(always)]
    pub fn replay_plain(&self) -> Option<&R> {
        match &self.body {
            Body::Plain { response, .. } => self.is_valid().then_some(response),
            Body::Detailed { .. } => self.replay(None),
        }
    }

    /// Returns whether the response has not expired. A response with the maximum TTL of a century
    /// is valid without reading the clock, since no machine runs that long.
    #[inline(always)]
    pub fn is_valid(&self) -> bool {
        self.expires >= CENTURY || clock::is_in_future(self.expires)
    }

    #[inline(always)]
    pub fn response(&self) -> Option<&R> {
        match &self.body {
            Body::Plain { response, .. } => Some(response),
            Body::Detailed { details, .. } => details.response.as_ref(),
        }
    }

    #[inline(always)]
    pub fn fingerprint(&self) -> Option<&[u8]> {
        self.details()?.fingerprint.as_deref()
    }

    #[inline(always)]
    pub fn freshness(&self) -> Option<Freshness> {
        self.details()?.freshness
    }

    pub fn freshness_mut(&mut self) -> Option<&mut Freshness> {
        match &mut self.body {
            Body::Plain { .. } => None,
            Body::Detailed { details, .. } => details.freshness.as_mut(),
        }
    }

    #[inline(always)]
    fn details(&self) -> Option<&Details<R>> {
        match &self.body {
            Body::Plain { .. } => None,
            Body::Detailed { details, .. } => Some(details),
        }
    }
}

impl<K: StoredKey, R: StoredResponse> CachedEntry<K, R> {
    pub fn weight(&self) -> usize {
        weight(&self.key, self.response(), self.details().map_or(0, |details| details.weight))
    }
}

/// Returns the total weight of a key and its response. `user_weight` is the weigher's result.
pub(super) fn weight(
    key: &impl StoredKey,
    response: Option<&impl StoredResponse>,
    user_weight: usize,
) -> usize {
    (key.weight() + response.map_or(0, StoredResponse::weight)).saturating_add(user_weight)
}

/// Returns the expiry of a response that completes now. The TTL is capped at a century.
pub(super) fn expiry(ttl: Nanos) -> Timestamp {
    clock::after(ttl.min(CENTURY))
}
