//! Whose key it is, if it isn't unique: the same key of another customer is another key.
//!
//! Sites replace a client's value at any time, and many visitors may have the same, such as `lang=de`. So once such a key has come (`need.rs`), a client
//! gets a *badge* of the proxy, beside the site's first cookie. It is a cookie, too, and with `--caller-cookie` it lasts as long as that. The site never sees it.
//!
//! | a request has | its key belongs to |
//! |-|-|
//! | no value | nobody in particular: it is known by the key alone |
//! | a value, and a badge | the badge |
//! | a value alone | the value. For ten minutes, the client also finds what it has sent with the ones before |
//!
//! | an answer | the badge |
//! |-|-|
//! | gives or replaces a value | stays. A new one also finds what was sent just before |
//! | does so on a page where people log in or out | is another one, which finds nothing: somebody else may sit there |
//! | takes the value away | goes, too |
//! | may be kept by a cache for others | isn't in it |
//!
//! On a first visit, several answers may each bring a badge, and the last one replaces the others. So each also comes in a cookie with a name
//! of its own, and the client finds what it has sent with any of them.
//!
//! A badge can't be guessed. So Bob never gets Ada's receipt, and Ada's retry is found after a restart, and by another proxy with the same store.

use std::time::{Duration, SystemTime};

use http::header::{CACHE_CONTROL, COOKIE, LOCATION, SET_COOKIE};
use http::{HeaderMap, HeaderValue};
use onceflight::layers::CoalesceLayer;
use onceflight::layers::internal::list;
use onceflight::{DedupTable, Fingerprint, Role};

use super::logins::LoginPages;
use super::{CallerCookies, Id, NOBODY, SeenRequest, is_named, pair, pairs};
use crate::proxy::options::ProxyOptions;

/// The cookie with the badge. Behind it stands the name of `--caller-cookie`, since others at the same host may have another one.
const BADGE: &str = "onceflight";

/// Begins the names of the cookies with a client's first badges.
const FIRST: &str = "onceflight-first-";

/// For so long, a client without a badge finds what it has sent with the values before.
const LATELY: Duration = Duration::from_secs(600);

/// Browsers keep no cookie for longer. One of the site's may last as long, and without values a badge doesn't count.
pub(super) const LONGEST: u32 = 400 * 24 * 60 * 60;

/// Of so many values. Each is a question to the store.
const EARLIER: usize = 8;

/// Whose keys they are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    pub id: Id,
    /// By which it may have sent keys before.
    pub earlier: Vec<Id>,
}

pub struct Badges {
    logins: LoginPages,
    /// How long keys are kept.
    ttl: Duration,
    /// Of clients without a badge: the ids before a value.
    lately: DedupTable<Id, Vec<Id>>,
}

impl Badges {
    pub fn new(options: &ProxyOptions) -> Self {
        Self {
            logins: LoginPages::new(options.login_pages.as_deref().unwrap_or_default()),
            ttl: options.ttl,
            lately: DedupTable::builder().completed_ttl(LATELY).max_completed(1 << 18).build(),
        }
    }
}

/// The cookie's value is 32 hexadecimal digits, 8 and, at first, 32 and 8 more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Badge {
    /// Only its client knows it.
    secret: u128,
    /// Begins the hash of the value that it was given beside. With `--caller-cookie`, it counts beside no other one: somebody may have logged
    /// in without the proxy.
    beside: u32,
    /// The value with which the client may have sent a key before, and until when that counts, in seconds since 1970.
    earlier: Option<(Id, u32)>,
}

impl Badge {
    /// Takes all out of the cookies, which are for the site.
    pub fn take(headers: &mut HeaderMap) -> Option<HeaderValue> {
        let cookies = headers.get(COOKIE)?;
        let all = cookies.as_bytes().split(|&byte| byte == b';').map(<[u8]>::trim_ascii);
        let is_badge = |it: &&[u8]| is_badge(pair(it).0);
        all.clone().find(is_badge)?;
        let (badges, others): (Vec<_>, Vec<_>) = all.partition(is_badge);
        let badges = HeaderValue::from_bytes(&badges.join(&b"; "[..])).ok();
        match HeaderValue::from_bytes(&others.join(&b"; "[..])) {
            Ok(others) if !others.is_empty() => headers.insert(COOKIE, others),
            _ => headers.remove(COOKIE),
        };
        badges
    }

    fn read(text: &str) -> Option<Self> {
        let digits = |from: usize| u128::from_str_radix(text.get(from..from + 32)?, 16).ok();
        let few = |from: usize| u32::from_str_radix(text.get(from..from + 8)?, 16).ok();
        let earlier = match text.len() {
            40 => None,
            80 => Some((digits(40)?.to_be_bytes(), few(72)?)),
            _ => return None,
        };
        Some(Self { secret: digits(0)?, beside: few(32)?, earlier })
    }

    fn write(&self) -> String {
        let earlier =
            self.earlier.map(|(id, until)| format!("{:032x}{until:08x}", u128::from_be_bytes(id)));
        format!("{:032x}{:08x}{}", self.secret, self.beside, earlier.unwrap_or_default())
    }

    /// The earlier value, while that counts.
    fn lasting(&self) -> Option<Id> {
        self.earlier.filter(|(_, until)| *until > now()).map(|(id, _)| id)
    }

    /// A new one.
    fn draw(earlier: Option<(Id, u32)>) -> Option<Self> {
        let mut secret = [0; 16];
        getrandom::fill(&mut secret).ok()?;
        Some(Self { secret: u128::from_be_bytes(secret), beside: 0, earlier })
    }
}

/// Whether it is the name of such a cookie, whichever proxy gave it.
pub fn is_badge(name: &[u8]) -> bool {
    name.strip_prefix(BADGE.as_bytes()).is_some_and(|rest| rest.is_empty() || rest[0] == b'-')
}

/// The cookies with a client's first badges.
fn firsts(badges: Option<&HeaderValue>) -> impl Iterator<Item = (&[u8], &[u8])> {
    pairs(badges).into_iter().filter(|(name, _)| name.starts_with(FIRST.as_bytes()))
}

/// Sets such a cookie until the browser closes. Without a text it is cleared.
fn first_cookie(name: &[u8], text: &str, seen: &SeenRequest) -> Option<HeaderValue> {
    let ends = if text.is_empty() { "; Max-Age=0" } else { "" };
    let secure = if seen.is_https { "; Secure" } else { "" };
    let rest = format!("={text}; Path=/; HttpOnly{ends}; SameSite=Lax{secure}");
    HeaderValue::from_bytes(&[name, rest.as_bytes()].concat()).ok()
}

/// Since 1970.
fn now() -> u32 {
    let passed = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u32::try_from(passed.as_secs()).unwrap_or(u32::MAX)
}

/// Whether a cache may give this answer to others, with its cookies.
fn is_public(answer: &HeaderMap) -> bool {
    let said = list(answer, &CACHE_CONTROL);
    let has = |names: &[&str]| {
        let mut all = said.iter().map(|it| it.split_once('=').unwrap_or((it, "")));
        all.any(|(name, value)| names.contains(&name.trim()) && value.trim() != "0")
    };
    has(&["public", "s-maxage", "max-age"]) && !has(&["private", "no-store", "no-cache"])
}

impl CallerCookies {
    pub(super) fn owner(&self, value: Id, badges: Option<&HeaderValue>) -> Owner {
        if value == NOBODY {
            return Owner { id: NOBODY, earlier: Vec::new() };
        }
        if let Some(badge) = self.badge(badges, value) {
            let earlier = badge.lasting();
            let firsts = firsts(badges.filter(|_| earlier == Some(NOBODY)));
            let others = firsts.filter_map(|(_, text)| Badge::read(str::from_utf8(text).ok()?));
            let others = others.filter(|it| it.secret != badge.secret && it.lasting().is_some());
            let others = others.map(|it| it.secret.to_be_bytes()).take(EARLIER);
            return Owner {
                id: self.name(badge.secret.to_be_bytes()),
                earlier: others.chain(earlier).map(|it| self.name(it)).collect(),
            };
        }
        // From now on, it is known that somebody has it.
        let earlier = self.badges.lately.run(&value, Vec::new).map(|known| known.value);
        Owner { id: self.name(value), earlier: earlier.unwrap_or_default() }
    }

    /// Logs contain the names of records. Their readers mustn't be able to make a badge from one.
    fn name(&self, known: Id) -> Id {
        match known {
            NOBODY => NOBODY,
            known => *Fingerprint::keyed(&self.secret, [&b"client"[..], &known]).as_bytes(),
        }
    }

    /// The client's badge, if it has one that counts beside this value.
    fn badge(&self, badges: Option<&HeaderValue>, value: Id) -> Option<Badge> {
        let badges = pairs(badges.filter(|_| value != NOBODY));
        badges.into_iter().find_map(|(name, text)| {
            let badge = Badge::read(str::from_utf8(text).ok()?)?;
            let is_own = match &self.cookie {
                // Whatever it is called: builds before this one named all alike.
                Some(_) => badge.beside == begin(value),
                None => name == BADGE.as_bytes(),
            };
            is_own.then_some(badge)
        })
    }

    /// The cookies that give or clear a badge, if this answer changes the client's value.
    ///
    /// It applies the answer's `Set-Cookie` to the request's cookies, as the browser will, and compares the value `before` and `after`.
    /// `given` and `taken` are the site's first cookies that count, and that the answer sets or clears. The first row that fits decides:
    ///
    /// | the answer | the badge |
    /// |-|-|
    /// | sets a cookie at a login | is drawn anew: somebody else may sit there now |
    /// | sets a cookie, with `--caller-cookie`, and the client has a badge | is set again, beside that cookie |
    /// | changes the value of a client without a badge | is given for the first time |
    /// | only clears cookies, and leaves no value or is a login | is cleared |
    pub(super) fn cookies_for(
        &self,
        seen: &SeenRequest,
        answer: &HeaderMap,
        rules: &CoalesceLayer,
    ) -> Vec<HeaderValue> {
        if !answer.contains_key(SET_COOKIE) {
            return Vec::new();
        }
        let mut cookies = pairs(seen.cookies.as_ref());
        let rules = rules.identity_now();
        let before = self.value(&cookies, &rules);
        let (mut given, mut taken) = (None, None);
        for set in answer.get_all(SET_COOKIE) {
            let (name, value) =
                pair(set.as_bytes().split(|&byte| byte == b';').next().unwrap_or_default());
            let at = cookies.iter().position(|(known, _)| *known == name);
            let counts = self.counts(name, &rules);
            match (at, clears(set)) {
                (Some(at), true) => {
                    cookies.remove(at);
                    taken = taken.or(Some(set).filter(|_| counts));
                }
                (None, true) => {}
                (at, false) => {
                    match at {
                        Some(at) => cookies[at].1 = value,
                        None => cookies.push((name, value)),
                    }
                    given = given.or(Some(set).filter(|_| counts));
                }
            }
        }
        let after = self.value(&cookies, &rules);
        let badge = self.badge(seen.badges.as_ref(), before);
        let owner = self.owner(before, seen.badges.as_ref());
        let is_login =
            after != before && self.badges.logins.contains(seen, answer.contains_key(LOCATION));
        // Without `--caller-cookie` the client keeps it, and a late answer mustn't bring it back after a login.
        let follows = badge.is_some() && self.cookie.is_some();
        let (mut first, mut begins_anew) = (None, is_login);
        let cookie = match (given, taken) {
            (Some(site), _) if is_login => self.cookie(Badge::draw(None), after, site, seen),
            (Some(site), _) if follows => self.cookie(badge.clone(), after, site, seen),
            (Some(site), _) if badge.is_none() && after != before => {
                let badge = self.first(before, seen);
                first = badge.clone().filter(|_| before == NOBODY);
                self.cookie(badge, after, site, seen)
            }
            (None, Some(site)) if after == NOBODY || is_login => {
                begins_anew = true;
                self.cookie(None, after, site, seen)
            }
            _ => None,
        };
        if badge.is_none() && taken.is_none() && after != before {
            self.follow(after, if is_login { None } else { Some(owner) });
        }
        // A cache that keeps it gives the session away, too.
        let Some(cookie) = cookie.filter(|_| follows || !is_public(answer)) else {
            return Vec::new();
        };
        // Those of a client without a value are of an earlier visit.
        let ended = firsts(seen.badges.as_ref().filter(|_| begins_anew || before == NOBODY));
        let ended = ended.filter_map(|(name, _)| first_cookie(name, "", seen));
        let first = first.and_then(|badge| {
            let name = format!("{FIRST}{:08x}", begin(self.name(badge.secret.to_be_bytes())));
            first_cookie(name.as_bytes(), &badge.write(), seen)
        });
        [cookie].into_iter().chain(ended).chain(first).collect()
    }

    /// Gives a client its badge, beside a cookie of the site. With `--caller-cookie` it goes wherever that goes, and lasts as long. `None`: it
    /// is cleared.
    fn cookie(
        &self,
        badge: Option<Badge>,
        value: Id,
        site: &HeaderValue,
        seen: &SeenRequest,
    ) -> Option<HeaderValue> {
        let lasts = if badge.is_none() { 0 } else { LONGEST };
        let text = badge.map(|badge| Badge { beside: begin(value), ..badge }.write());
        let text = text.unwrap_or_default();
        let (cookie, others) = match &self.cookie {
            Some(name) => (
                format!("{BADGE}-{}={text}; HttpOnly", name.trim_end_matches('*')),
                &["httponly"][..],
            ),
            None => (
                format!("{BADGE}={text}; Path=/; HttpOnly; Max-Age={lasts}"),
                &["httponly", "path", "domain", "expires", "max-age"][..],
            ),
        };
        let mut cookie = cookie.into_bytes();
        for part in site.as_bytes().split(|&byte| byte == b';').skip(1) {
            let (name, value) = pair(part);
            if name.eq_ignore_ascii_case(b"samesite") && value.eq_ignore_ascii_case(b"strict") {
                // A customer who comes back from the bank has to have it.
                cookie.extend_from_slice(b"; SameSite=Lax");
            } else if !others.iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes())) {
                cookie.push(b';');
                cookie.extend_from_slice(part);
            }
        }
        let has = |wanted: &[u8]| {
            let mut parts = site.as_bytes().split(|&byte| byte == b';').skip(1);
            parts.any(|part| pair(part).0.eq_ignore_ascii_case(wanted))
        };
        if !has(b"samesite") {
            cookie.extend_from_slice(b"; SameSite=Lax");
        }
        if seen.is_https && !has(b"secure") {
            cookie.extend_from_slice(b"; Secure");
        }
        HeaderValue::from_bytes(&cookie).ok()
    }

    /// The first badge of a client. Several answers may be on their way to one that had its cookie before the proxy came, and each gives it the
    /// same badge. A short value, such as `guest`, may be that of many.
    fn first(&self, value: Id, seen: &SeenRequest) -> Option<Badge> {
        let is_session = |(name, value): &(&[u8], &[u8])| {
            self.cookie.as_ref().is_some_and(|it| is_named(name, it)) && value.len() >= 16
        };
        let is_session = pairs(seen.cookies.as_ref()).iter().any(is_session);
        let lasts = if seen.is_keyed || is_session { self.badges.ttl } else { LATELY };
        let until = now().saturating_add(lasts.as_secs().try_into().unwrap_or(u32::MAX));
        let earlier = Some((value, until));
        if !is_session {
            return Badge::draw(earlier);
        }
        let secret = Fingerprint::keyed(&self.secret, [&b"first badge"[..], &value]);
        Some(Badge { secret: u128::from_be_bytes(*secret.as_bytes()), beside: 0, earlier })
    }

    /// A client without a badge has this value now. If several have it, it finds only what all of them would.
    fn follow(&self, after: Id, owner: Option<Owner>) {
        let earlier = owner.map(|owner| [&[owner.id], &*owner.earlier].concat());
        let mut earlier = earlier.unwrap_or_default();
        earlier.truncate(EARLIER);
        let known = self.badges.lately.run(&after, || earlier.clone());
        let Some(known) = known.ok().filter(|it| it.role != Role::Led) else { return };
        let both: Vec<_> = known.value.iter().filter(|id| earlier.contains(id)).copied().collect();
        if both != known.value {
            let _ = self.badges.lately.forget(&after);
            let _ = self.badges.lately.run(&after, || both);
        }
    }
}

/// The first 32 bits.
fn begin(id: Id) -> u32 {
    u32::from_be_bytes([id[0], id[1], id[2], id[3]])
}

/// Whether a `Set-Cookie` has the client forget its cookie.
fn clears(set: &HeaderValue) -> bool {
    let mut parts = set.as_bytes().split(|&byte| byte == b';').map(pair);
    let is_empty = parts.next().is_none_or(|(_, value)| [&b""[..], b"\"\""].contains(&value));
    let (mut max_age, mut expires) = (None, None);
    for (name, value) in parts {
        let value = str::from_utf8(value).unwrap_or_default();
        if name.eq_ignore_ascii_case(b"max-age") {
            max_age = value.parse::<i64>().ok();
        } else if name.eq_ignore_ascii_case(b"expires") {
            expires = httpdate::parse_http_date(&value.replace('-', " ")).ok();
        }
    }
    let is_over = match max_age {
        Some(seconds) => seconds <= 0,
        None => expires.is_some_and(|at| at <= SystemTime::now()),
    };
    is_empty || is_over
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use onceflight::store::{MemoryStore, Store};

    use super::*;

    /// Else a customer who orders all day takes ever more memory with each value.
    #[test]
    fn only_the_latest_values_of_a_client_are_remembered() {
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let callers = CallerCookies::new(&ProxyOptions::default(), [0; 16], &store);
        for nth in 1..20 {
            callers.follow([nth + 1; 16], Some(callers.owner([nth; 16], None)));
        }
        let latest: Vec<_> = (12..20).rev().map(|nth| callers.name([nth; 16])).collect();
        assert_eq!(callers.owner([20; 16], None).earlier, latest);
    }

    #[test]
    fn a_cookie_is_cleared_by_its_value_or_its_time() {
        for (set, is_cleared) in [
            ("sid=a; Path=/", false),
            ("sid=a; Max-Age=60; Expires=Thu, 01 Jan 1970 00:00:00 GMT", false),
            ("sid=; Path=/", true),
            ("sid=\"\"", true),
            ("sid=deleted; max-age=0", true),
            ("sid=deleted; expires=Thu, 01-Jan-1970 00:00:00 GMT", true),
        ] {
            assert_eq!(clears(&HeaderValue::from_static(set)), is_cleared, "{set}");
        }
    }
}
