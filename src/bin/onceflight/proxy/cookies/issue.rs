//! When a response gives a badge, replaces it, or clears it.
//!
//! A [`SessionChange`] is what the response's `Set-Cookie` does to the session. A *login* is a change of the session on a page where
//! people log in or out (`logins.rs`). A badge is *tied* if `--caller-cookie` is set: it then counts only beside one session.
//! [`SessionChange::decide`] takes the first row that fits:
//!
//! | the response | action | the client then finds |
//! |-|-|-|
//! | may be kept by a cache for others, and the client has no tied badge | none | what its badge finds, if it has one |
//! | sets a cookie of the session, at a login | `Replace` | none of its keys: somebody else may sit there now |
//! | sets one, and the client has a tied badge | `SetAgain` | all its keys |
//! | sets one that changes the session, and the client has no badge | `GiveFirst` | for a while, also the keys of the session before |
//! | only clears such cookies, and leaves no session or is a login | `Clear` | none of the badge's keys |
//! | any other | none | what its badge finds, if it has one |
//!
//! A client may not get its badge (`need.rs`), or may not keep it. So the proxy also remembers which session followed which.

use std::time::SystemTime;

use http::header::{CACHE_CONTROL, LOCATION, SET_COOKIE};
use http::{HeaderMap, HeaderValue};
use onceflight::layers::internal::list;
use onceflight::{Fingerprint, Role};

use super::badge::{
    BADGE, Badge, MAX_AGE, MOST_EARLIER, Owner, REMEMBERED, SPARE, now, prefix, spares,
};
use super::{CallerCookies, NO_SESSION, SeenRequest, Session, is_named, pair, pairs, parts};

struct SessionChange<'r> {
    seen: &'r SeenRequest,
    before: Session,
    after: Session,
    /// The first `Set-Cookie` that sets a cookie of the session, and the first that clears one.
    set: Option<&'r HeaderValue>,
    cleared: Option<&'r HeaderValue>,
    is_login: bool,
    /// The one that the client has.
    badge: Option<Badge>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BadgeAction {
    Replace,
    SetAgain,
    GiveFirst,
    Clear,
}

impl SessionChange<'_> {
    fn decide(&self, has_caller_cookie: bool, is_cacheable: bool) -> Option<BadgeAction> {
        let is_tied = self.badge.is_some() && has_caller_cookie;
        let needs_first = self.badge.is_none() && self.after != self.before;
        let has_left = self.after == NO_SESSION || self.is_login;
        match (self.set, self.cleared) {
            // A cache that keeps a tied badge gives the session away, too.
            _ if is_cacheable && !is_tied => None,
            (Some(_), _) if self.is_login => Some(BadgeAction::Replace),
            // Any other badge stays by itself, and a late response mustn't bring it back after a login.
            (Some(_), _) if is_tied => Some(BadgeAction::SetAgain),
            (Some(_), _) if needs_first => Some(BadgeAction::GiveFirst),
            (None, Some(_)) if has_left => Some(BadgeAction::Clear),
            _ => None,
        }
    }
}

impl CallerCookies {
    /// Remembers how a response changes the session, and returns the proxy's own cookies for it.
    pub(super) fn issue(&self, seen: &SeenRequest, response: &HeaderMap) -> Vec<HeaderValue> {
        if !response.contains_key(SET_COOKIE) {
            return Vec::new();
        }
        let change = self.change(seen, response);
        let owner = self.owner(change.before, seen.badges.as_ref());
        if change.badge.is_none() && change.cleared.is_none() && change.after != change.before {
            self.remember_earlier_owners(change.after, (!change.is_login).then_some(owner));
        }
        let action = change.decide(self.caller_cookie.is_some(), is_cacheable(response));
        action.and_then(|action| self.write(action, &change)).unwrap_or_default()
    }

    /// Applies the response's `Set-Cookie` to the request's cookies, as the browser will.
    fn change<'r>(&self, seen: &'r SeenRequest, response: &'r HeaderMap) -> SessionChange<'r> {
        let mut cookies = pairs(seen.cookies.as_ref());
        let (before, mut set, mut cleared) = (self.session(&cookies), None, None);
        for line in response.get_all(SET_COOKIE) {
            let (name, value) = pair(parts(line).next().unwrap_or_default());
            let at = cookies.iter().position(|(known, _)| *known == name);
            let old = at.map(|at| cookies.remove(at));
            let of_session = self.is_of_session(name).then_some(line);
            if !clears(line) {
                cookies.insert(at.unwrap_or(cookies.len()), (name, value));
                set = set.or(of_session);
            } else if old.is_some() {
                cleared = cleared.or(of_session);
            }
        }
        let (after, badge) = (self.session(&cookies), self.badge(seen.badges.as_ref(), before));
        let is_login =
            after != before && self.logins.contains(seen, response.contains_key(LOCATION));
        SessionChange { seen, before, after, set, cleared, is_login, badge }
    }

    /// The cookie with the badge, those that clear old spares, and a new spare.
    fn write(&self, action: BadgeAction, change: &SessionChange) -> Option<Vec<HeaderValue>> {
        let SessionChange { seen, before, .. } = *change;
        let (badge, is_other_client) = match action {
            BadgeAction::Replace => (Badge::draw(None), true),
            BadgeAction::SetAgain => (change.badge.clone(), false),
            BadgeAction::GiveFirst => (self.first_badge(before, seen), false),
            BadgeAction::Clear => (None, true),
        };
        // The spares of a client without a session are of an earlier visit.
        let is_new_visit = before == NO_SESSION;
        let old = spares(seen.badges.as_ref().filter(|_| is_other_client || is_new_visit));
        let old = old.filter_map(|(name, _)| spare_cookie(name, "", seen));
        let spare = badge.as_ref().filter(|_| action == BadgeAction::GiveFirst && is_new_visit);
        let spare = spare.and_then(|badge| {
            let name = format!("{SPARE}{:08x}", prefix(self.owner_id(badge.number.to_be_bytes())));
            spare_cookie(name.as_bytes(), &badge.write(), seen)
        });
        Some([self.badge_cookie(badge, change)?].into_iter().chain(old).chain(spare).collect())
    }

    /// Gives a client its badge, beside a cookie of the site. With `--caller-cookie` it goes wherever that goes, and lasts as long. `None`: it
    /// is cleared.
    fn badge_cookie(&self, badge: Option<Badge>, change: &SessionChange) -> Option<HeaderValue> {
        let site = change.set.or(change.cleared)?;
        let lasts = if badge.is_none() { 0 } else { MAX_AGE };
        let text = badge.map(|badge| Badge { beside: prefix(change.after.0), ..badge }.write());
        let text = text.unwrap_or_default();
        let cookie = match &self.caller_cookie {
            Some(name) => format!("{BADGE}-{}={text}; HttpOnly", name.trim_end_matches('*')),
            None => format!("{BADGE}={text}; Path=/; HttpOnly; Max-Age={lasts}"),
        };
        // It has the attributes of the site's cookie, except these.
        let own = ["httponly", "path", "domain", "expires", "max-age"];
        let own = if self.caller_cookie.is_some() { &own[..1] } else { &own[..] };
        let mut cookie = cookie.into_bytes();
        for part in parts(site).skip(1) {
            let (name, value) = pair(part);
            if name.eq_ignore_ascii_case(b"samesite") && value.eq_ignore_ascii_case(b"strict") {
                // A customer who comes back from the bank has to have it.
                cookie.extend_from_slice(b"; SameSite=Lax");
            } else if !own.iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes())) {
                cookie.push(b';');
                cookie.extend_from_slice(part);
            }
        }
        let has = |name| parts(site).skip(1).any(|part| pair(part).0.eq_ignore_ascii_case(name));
        if !has(b"samesite") {
            cookie.extend_from_slice(b"; SameSite=Lax");
        }
        if change.seen.is_https && !has(b"secure") {
            cookie.extend_from_slice(b"; Secure");
        }
        HeaderValue::from_bytes(&cookie).ok()
    }

    /// The first badge of a client. Several responses may be on their way to one that had its cookie before the proxy came, and each gives it the
    /// same badge. A short cookie, such as `guest`, may be that of many.
    fn first_badge(&self, session: Session, seen: &SeenRequest) -> Option<Badge> {
        let is_personal = |(name, value): &(&[u8], &[u8])| {
            self.caller_cookie.as_ref().is_some_and(|it| is_named(name, it)) && value.len() >= 16
        };
        let is_personal = pairs(seen.cookies.as_ref()).iter().any(is_personal);
        let lasts = if seen.has_key || is_personal { self.ttl } else { REMEMBERED };
        let until = now().saturating_add(lasts.as_secs().try_into().unwrap_or(u32::MAX));
        let earlier = Some((session, until));
        if !is_personal {
            return Badge::draw(earlier);
        }
        let hash = Fingerprint::keyed(&self.secret, [&b"first badge"[..], &session.0]);
        Some(Badge { number: u128::from_be_bytes(*hash.as_bytes()), beside: 0, earlier })
    }

    /// A client without a badge has this session now, and was that owner. If several clients have the session, it finds only what all would.
    fn remember_earlier_owners(&self, after: Session, owner: Option<Owner>) {
        let mut earlier = owner.map_or(Vec::new(), |owner| [&[owner.id], &*owner.earlier].concat());
        earlier.truncate(MOST_EARLIER);
        let known = self.earlier_owners.run(&after, || earlier.clone());
        let Some(known) = known.ok().filter(|it| it.role != Role::Led) else { return };
        let both: Vec<_> = known.value.iter().filter(|id| earlier.contains(id)).copied().collect();
        if both != known.value {
            let _ = self.earlier_owners.forget(&after);
            let _ = self.earlier_owners.run(&after, || both);
        }
    }
}

/// Sets a spare, until the browser closes. Without a text it is cleared.
fn spare_cookie(name: &[u8], text: &str, seen: &SeenRequest) -> Option<HeaderValue> {
    let ends = if text.is_empty() { "; Max-Age=0" } else { "" };
    let secure = if seen.is_https { "; Secure" } else { "" };
    let rest = format!("={text}; Path=/; HttpOnly{ends}; SameSite=Lax{secure}");
    HeaderValue::from_bytes(&[name, rest.as_bytes()].concat()).ok()
}

/// Whether a cache may give this response to others, with its cookies.
fn is_cacheable(response: &HeaderMap) -> bool {
    let said = list(response, &CACHE_CONTROL);
    let has = |names: &[&str]| {
        let mut all = said.iter().map(|it| it.split_once('=').unwrap_or((it, "")));
        all.any(|(name, value)| names.contains(&name.trim()) && value.trim() != "0")
    };
    has(&["public", "s-maxage", "max-age"]) && !has(&["private", "no-store", "no-cache"])
}

/// Whether a `Set-Cookie` has the client forget its cookie.
fn clears(set: &HeaderValue) -> bool {
    let mut parts = parts(set).map(pair);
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
    use crate::proxy::options::ProxyOptions;

    /// Else a customer who orders all day takes ever more memory with each session.
    #[test]
    fn only_the_latest_sessions_of_a_client_are_remembered() {
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let callers = CallerCookies::new(&ProxyOptions::parse(&[]).unwrap(), [0; 16], &store);
        for nth in 1..20 {
            let owner = callers.owner(Session([nth; 16]), None);
            callers.remember_earlier_owners(Session([nth + 1; 16]), Some(owner));
        }
        let latest: Vec<_> = (12..20).rev().map(|nth| callers.owner_id([nth; 16])).collect();
        assert_eq!(callers.owner(Session([20; 16]), None).earlier, latest);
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
