//! A response that is kept, with its key.

use super::backoff::Backoff;
use super::entry::{StoredKey, StoredResponse};
use super::flight::{LeadId, Staleness};
use crate::platform::clock::{self, Moment, Span};

const CENTURY: Span = 100 * 365 * 24 * 60 * 60 * 1_000_000_000;

/// A table may have millions, so each byte counts: with a key of 16 bytes it has 56.
pub(super) struct Kept<K, R> {
    pub key: K,
    pub expires: Moment,
    body: Body<R>,
}

/// The hash stands in both variants, because there it shares a word with the tag.
enum Body<R> {
    Plain { hash: u32, response: R },
    Detailed { hash: u32, details: Box<Details<R>> },
}

/// All that may be kept for a key. Most keys have a response, and nothing else.
pub(super) struct Details<R> {
    /// `None`: the work was executed, and its response isn't kept.
    pub response: Option<R>,
    /// The weigher's result plus the size of the fingerprint.
    pub weight: usize,
    pub fingerprint: Option<Box<[u8]>>,
    pub lasting: Option<Lasting>,
}

/// What a response has that turns stale before it expires: see `stale.rs`.
#[derive(Clone, Copy)]
pub(super) struct Lasting {
    pub fresh_until: Moment,
    /// The lead that made it. The flight beside it finds it by this, without a key's `Eq`.
    pub made_by: LeadId,
    pub backoff: Backoff,
}

impl Lasting {
    /// Returns how long a result with this TTL is cached and, if it can become stale, when it does.
    pub fn new(staleness: Staleness, ttl: Span, made_by: LeadId) -> (Span, Option<Self>) {
        let (fresh, lasts) = staleness.lifetime(ttl);
        let lasting = || Self { fresh_until: expiry(fresh), made_by, backoff: Backoff::default() };
        (lasts, staleness.is_set().then(lasting))
    }
}

impl<K, R> Kept<K, R> {
    #[inline(always)]
    pub fn new(key: K, hash: u32, expires: Moment, details: Details<R>) -> Self {
        let body = match details {
            Details { response: Some(response), weight: 0, fingerprint: None, lasting: None } => {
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

    /// The response for a caller with that fingerprint, unless it has expired or may be stale.
    #[inline(always)]
    pub fn replay(&self, fingerprint: Option<&[u8]>) -> Option<&R> {
        let alike = self.fingerprint() == fingerprint && self.lasting().is_none();
        self.response().filter(|_| alike && self.is_valid())
    }

    /// `replay` for a caller without a fingerprint.
    #[inline(always)]
    pub fn replay_plain(&self) -> Option<&R> {
        match &self.body {
            Body::Plain { response, .. } => self.is_valid().then_some(response),
            Body::Detailed { .. } => self.replay(None),
        }
    }

    /// No machine runs for a century, so the longest ttl needs no clock.
    #[inline(always)]
    pub fn is_valid(&self) -> bool {
        self.expires >= CENTURY || clock::before(self.expires)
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
    pub fn lasting(&self) -> Option<Lasting> {
        self.details()?.lasting
    }

    pub fn lasting_mut(&mut self) -> Option<&mut Lasting> {
        match &mut self.body {
            Body::Plain { .. } => None,
            Body::Detailed { details, .. } => details.lasting.as_mut(),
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

impl<K: StoredKey, R: StoredResponse> Kept<K, R> {
    pub fn weight(&self) -> usize {
        weight(&self.key, self.response(), self.details().map_or(0, |details| details.weight))
    }
}

/// What a response weighs with its key. `by_weigher`: what the user's weigher said.
pub(super) fn weight(
    key: &impl StoredKey,
    response: Option<&impl StoredResponse>,
    by_weigher: usize,
) -> usize {
    (key.weight() + response.map_or(0, StoredResponse::weight)).saturating_add(by_weigher)
}

/// When a response completed now expires. The longest ttl is a century.
pub(super) fn expiry(ttl: Span) -> Moment {
    clock::after(ttl.min(CENTURY))
}
