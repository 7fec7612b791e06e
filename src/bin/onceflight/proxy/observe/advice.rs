//! Finds the cookies, headers and parameters that prevent coalescing, and determines whether they
//! affect the content of pages. This module calls each such cookie, header or parameter a *name*.
//!
//! If two concurrent requests for one path differ in the values of some names, the requests are
//! *split* by those names. The two responses form a *pair*. A pair counts as equal if its responses
//! differ only in nonces. A *nonce* is a random word at a position where even two responses to the
//! same visitor differ. Only names and hashes are retained, never values.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use http::header::{
    ACCEPT, ACCEPT_LANGUAGE, CONTENT_ENCODING, CONTENT_TYPE, HOST, LOCATION, SET_COOKIE,
};
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode, response};
use http_body::{Body as _, Frame, SizeHint};
use onceflight::header_fields::cookie::SetCookie;
use onceflight::header_fields::{CacheControl, essence, list};
use onceflight::layers::Identity;
use onceflight::layers::internal::is_endless;
use parking_lot::Mutex;

use super::words::{MAX_PAGE_LEN, WordPosition, Words};
use crate::net::{Body, FramePoll, Source};
use crate::proxy::cookies::is_named;

/// The maximum numbers of paths, names and nonce positions that are tracked. Anything beyond these
/// limits gets no advice.
const MAX_PAGES: usize = 256;
const MAX_NAMES: usize = 1024;
const MAX_NONCES: usize = 4096;

/// The limit for each collection of a `Page`, such as its in-flight requests.
const MAX_PER_PAGE: usize = 64;

/// The maximum number of responses per path that are kept for comparison.
const MAX_SAMPLES: usize = 4;

/// The maximum number of bodies that are buffered concurrently.
const MAX_COLLECTED: usize = 64;

/// Older samples are not compared, because the site may have changed the page.
const MAX_SAMPLE_AGE: Duration = Duration::from_secs(60);

/// The name of a cookie, header or parameter.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    pub kind: Kind,
    pub text: String,
}

pub type Names = BTreeSet<Name>;

impl Name {
    fn new(kind: Kind, text: &[u8]) -> Self {
        Self { kind, text: text.escape_ascii().to_string() }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Cookie,
    Header,
    Parameter,
}

impl Kind {
    /// Converts a kind that `Identity::counted` has returned.
    fn from_label(label: &str) -> Self {
        match label {
            "cookie" => Self::Cookie,
            "parameter" => Self::Parameter,
            _ => Self::Header,
        }
    }

    /// Returns the last word of flags such as `--ignore-cookie`.
    pub fn label(self) -> &'static str {
        match self {
            Self::Cookie => "cookie",
            Self::Header => "header",
            Self::Parameter => "parameter",
        }
    }
}

/// The parts of a request that affect coalescing.
struct Visitor {
    /// A hash of the host and of the preferred type and language.
    preferences: u64,
    parts: BTreeSet<(Name, u64)>,
}

impl Visitor {
    fn differences(&self, other: &Self) -> Names {
        self.parts.symmetric_difference(&other.parts).map(|(name, _)| name.clone()).collect()
    }
}

#[derive(Default)]
pub struct Advice {
    /// The value of `--caller-cookie`.
    login: Option<String>,
    hasher: RandomState,
    collected: AtomicUsize,
    pub findings: Mutex<Findings>,
}

#[derive(Default)]
pub struct Findings {
    pub pages: BTreeMap<String, Page>,
    pub names: BTreeMap<Name, NameInfo>,
    /// The positions at which two responses to the same visitor differed.
    pub nonces: BTreeSet<WordPosition>,
}

#[derive(Default)]
pub struct NameInfo {
    /// The reason why this name must never be ignored.
    pub reason_to_compare: Option<&'static str>,
    /// `--public` alone makes the proxy ignore this name.
    pub is_implied: bool,
    /// The configuration already ignores this name.
    pub is_configured: bool,
}

#[derive(Default)]
pub struct Page {
    visits: u64,
    in_flight: Vec<Arc<Visitor>>,
    samples: Vec<Sample>,
    /// The names in all requests for this page.
    pub names: Names,
    /// For each set of names, the number of requests that would have been coalesced if those names
    /// were ignored.
    pub split: BTreeMap<Names, u64>,
    /// The number of response pairs of each kind. A kind consists of the names in which the
    /// requests differed, and the positions at which the responses differed. The positions are
    /// `None` if the responses differed too much to be compared word by word.
    pub pairs: BTreeMap<(Names, Option<BTreeSet<WordPosition>>), u64>,
    /// The page exceeded the limit on names or on kinds of pairs.
    pub has_overflowed: bool,
    /// The backend does not mark the page as public.
    pub needs_public: bool,
}

struct Sample {
    visitor: Arc<Visitor>,
    words: Words,
    at: Instant,
}

/// An in-flight request.
pub struct Visit {
    advice: Arc<Advice>,
    path: String,
    visitor: Arc<Visitor>,
    /// The names in which this request differs from the most similar request in flight.
    split: Option<Names>,
}

impl Advice {
    pub fn new(login: Option<String>) -> Self {
        Self { login, ..Self::default() }
    }

    pub fn observe(self: &Arc<Self>, rules: &Identity, request: &Parts) -> Visit {
        let named = |kind, name: &[u8]| Name::new(Kind::from_label(kind), name);
        // Names that the configuration ignores are included. They also distinguish visitors, and
        // `--public` would share pages between visitors who differ in them.
        let mut strict = rules.strict();
        let counted = strict.counted(request).into_iter();
        let parts =
            counted.map(|(kind, name, value)| (named(kind, name), self.hasher.hash_one(value)));
        let first = |name| {
            let line = request.headers.get(name).map_or_default(HeaderValue::as_bytes);
            list::members(line).next().map(essence)
        };
        let preferences = self.hasher.hash_one([HOST, ACCEPT, ACCEPT_LANGUAGE].map(first));
        let visitor = Arc::new(Visitor { preferences, parts: parts.collect() });
        let counted_by = |rules: &Identity| -> Names {
            rules.counted(request).into_iter().map(|(kind, name, _)| named(kind, name)).collect()
        };
        let mut public = rules.clone();
        public.public("*");
        strict.public("*");
        let [on_public, by_default] = [&public, &strict].map(counted_by);

        let path = request.uri.path().to_owned();
        let mut findings = self.findings.lock();
        for (name, _) in &visitor.parts {
            if let Some(name_info) = findings.name_info(name) {
                name_info.is_implied |= !by_default.contains(name);
                name_info.is_configured |= by_default.contains(name) && !on_public.contains(name);
            }
            let is_login = |login: &String| is_named(name.text.as_bytes(), login);
            if name.kind == Kind::Cookie && self.login.as_ref().is_some_and(is_login) {
                findings.require_comparison(name, "it is the --caller-cookie");
            }
        }
        let page = (request.method == Method::GET).then(|| findings.record_visit(&path)).flatten();
        let split = page.and_then(|page| {
            let others = page.in_flight.iter().filter(|other| other.preferences == preferences);
            let split = others.map(|other| visitor.differences(other)).min_by_key(Names::len);
            page.has_overflowed |= page.names.len() >= MAX_PER_PAGE;
            if !page.has_overflowed {
                page.names.extend(visitor.parts.iter().map(|(name, _)| name.clone()));
            }
            if page.in_flight.len() < MAX_PER_PAGE {
                page.in_flight.push(Arc::clone(&visitor));
            }
            split
        });
        Visit { advice: Arc::clone(self), path, visitor, split }
    }
}

impl Findings {
    fn name_info(&mut self, name: &Name) -> Option<&mut NameInfo> {
        let has_capacity = self.names.len() < MAX_NAMES || self.names.contains_key(name);
        has_capacity.then(|| self.names.entry(name.clone()).or_default())
    }

    /// Counts a visit. At capacity, this evicts the least visited of the paths that have no
    /// findings. Eviction is needed because crawlers request many paths only once.
    fn record_visit(&mut self, path: &str) -> Option<&mut Page> {
        if self.pages.len() >= MAX_PAGES && !self.pages.contains_key(path) {
            let idle =
                self.pages.iter().filter(|(_, it)| it.in_flight.is_empty() && it.pairs.is_empty());
            let least = idle.min_by_key(|(_, page)| page.visits)?.0.clone();
            self.pages.remove(&least);
        }
        let page = self.pages.entry(path.to_owned()).or_default();
        page.visits += 1;
        Some(page)
    }

    fn require_comparison(&mut self, name: &Name, why: &'static str) {
        if let Some(name_info) = self.name_info(name) {
            name_info.reason_to_compare.get_or_insert(why);
        }
    }

    fn compare(&mut self, path: &str, new: Sample) {
        let Some(page) = self.pages.get_mut(path) else { return };
        page.samples.retain(|sample| sample.at.elapsed() < MAX_SAMPLE_AGE);
        let alike =
            page.samples.iter().filter(|it| it.visitor.preferences == new.visitor.preferences);
        let (same, others): (Vec<_>, Vec<_>) = alike
            .map(|sample| (new.visitor.differences(&sample.visitor), sample))
            .partition(|(names, _)| names.is_empty());
        for (_, sample) in same {
            if let Some(found) = new.words.differences(&sample.words)
                && self.nonces.len() < MAX_NONCES
            {
                // Only words that look random count as nonces. Other differing words may be real
                // content, such as a user name or a cart size.
                self.nonces.extend(found.random);
            }
        }
        if let Some((names, sample)) = others.into_iter().min_by_key(|(names, _)| names.len()) {
            let pair = (names, new.words.differences(&sample.words).map(|found| found.all));
            if page.pairs.len() < MAX_PER_PAGE || page.pairs.contains_key(&pair) {
                *page.pairs.entry(pair).or_default() += 1;
            } else {
                page.has_overflowed = true;
            }
        }
        // The oldest samples stay, so that their visitors are recognised when they return.
        page.samples.truncate(MAX_SAMPLES - 1);
        page.samples.push(new);
    }
}

impl Visit {
    /// Records the response. Returns a collector for its body if the page can be compared.
    pub fn end(
        self,
        rules: &Identity,
        request: &Parts,
        response: &response::Parts,
    ) -> Option<PageBuffer> {
        let headers = &response.headers;
        let is_private = CacheControl::of(headers).private;
        // A login cookie is set in response to a form submission, or in a redirect when the user
        // returns from another site.
        let may_log_in = !request.method.is_safe() || headers.contains_key(LOCATION);
        let needs_public = self
            .split
            .as_ref()
            .and_then(|names| sharing_needs_public(rules, names, request, response));

        let mut findings = self.advice.findings.lock();
        for set in headers.get_all(SET_COOKIE).iter().filter(|_| may_log_in) {
            let name = Name::new(Kind::Cookie, SetCookie::parse(set.as_bytes()).cookie.name);
            findings.require_comparison(&name, "it may be a login cookie");
        }
        for (name, _) in self.visitor.parts.iter().filter(|_| is_private) {
            findings.require_comparison(name, "a request that sent it got a private response");
        }
        let page = findings.pages.get_mut(&self.path).filter(|_| request.method == Method::GET)?;
        if let (Some(names), Some(needs_public)) = (&self.split, needs_public)
            && (page.split.len() < MAX_PER_PAGE || page.split.contains_key(names))
        {
            *page.split.entry(names.clone()).or_default() += 1;
            page.needs_public |= needs_public;
        }
        drop(findings);

        let kind = headers.get(CONTENT_TYPE).and_then(|it| it.to_str().ok()).unwrap_or("text/");
        let is_text = ["text/", "json", "xml"].iter().any(|it| kind.contains(it));
        let is_gzipped = match headers.get(CONTENT_ENCODING) {
            Some(coding) if coding != "gzip" => return None,
            coding => coding.is_some(),
        };
        let is_page = response.status == StatusCode::OK && !headers.contains_key(SET_COOKIE);
        if !is_page || !is_text || is_private || is_endless(headers) {
            return None;
        }
        let one_more = |count| (count < MAX_COLLECTED).then_some(count + 1);
        self.advice.collected.try_update(Relaxed, Relaxed, one_more).ok()?;
        Some(PageBuffer { visit: self, is_gzipped, bytes: Vec::new() })
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        if let Some(page) = self.advice.findings.lock().pages.get_mut(&self.path) {
            page.in_flight.retain(|visitor| !Arc::ptr_eq(visitor, &self.visitor));
        }
    }
}

/// Simulates ignoring `names`. Returns `Some(false)` if ignoring them is enough to share the
/// response, and `Some(true)` if `--public` is needed too. Returns `None` if the response still
/// could not be shared, or if it can already be shared.
fn sharing_needs_public(
    rules: &Identity,
    names: &Names,
    request: &Parts,
    response: &response::Parts,
) -> Option<bool> {
    let mut rules = rules.clone();
    for Name { kind, text } in names {
        match kind {
            Kind::Cookie => rules.ignore_cookie(text),
            Kind::Parameter => rules.ignore_parameter(text),
            Kind::Header => rules.ignore(text.parse().ok()?).ok()?,
        }
    }
    if rules.shares_for(request, response).is_some() {
        return (!names.is_empty()).then_some(false);
    }
    rules.public("*");
    rules.shares_for(request, response).map(|_| true)
}

/// The buffered part of a page that will be compared.
pub struct PageBuffer {
    visit: Visit,
    is_gzipped: bool,
    bytes: Vec<u8>,
}

/// A body that is copied while it is sent to the client, until the copy exceeds the limit.
struct CopyingBody {
    body: Body,
    copy: Option<PageBuffer>,
}

impl PageBuffer {
    pub fn collect(self, body: Body) -> Body {
        if body.is_end_stream() {
            body
        } else {
            Body::Streaming(Box::new(CopyingBody { body, copy: Some(self) }))
        }
    }
}

impl Source for CopyingBody {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> FramePoll {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(bytes) = frame.iter().flatten().find_map(Frame::data_ref) {
            self.copy.take_if(|page| {
                page.bytes.extend_from_slice(bytes);
                page.bytes.len() > MAX_PAGE_LEN
            });
        }
        Poll::Ready(frame)
    }

    fn has_ended(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }

    fn finish(self: Box<Self>) {
        let Some(PageBuffer { visit, is_gzipped, bytes }) = &self.copy else { return };
        if let Some(words) = Words::from_body(bytes, *is_gzipped, &visit.advice.hasher) {
            let sample = Sample { visitor: Arc::clone(&visit.visitor), words, at: Instant::now() };
            visit.advice.findings.lock().compare(&visit.path, sample);
        }
    }
}

impl Drop for PageBuffer {
    fn drop(&mut self) {
        self.visit.advice.collected.fetch_sub(1, Relaxed);
    }
}
