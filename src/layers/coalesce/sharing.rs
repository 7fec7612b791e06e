//! Which responses go to others than those whose request they answer, and for how long (RFC 9111).
//!
//! `CDN-Cache-Control` (RFC 9213) speaks to caches like this one. It is read beside `Cache-Control`, and the stricter one counts.
//!
//! | a response that | is for |
//! |-|-|
//! | is endless, sets a cookie, says `private`, varies on what can't be compared, or is a public page with a key | its sender only |
//! | says `no-store` or `no-cache` | its sender only, unless it is a public page that was searched, and no redirect or refusal |
//! | is any other | all requests that equal the sender in the aspects that it [`depends`] on |
//!
//! `Registry::judge` adds the limit of length, and the rule for requests that write.

use std::time::{Duration, SystemTime};

use ::http::header::{
    AGE, AUTHORIZATION, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LANGUAGE, CONTENT_TYPE, COOKIE,
    DATE, EXPIRES, LOCATION, PRAGMA, SET_COOKIE, VARY,
};
use ::http::request::Parts;
use ::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, response};

use super::identity::counts::{Counts, cookies, name};
use super::identity::{Aspects, Compared, Identity, choices};
use crate::http::answer::grpc;
use crate::http::headers::essence;
use crate::layers::body::is_endless;
use crate::layers::fields::list;
use crate::platform::clock::Moment;

/// What may be done with a response.
#[derive(Clone, Copy)]
pub(super) struct Sharing {
    /// The aspects in which others have to be equal to get it, or why nobody does.
    pub depends: Result<Aspects, &'static str>,
    /// The server has failed, which says nothing about its next response.
    pub is_failure: bool,
    pub kept: Option<Kept>,
}

/// Of a response that is replayed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Kept {
    /// When it can't be any more.
    pub until: Moment,
    pub received: Moment,
    /// How old it was then.
    pub age: Duration,
    /// Its server has said for how long it is fresh.
    pub has_lifetime: bool,
}

/// What a public page was found to be (`pages.rs`): in the extensions of its response. One that couldn't be read has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PublicPage {
    WithKey,
    WithoutKey,
}

/// What matters of a request once its response is there.
#[derive(Clone, Debug)]
pub(super) struct RequestFacts {
    /// It has credentials.
    authorized: bool,
    /// Of one that writes: the names of its cookies.
    cookies: Vec<Vec<u8>>,
    /// It wants no response that was kept.
    anew: bool,
}

impl RequestFacts {
    pub fn of(request: &Parts) -> Self {
        let headers = &request.headers;
        let anew = ["no-cache", "no-store", "max-age", "min-fresh"];
        let names = || cookies(headers).map(|cookie| name(cookie).to_vec()).collect();
        Self {
            authorized: headers.contains_key(AUTHORIZATION),
            cookies: if request.method.is_safe() { Vec::new() } else { names() },
            anew: list(headers, &PRAGMA).iter().any(|it| it.eq_ignore_ascii_case("no-cache"))
                || directives(headers, &CACHE_CONTROL).any(|it| anew.contains(&&*it.name)),
        }
    }
}

/// The aspects in which another request has to be equal to get this response.
///
/// # Errors
/// Why nobody else gets it, for the log.
pub(super) fn depends(
    identity: &Identity,
    request: &Compared,
    response: &response::Parts,
) -> Result<Aspects, &'static str> {
    let headers = &response.headers;
    let page = response.extensions.get::<PublicPage>().filter(|_| request.is_public);
    let turns_away = turns_away(response);
    let is_vouched_for = page == Some(&PublicPage::WithoutKey) && !turns_away;
    if let Some(why) = personal(response) {
        return Err(why);
    }
    if page == Some(&PublicPage::WithKey) {
        return Err("has an idempotency key in it");
    }
    for directive in cache_control(headers) {
        match &*directive.name {
            "no-store" if !is_vouched_for => return Err("says no-store"),
            "no-cache" if !is_vouched_for => return Err("says no-cache"),
            _ => {}
        }
    }
    let mut aspects = Aspects::FAVOURITES;
    for name in list(headers, &VARY) {
        aspects |= varied(identity, &name).ok_or("varies on what can't be compared")?;
    }
    if (request.is_public || identity.ignores_any()) && !is_vouched_for && !is_for_all(headers) {
        aspects |= Aspects::IGNORED | Aspects::CONSENT;
    }
    if turns_away {
        // A redirect may take the query along, or lead back. A refusal may be meant for one robot, or one address.
        aspects |= Aspects::QUERY | Aspects::IGNORED_PARAMETERS | Aspects::BROWSER;
        if response.status.is_client_error() {
            aspects |= Aspects::ROUTE;
        }
    }
    Ok(negotiated(request, response, aspects))
}

/// Why a response is for one client alone, whatever the operator says.
pub(super) fn personal(response: &response::Parts) -> Option<&'static str> {
    let headers = &response.headers;
    if response.status.is_informational() || is_endless(headers) {
        Some("is a stream")
    } else if headers.contains_key(SET_COOKIE) {
        Some("sets a cookie")
    } else {
        cache_control(headers).any(|it| it.name == "private").then_some("says private")
    }
}

/// Whether it is a redirect or a refusal.
fn turns_away(response: &response::Parts) -> bool {
    let is_missing = [StatusCode::NOT_FOUND, StatusCode::GONE].contains(&response.status);
    response.headers.contains_key(LOCATION) || response.status.is_client_error() && !is_missing
}

/// What a name in `Vary` stands for. `None`: requests can't be compared in it.
fn varied(identity: &Identity, name: &str) -> Option<Aspects> {
    // `*` is no name, and no request's headers can match it.
    let name = name.parse::<HeaderName>().ok().filter(|name| name != "*")?;
    match (name.as_str(), identity.of_header(&name)) {
        // A proxy says these itself, after requests were compared.
        ("forwarded" | "te", _) | ("x-forwarded-for" | "via", Counts::As(_)) => None,
        // Frameworks say it of each page that looks into the session, and no page looks at analytics.
        _ if name == COOKIE => Some(Aspects::IGNORED_COOKIES),
        (_, Counts::As(aspect)) => Some(aspect),
        (_, Counts::Always | Counts::Never) => Some(Aspects::NONE),
    }
}

/// All who wait have the same favourites. If the server has chosen these, the rest of their lists didn't matter, and otherwise it
/// did, also if `Vary` doesn't say so.
fn negotiated(request: &Compared, response: &response::Parts, varied: Aspects) -> Aspects {
    let said = |name| response.headers.get(name).map(HeaderValue::as_bytes);
    let favourite = |aspect| choices::favourite(request.list(aspect));
    let mut aspects = varied.without(Aspects::CODINGS);
    if said(CONTENT_ENCODING).is_some_and(|coding| !coding.eq_ignore_ascii_case(b"gzip")) {
        aspects |= Aspects::CODINGS;
    }
    let language = favourite(Aspects::LANGUAGES);
    // `de` answers `de-CH`, and `zh-CN` doesn't answer `zh-TW`.
    let is_favourite = |said: &[u8]| {
        said.eq_ignore_ascii_case(language)
            || !said.contains(&b'-') && choices::speaks(language, said)
    };
    if said(CONTENT_LANGUAGE).is_some_and(is_favourite) {
        aspects = aspects.without(Aspects::LANGUAGES);
    }
    let wanted = essence(favourite(Aspects::TYPES));
    let is_another = |kind| !wanted.is_empty() && !essence(kind).eq_ignore_ascii_case(wanted);
    if response.status.is_success() && said(CONTENT_TYPE).is_some_and(is_another) {
        aspects |= Aspects::TYPES;
    }
    aspects
}

/// The aspects for which `ours` can't have the response to `theirs`. That response `depends` on these.
pub(super) fn obstacles(
    ours: &Compared,
    theirs: &Compared,
    response: &HeaderMap,
    mut depends: Aspects,
) -> Aspects {
    let said = |name| response.get(name).map(HeaderValue::as_bytes);
    let mut codings = response.get_all(CONTENT_ENCODING).iter();
    if codings.all(|coding| choices::names(ours.list(Aspects::CODINGS), coding.as_bytes())) {
        depends = depends.without(Aspects::CODINGS);
    } else {
        depends |= Aspects::CODINGS;
    }
    if said(CONTENT_LANGUAGE).is_some_and(|it| !choices::speaks(ours.list(Aspects::LANGUAGES), it))
    {
        depends |= Aspects::LANGUAGES;
    }
    ours.differences(theirs) & depends
}

/// Whether the server says that anybody may have it. Express says `public, max-age=0` of each file, also of somebody's invoice.
fn is_for_all(response: &HeaderMap) -> bool {
    let time = |name| cache_control(response).find(|it| it.name == name).map(|it| it.seconds);
    let is_public = cache_control(response).any(|it| it.name == "public");
    time("s-maxage").is_some_and(|time| time > 0) || is_public && time("max-age") != Some(0)
}

/// Whether the server has said for how long it may be used.
pub(super) fn has_lifetime(response: &HeaderMap) -> bool {
    response.contains_key(EXPIRES)
        || cache_control(response).any(|it| ["max-age", "s-maxage"].contains(&&*it.name))
}

fn cache_control(response: &HeaderMap) -> impl Iterator<Item = Directive> + use<> {
    directives(response, &CACHE_CONTROL).chain(directives(response, &CDN_CACHE_CONTROL))
}

impl Identity {
    /// How long the layer would replay this response to others who send the same request. 0: those who have waited for it get
    /// it, and nobody later. `None`: nobody else gets it.
    ///
    /// If the response depends on what doesn't count of the request, such as analytics in its URL, others are taken to have sent
    /// something else. A [`public`](Self::public) page is taken to have no key in it.
    pub fn shares_for(&self, request: &Parts, response: &response::Parts) -> Option<Duration> {
        let compared = Compared::new(self, request, b"");
        let mut response = response.clone();
        response.extensions.insert(PublicPage::WithoutKey);
        let lists = Aspects::FAVOURITES | Aspects::TYPES | Aspects::LANGUAGES | Aspects::CODINGS;
        let depends = depends(self, &compared, &response).ok()?.without(lists);
        let fresh = || freshness(&RequestFacts::of(request), &response, SystemTime::now()).left;
        (!depends.meets(compared.aspects())).then(fresh)
    }
}

/// Of requests that write, may those have a response who have waited for it? Otherwise each would be executed, so it says
/// nothing that forbids it, with one exception: a session or a basket that begins here isn't for several people. Those who
/// sent a cookie of the same name have sent the same value, and so have one already.
pub(super) fn is_one_execution(facts: &RequestFacts, response: &response::Parts) -> bool {
    let has = |set: &HeaderValue| facts.cookies.iter().any(|it| it == name(set.as_bytes()));
    facts.authorized || response.headers.get_all(SET_COOKIE).iter().all(has)
}

/// How old a response is, and for how long it is still fresh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Freshness {
    pub age: Duration,
    pub left: Duration,
}

/// Of a response that may be shared.
pub(super) fn freshness(
    facts: &RequestFacts,
    response: &response::Parts,
    now: SystemTime,
) -> Freshness {
    let headers = &response.headers;
    let date = time(headers, &DATE);
    let received = headers.get(AGE).map_or(Some(0), |age| seconds(age.to_str().ok()?));
    let apparent = date.and_then(|date| now.duration_since(date).ok()).unwrap_or_default();
    // An age that can't be read may be any.
    let age = received.map_or(Duration::MAX, Duration::from_secs).max(apparent);
    let lifetime = lifetime(facts, response, date.unwrap_or(now));
    Freshness { age, left: lifetime.saturating_sub(age) }
}

/// From its making on. Without a word about it, the window alone decides, if the status allows that.
fn lifetime(facts: &RequestFacts, response: &response::Parts, date: SystemTime) -> Duration {
    let headers = &response.headers;
    let status = grpc::status_of_head(response.status, headers);
    let says = |header, name: &str| {
        let said = directives(headers, header).find(|it| it.name == name)?;
        Some(Duration::from_secs(said.seconds))
    };
    let said = |name| says(&CACHE_CONTROL, name);
    let is = |name: &str| directives(headers, &CACHE_CONTROL).any(|it| it.name == name);
    let for_anybody = is("public") || is("s-maxage") || is("must-revalidate");
    let is_failure = status.is_server_error() || status == StatusCode::NOT_MODIFIED;
    if facts.anew || is_failure || (facts.authorized && !for_anybody) {
        return Duration::ZERO;
    }
    let by_date = || {
        let expires = headers.contains_key(EXPIRES).then(|| time(headers, &EXPIRES));
        // What can't be read has expired.
        expires.map(|at| at.and_then(|at| at.duration_since(date).ok()).unwrap_or_default())
    };
    let usual = [200, 203, 204, 206, 300, 301, 308, 404, 405, 410, 414];
    let lifetime = said("s-maxage").or_else(|| said("max-age")).or_else(by_date).unwrap_or({
        if usual.contains(&status.as_u16()) { Duration::MAX } else { Duration::ZERO }
    });
    lifetime.min(says(&CDN_CACHE_CONTROL, "max-age").unwrap_or(Duration::MAX))
}

/// A number too large to be one is a long time.
fn seconds(text: &str) -> Option<u64> {
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    digits.then(|| text.parse().unwrap_or(u64::MAX))
}

fn time(headers: &HeaderMap, name: &HeaderName) -> Option<SystemTime> {
    httpdate::parse_http_date(headers.get(name)?.to_str().ok()?).ok()
}

const CDN_CACHE_CONTROL: HeaderName = HeaderName::from_static("cdn-cache-control");

/// Of `Cache-Control`, or the same for some caches.
struct Directive {
    /// In lower case.
    name: String,
    /// Its value. 0: it has none, or that is no time.
    seconds: u64,
}

fn directives(headers: &HeaderMap, name: &HeaderName) -> impl Iterator<Item = Directive> + use<> {
    list(headers, name).into_iter().map(|member| {
        let (name, value) = member.split_once('=').unwrap_or((&member, ""));
        // With a blank beside it, a time isn't one, and so none is trusted.
        let time = seconds(value.trim_matches('"')).filter(|_| !name.ends_with(' '));
        Directive { name: name.trim().to_ascii_lowercase(), seconds: time.unwrap_or(0) }
    })
}

#[cfg(test)]
mod tests {
    use ::http::{Request, Response};

    use super::*;

    const NOW: &str = "Sun, 06 Nov 1994 08:49:37 GMT";

    fn facts(headers: &[(&str, &str)]) -> RequestFacts {
        let request =
            headers.iter().fold(Request::get("/"), |all, (name, value)| all.header(*name, *value));
        RequestFacts::of(&request.body(()).unwrap().into_parts().0)
    }

    fn response(status: u16, headers: &[(&str, &str)]) -> response::Parts {
        let response =
            headers.iter().fold(Response::builder().status(status), |all, (name, value)| {
                all.header(*name, *value)
            });
        response.body(()).unwrap().into_parts().0
    }

    #[test]
    fn what_others_may_have() {
        let mut identity = Identity::default();
        identity.ignore("x-trace".parse().unwrap()).unwrap();
        for (shared, headers) in [
            (true, vec![]),
            (true, vec![("cache-control", "max-age=0, must-revalidate")]),
            (true, vec![("cache-control", "x=\"no-store, private\"")]),
            (true, vec![("vary", "Accept, Origin")]),
            (false, vec![("cache-control", "Private")]),
            (false, vec![("cache-control", "max-age=9,no-store")]),
            (false, vec![("cache-control", "max-age=9"), ("cache-control", "no-cache")]),
            (false, vec![("cache-control", "private=\"x-a, x-b\"")]),
            (false, vec![("cache-control", "max-age=9"), ("cdn-cache-control", "no-store")]),
            (false, vec![("cache-control", "no-store"), ("cdn-cache-control", "max-age=9")]),
            (false, vec![("set-cookie", "a=b")]),
            (false, vec![("content-type", "text/event-stream; charset=utf-8")]),
            (true, vec![("content-type", "application/x-ndjson")]),
            (false, vec![("vary", "*")]),
            (false, vec![("vary", "Forwarded")]),
            (false, vec![("vary", "X-Forwarded-For")]),
            (true, vec![("vary", "accept, X-Trace")]),
        ] {
            let request = Compared::new(&identity, &Request::new(()).into_parts().0, b"");
            let depends = depends(&identity, &request, &response(200, &headers));
            assert_eq!(shared, depends.is_ok(), "{headers:?}");
        }
    }

    #[test]
    fn how_long_a_response_stays_fresh() {
        let now = httpdate::parse_http_date(NOW).unwrap();
        let left = |facts: &RequestFacts, status, headers: &[(&str, &str)]| {
            freshness(facts, &response(status, headers), now).left.as_secs()
        };
        let (anybody, ada) = (&facts(&[]), &facts(&[("authorization", "ada")]));
        let forever = Duration::MAX.as_secs();
        let later = "Sun, 06 Nov 1994 08:50:37 GMT";
        let before = "Sun, 06 Nov 1994 08:49:27 GMT";
        for (facts, status, expected, headers) in [
            (anybody, 200, forever, vec![]),
            (anybody, 404, forever, vec![]),
            (anybody, 302, 0, vec![]),
            (anybody, 500, 0, vec![("cache-control", "max-age=9")]),
            (anybody, 200, 0, vec![("grpc-status", "14")]),
            (anybody, 302, 9, vec![("cache-control", "max-age=9")]),
            (anybody, 200, 9, vec![("cache-control", "MAX-AGE=\"9\"")]),
            (anybody, 200, 3, vec![("cache-control", "max-age=9, s-maxage=3")]),
            (anybody, 200, 4, vec![("cache-control", "max-age=9"), ("age", "5")]),
            (anybody, 200, 0, vec![("cache-control", "max-age=9"), ("age", "old")]),
            (anybody, 200, 0, vec![("cache-control", "max-age=x")]),
            (
                anybody,
                200,
                3,
                vec![("cache-control", "max-age=9"), ("cdn-cache-control", "max-age=3")],
            ),
            (
                anybody,
                200,
                3,
                vec![("cache-control", "max-age=3"), ("cdn-cache-control", "max-age=9")],
            ),
            (anybody, 200, 0, vec![("cdn-cache-control", "max-age=3"), ("age", "3")]),
            (anybody, 200, 0, vec![("cache-control", "max-age=9"), ("date", before)]),
            (anybody, 200, 60, vec![("expires", later), ("date", NOW)]),
            (anybody, 200, 60, vec![("expires", later)]),
            (anybody, 200, 0, vec![("expires", "0")]),
            (anybody, 200, 9, vec![("expires", "0"), ("cache-control", "max-age=9")]),
            (ada, 200, 0, vec![("cache-control", "max-age=9")]),
            (ada, 200, 9, vec![("cache-control", "max-age=9, public")]),
            (&self::facts(&[("cache-control", "no-cache")]), 200, 0, vec![]),
            (&self::facts(&[("pragma", "no-cache")]), 200, 0, vec![]),
        ] {
            assert_eq!(expected, left(facts, status, &headers), "{status} {headers:?} {facts:?}");
        }
    }
}
