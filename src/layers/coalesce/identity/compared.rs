//! A request in comparable form. The parts that are always compared are reduced to one hash. The
//! other parts are grouped by aspect.

use std::ops::Range;

use ::http::HeaderName;
use ::http::header::{ACCEPT, ACCEPT_ENCODING, ACCEPT_LANGUAGE, COOKIE};
use ::http::request::Parts;

use super::Identity;
use super::accept;
use super::aspects::Aspects;
use super::relevance::Relevance;
use crate::fingerprint::{Fingerprint, RequestKey};
use crate::header_fields::cookie;
use crate::layers::original_uri;

pub(crate) struct ComparableRequest {
    core: Fingerprint,
    /// Whether the method is safe, like GET. Other methods are coalesced only if the operator
    /// enables them.
    pub reads: bool,
    /// Whether the operator declared the page public.
    pub is_public: bool,
    details: Details,
}

/// Requests with the same key wait for each other. Whether they share the response is decided when
/// the response arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct FetchKey {
    core: Fingerprint,
    pub aspects: Aspects,
    /// A hash of the request's values for `aspects`, if it has any.
    variant: Option<Fingerprint>,
    /// The result of `Hints::changes`, or 0 if responses aren't cached.
    pub changes: u64,
}

/// A hash of the parts that are always compared. The same page is a different resource for a
/// logged-in user than for a guest.
#[derive(Clone, Copy)]
pub(crate) struct Resource(pub u64);

/// A hash that combines a resource with the request's ignored parts. If the request has no ignored
/// parts, the hash equals the resource's hash.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Visitor(pub u64);

fn truncate(hash: Fingerprint) -> u64 {
    u64::from_le_bytes(hash.as_bytes().as_chunks().0[0])
}

#[derive(Default)]
struct Details {
    text: Vec<u8>,
    /// The range of each value in `text`. The entries are sorted, because browsers order their
    /// headers differently.
    all: Vec<(Aspects, Range<usize>)>,
}

impl Details {
    fn add<'p>(&mut self, aspect: Aspects, parts: impl IntoIterator<Item = &'p [u8]>) {
        if self.all.is_empty() {
            // This is enough for a typical browser request.
            self.text.reserve(1024);
            self.all.reserve(24);
        }
        // The aspect is hashed with the value, because a cookie and a parameter may have the same
        // text.
        self.text.extend_from_slice(&aspect.0.to_le_bytes());
        let start = self.text.len();
        parts.into_iter().for_each(|part| self.text.extend_from_slice(part));
        self.all.push((aspect, start..self.text.len()));
    }

    /// Adds a list in a canonical form: ordered by preference, and without weights.
    fn add_ranked(&mut self, aspect: Aspects, list: &[u8]) {
        self.add(aspect, accept::ranked(list).into_iter().flat_map(|it| [it, b","]));
    }

    fn add_header(&mut self, aspect: Aspects, name: &HeaderName, value: &[u8]) {
        let preferred = match *name {
            ACCEPT => {
                self.add(aspect, [value]);
                accept::preferred(value)
            }
            ACCEPT_LANGUAGE => {
                self.add_ranked(aspect, value);
                accept::preferred(value)
            }
            ACCEPT_ENCODING => {
                self.add_ranked(aspect, value);
                if !accept::contains(value, b"gzip") {
                    return;
                }
                b"gzip"
            }
            _ => return self.add(aspect, [name.as_str().as_bytes(), b":", value]),
        };
        self.add(Aspects::PREFERRED, [name.as_str().as_bytes(), b":", preferred]);
    }

    fn sort(&mut self) {
        let text = &self.text;
        self.all.sort_unstable_by_key(|(aspect, range)| (*aspect, &text[range.clone()]));
    }

    fn of(&self, aspects: Aspects) -> impl Iterator<Item = &[u8]> {
        let selected = self.all.iter().filter(move |(aspect, _)| aspects.intersects(*aspect));
        selected.map(|(_, range)| &self.text[range.clone()])
    }

    fn hash(&self, aspects: Aspects) -> Option<Fingerprint> {
        let selected = self.all.iter().filter(|(aspect, _)| aspects.intersects(*aspect));
        let named = selected.map(|(_, it)| &self.text[it.start - size_of::<Aspects>()..it.end]);
        self.of(aspects).next().map(|_| Fingerprint::of(named))
    }
}

impl ComparableRequest {
    pub fn new(identity: &Identity, request: &Parts, body: &[u8]) -> Self {
        let uri = original_uri(&request.uri, &request.extensions);
        let reads = request.method.is_safe();
        let is_public = reads && identity.is_public(uri);
        // Only one of several coalesced writes is executed. Once the response is known, it is too
        // late to separate writes that differ. Most aspects of a write are therefore always
        // compared.
        let relevance_of = |default| match default {
            Relevance::As(aspect)
                if !reads && !aspect.intersects(Aspects::GATEWAY | Aspects::USER_AGENT) =>
            {
                Relevance::Always
            }
            default => default,
        };
        let mut details = Details::default();

        let mut query = Vec::new();
        for parameter in uri.query().into_iter().flat_map(|query| query.split('&')) {
            match relevance_of(identity.of_parameter(parameter)) {
                Relevance::Always => query.extend(b"&".iter().chain(parameter.as_bytes())),
                Relevance::As(aspect) => details.add(aspect, [parameter.as_bytes()]),
                Relevance::Never => {}
            }
        }
        let mut cookies = Vec::new();
        for cookie in cookie::of(&request.headers) {
            match relevance_of(identity.of_cookie(cookie.name, is_public)) {
                Relevance::Always => cookies.extend(cookie.text.iter().chain(b";")),
                Relevance::As(aspect) => details.add(aspect, [cookie.text]),
                Relevance::Never => {}
            }
        }
        let others = identity.others(request);
        let mut key = RequestKey::new(request.method.as_str(), uri.path());
        for (name, value) in request.headers.iter().filter(|(name, _)| *name != COOKIE) {
            match relevance_of(identity.of_header(name)) {
                Relevance::Always => key.lower_case_header(name.as_str(), value.as_bytes()),
                Relevance::As(aspect) => details.add_header(aspect, name, value.as_bytes()),
                Relevance::Never => {}
            }
        }
        if let Some(peer_address) = identity.peer_address {
            details.add(Aspects::ADDRESS, [b":peer:", peer_address(request)]);
        }
        // These names can't collide with real headers.
        for (name, value) in [
            (":scheme", uri.scheme_str().unwrap_or_default().as_bytes()),
            (":authority", uri.authority().map_or("", |it| it.as_str()).as_bytes()),
            (":query", &query),
            (":cookies", &cookies),
            (":others", &others),
        ] {
            if !value.is_empty() {
                key.lower_case_header(name, value);
            }
        }
        details.sort();
        Self { core: key.body(body).finish(), reads, is_public, details }
    }

    /// Returns the key under which this request joins others. Requests with this key are also equal
    /// in `aspects`.
    pub fn key(&self, aspects: Aspects, changes: u64) -> FetchKey {
        let aspects = aspects | Aspects::PREFERRED;
        FetchKey { core: self.core, aspects, variant: self.details.hash(aspects), changes }
    }

    /// Returns one hash of the parts that are compared before anything is known about the response.
    pub fn fingerprint(&self) -> Fingerprint {
        let preferences = self.details.of(Aspects::PREFERRED);
        Fingerprint::of([&self.core.as_bytes()[..]].into_iter().chain(preferences))
    }

    pub fn resource(&self) -> Resource {
        Resource(truncate(self.core))
    }

    pub fn visitor(&self) -> Visitor {
        Visitor(truncate(self.core) ^ self.details.hash(Aspects::IGNORED).map_or(0, truncate))
    }

    /// Returns the aspects for which this request has a value.
    pub fn aspects(&self) -> Aspects {
        self.details.all.iter().fold(Aspects::NONE, |all, (aspect, _)| all | *aspect)
    }

    /// Returns the value of an aspect that consists of one header.
    pub fn list(&self, aspect: Aspects) -> &[u8] {
        self.details.of(aspect).next().unwrap_or_default()
    }

    /// Returns whether the request asks for an event stream, as `EventSource` does. Event streams
    /// are never shared, so waiting would be useless.
    pub fn requests_events(&self) -> bool {
        accept::preferred(self.list(Aspects::TYPES)).eq_ignore_ascii_case(b"text/event-stream")
    }

    /// Returns the aspects in which two requests differ.
    pub fn differences(&self, other: &Self) -> Aspects {
        let present = self.aspects() | other.aspects();
        let each = (0..u32::BITS).map(|bit| Aspects(1 << bit)).filter(|it| present.intersects(*it));
        let differing = each.filter(|it| !self.details.of(*it).eq(other.details.of(*it)));
        differing.fold(Aspects::NONE, |all, aspect| all | aspect)
    }
}
