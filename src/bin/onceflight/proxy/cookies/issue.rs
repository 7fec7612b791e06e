//! Decides when a response sets, replaces or clears the client ID.
//!
//! A [`SessionChange`] is the effect of the response's `Set-Cookie` on the session. A *login* is a
//! session change on a login or logout page (`logins.rs`). With `--caller-cookie`, a client ID is
//! *tied*, which means that the ID is valid only with one session. [`SessionChange::decide`]
//! applies the first matching row:
//!
//! | The response | Action | Keys that the client can retry afterwards |
//! |-|-|-|
//! | is publicly cacheable, and the client has no tied ID | none | the keys of its ID, if it has one |
//! | sets a session cookie at a login | `Replace` | none, because the user may have changed |
//! | sets a session cookie, and the client has a tied ID | `Renew` | all its keys |
//! | changes the session, and the client has no ID | `IssueFirst` | the keys of the new ID, and for a limited time the keys of the previous session |
//! | clears session cookies without setting any, either at a login or until none remain | `Clear` | none of the ID's keys |
//! | does anything else | none | the keys of its ID, if it has one |
//!
//! A client might not receive an ID, because IDs are issued only when they are needed
//! (`marker.rs`). A client might also discard the cookie. For each session, the proxy therefore
//! also remembers the sessions that came before it.

use std::time::SystemTime;

use http::header::{LOCATION, SET_COOKIE};
use http::{HeaderMap, HeaderValue};
use onceflight::header_fields::cookie::{Cookie, SetCookie};
use onceflight::header_fields::{CacheControl, lines};
use onceflight::{Fingerprint, Role};

use super::client_id::{
    BACKUP_PREFIX, COOKIE_NAME, ClientId, EARLIER_OWNER_TTL, MAX_AGE, MAX_EARLIER, Owner, backups,
    now, prefix,
};
use super::{CallerCookies, NO_SESSION, SeenRequest, Session, is_named, pairs};

struct SessionChange<'r> {
    seen: &'r SeenRequest,
    before: Session,
    after: Session,
    /// The first `Set-Cookie` that sets a session cookie, and the first that clears one.
    set: Option<SetCookie<'r>>,
    cleared: Option<SetCookie<'r>>,
    is_login: bool,
    /// The client's current ID.
    client_id: Option<ClientId>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CookieAction {
    Replace,
    Renew,
    IssueFirst,
    Clear,
}

impl SessionChange<'_> {
    fn decide(&self, has_caller_cookie: bool, is_cacheable: bool) -> Option<CookieAction> {
        let is_tied = self.client_id.is_some() && has_caller_cookie;
        let needs_first = self.client_id.is_none() && self.after != self.before;
        let has_logged_out = self.after == NO_SESSION || self.is_login;
        match (self.set, self.cleared) {
            // A shared cache would pass the ID on to other clients. A tied ID is issued regardless,
            // because it is valid only with the session cookie, which the cache would leak in any
            // case.
            _ if is_cacheable && !is_tied => None,
            (Some(_), _) if self.is_login => Some(CookieAction::Replace),
            // Only a tied ID is renewed. An untied ID stays valid when the session changes, so it
            // needs no renewal. If a response did set the ID again and arrived late, it could
            // overwrite the new ID from a later login.
            (Some(_), _) if is_tied => Some(CookieAction::Renew),
            (Some(_), _) if needs_first => Some(CookieAction::IssueFirst),
            (None, Some(_)) if has_logged_out => Some(CookieAction::Clear),
            _ => None,
        }
    }
}

impl CallerCookies {
    /// Records how a response changes the session, and returns the proxy's cookies for it.
    pub(super) fn issue(&self, seen: &SeenRequest, response: &HeaderMap) -> Vec<HeaderValue> {
        if !response.contains_key(SET_COOKIE) {
            return Vec::new();
        }
        let change = self.change(seen, response);
        let owner = self.owner(change.before, seen.id_cookies.as_ref());
        if change.client_id.is_none() && change.cleared.is_none() && change.after != change.before {
            self.remember_earlier_owners(change.after, (!change.is_login).then_some(owner));
        }
        let action = change.decide(self.caller_cookie.is_some(), is_cacheable(response));
        action.and_then(|action| self.write(action, &change)).unwrap_or_default()
    }

    /// Applies the response's `Set-Cookie` to the request's cookies, as the browser will.
    fn change<'r>(&self, seen: &'r SeenRequest, response: &'r HeaderMap) -> SessionChange<'r> {
        let mut cookies = pairs(seen.cookies.as_ref());
        let before = self.session(&cookies);
        let mut set = None;
        let mut cleared = None;
        for line in lines(response, &SET_COOKIE).map(SetCookie::parse) {
            let Cookie { name, value, .. } = line.cookie;
            let at = cookies.iter().position(|(existing, _)| *existing == name);
            let old = at.map(|at| cookies.remove(at));
            let of_session = self.is_session_cookie(name).then_some(line);
            if !clears(line) {
                cookies.insert(at.unwrap_or(cookies.len()), (name, value));
                set = set.or(of_session);
            } else if old.is_some() {
                cleared = cleared.or(of_session);
            }
        }
        let after = self.session(&cookies);
        let client_id = self.client_id(seen.id_cookies.as_ref(), before);
        let is_login =
            after != before && self.logins.contains(seen, response.contains_key(LOCATION));
        SessionChange { seen, before, after, set, cleared, is_login, client_id }
    }

    /// Returns the client-ID cookie, the cookies that clear old backup IDs, and a cookie with a new
    /// backup ID. `client_id.rs` describes backup IDs.
    fn write(&self, action: CookieAction, change: &SessionChange) -> Option<Vec<HeaderValue>> {
        let SessionChange { seen, before, .. } = *change;
        let (client_id, is_other_client) = match action {
            CookieAction::Replace => (ClientId::generate(None), true),
            CookieAction::Renew => (change.client_id.clone(), false),
            CookieAction::IssueFirst => (self.first_client_id(before, seen), false),
            CookieAction::Clear => (None, true),
        };
        // If a client has no session, its backup IDs belong to an earlier visit.
        let is_new_visit = before == NO_SESSION;
        let old = backups(seen.id_cookies.as_ref().filter(|_| is_other_client || is_new_visit));
        let old = old.filter_map(|(name, _)| backup_cookie(name, "", seen));
        let backup =
            client_id.as_ref().filter(|_| action == CookieAction::IssueFirst && is_new_visit);
        let backup = backup.and_then(|client_id| {
            let name = format!(
                "{BACKUP_PREFIX}{:08x}",
                prefix(self.owner_id(client_id.secret.to_be_bytes()))
            );
            backup_cookie(name.as_bytes(), &client_id.write(), seen)
        });
        Some([self.id_cookie(client_id, change)?].into_iter().chain(old).chain(backup).collect())
    }

    /// Builds the client-ID cookie. If `client_id` is `None`, the result clears that cookie. With
    /// `--caller-cookie`, the client-ID cookie has the same path, domain and lifetime as the site's
    /// cookie.
    fn id_cookie(
        &self,
        client_id: Option<ClientId>,
        change: &SessionChange,
    ) -> Option<HeaderValue> {
        let site = change.set.or(change.cleared)?;
        let lifetime = if client_id.is_none() { 0 } else { MAX_AGE };
        let text = client_id.map(|client_id| {
            ClientId { session_prefix: prefix(change.after.0), ..client_id }.write()
        });
        let text = text.unwrap_or_default();
        let cookie = match &self.caller_cookie {
            Some(name) => format!("{COOKIE_NAME}-{}={text}; HttpOnly", name.trim_end_matches('*')),
            None => format!("{COOKIE_NAME}={text}; Path=/; HttpOnly; Max-Age={lifetime}"),
        };
        // The cookie copies all attributes of the site's cookie except these.
        let own = ["httponly", "path", "domain", "expires", "max-age"];
        let own = if self.caller_cookie.is_some() { &own[..1] } else { &own[..] };
        let mut cookie = cookie.into_bytes();
        for attribute in site.attributes() {
            if attribute.is_attribute("samesite") && attribute.value.eq_ignore_ascii_case(b"strict")
            {
                // `Strict` is relaxed to `Lax`, because the browser must also send the cookie when
                // a user returns from another site, such as a payment provider.
                cookie.extend_from_slice(b"; SameSite=Lax");
            } else if !own.iter().any(|name| attribute.is_attribute(name)) {
                cookie.extend_from_slice(b"; ");
                cookie.extend_from_slice(attribute.text);
            }
        }
        let has = |name| site.attributes().any(|attribute| attribute.is_attribute(name));
        if !has("samesite") {
            cookie.extend_from_slice(b"; SameSite=Lax");
        }
        if change.seen.is_https && !has("secure") {
            cookie.extend_from_slice(b"; Secure");
        }
        HeaderValue::from_bytes(&cookie).ok()
    }

    /// Creates a client's first ID. A client that already has a session may have several responses
    /// in flight, and all of them should set the same ID. The ID is therefore derived from the
    /// session, provided that the value of the cookie named by `--caller-cookie` is long enough to
    /// be unique. Otherwise the ID is random, because many clients may share a short value such as
    /// `guest`.
    fn first_client_id(&self, session: Session, seen: &SeenRequest) -> Option<ClientId> {
        let is_personal = |(name, value): &(&[u8], &[u8])| {
            self.caller_cookie.as_ref().is_some_and(|it| is_named(name, it)) && value.len() >= 16
        };
        let is_personal = pairs(seen.cookies.as_ref()).iter().any(is_personal);
        let lifetime = if seen.has_key || is_personal { self.ttl } else { EARLIER_OWNER_TTL };
        let until = now().saturating_add(lifetime.as_secs().try_into().unwrap_or(u32::MAX));
        let earlier = Some((session, until));
        if !is_personal {
            return ClientId::generate(earlier);
        }
        let hash = Fingerprint::keyed(&self.secret, [&b"first badge"[..], &session.0]);
        Some(ClientId { secret: u128::from_be_bytes(*hash.as_bytes()), session_prefix: 0, earlier })
    }

    /// Records the previous owner of a client that has no ID and now has the session `after`. If
    /// several clients share that session, only the earlier owners that all of them have in common
    /// are kept.
    fn remember_earlier_owners(&self, after: Session, owner: Option<Owner>) {
        let mut earlier = owner.map_or(Vec::new(), |owner| [&[owner.id], &*owner.earlier].concat());
        earlier.truncate(MAX_EARLIER);
        let existing = self.earlier_owners.run(&after, || earlier.clone());
        let Some(existing) = existing.ok().filter(|it| it.role != Role::Led) else { return };
        let both: Vec<_> =
            existing.value.iter().filter(|id| earlier.contains(id)).copied().collect();
        if both != existing.value {
            let _ = self.earlier_owners.forget(&after);
            let _ = self.earlier_owners.run(&after, || both);
        }
    }
}

/// Builds a cookie that holds a backup ID until the browser closes. With an empty `text`, the
/// result clears that cookie.
fn backup_cookie(name: &[u8], text: &str, seen: &SeenRequest) -> Option<HeaderValue> {
    let ends = if text.is_empty() { "; Max-Age=0" } else { "" };
    let secure = if seen.is_https { "; Secure" } else { "" };
    let rest = format!("={text}; Path=/; HttpOnly{ends}; SameSite=Lax{secure}");
    HeaderValue::from_bytes(&[name, rest.as_bytes()].concat()).ok()
}

/// Returns whether a shared cache may store this response, including its cookies.
fn is_cacheable(response: &HeaderMap) -> bool {
    let directives = CacheControl::of(response);
    let has_lifetime =
        directives.max_age.max(directives.s_maxage).is_some_and(|seconds| seconds > 0);
    let is_forbidden = directives.private || directives.no_store || directives.no_cache;
    (directives.public || has_lifetime) && !is_forbidden
}

/// Returns whether a `Set-Cookie` deletes or empties its cookie.
fn clears(set: SetCookie<'_>) -> bool {
    matches!(set.cookie.value, b"" | b"\"\"") || set.is_expired(SystemTime::now())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use onceflight::store::{MemoryStore, Store};

    use super::*;
    use crate::proxy::options::ProxyOptions;

    /// Otherwise a long-lived client would use more memory with every session.
    #[test]
    fn earlier_owners_are_limited_to_the_latest() {
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let callers = CallerCookies::new(&ProxyOptions::parse(&[]).unwrap(), [0; 16], &store);
        for nth in 1..20 {
            let owner = callers.owner(Session([nth; 16]), None);
            callers.remember_earlier_owners(Session([nth + 1; 16]), Some(owner));
        }
        let latest: Vec<_> = (12..20).rev().map(|nth| callers.owner_id([nth; 16])).collect();
        assert_eq!(callers.owner(Session([20; 16]), None).earlier, latest);
    }

    /// The names of stored records depend on these bytes.
    #[test]
    fn session_hashes_trimmed_and_sorted_pairs() {
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let callers = CallerCookies::new(&ProxyOptions::parse(&[]).unwrap(), [0; 16], &store);
        let line = HeaderValue::from_static("b = 1 ;; bare; =x; _ga; _gid =1; a=\"1;2\"; b=1");
        let expected = Fingerprint::keyed(&[0; 16], ["value", "2\"=;=x;a=\"1;b=1;b=1;bare="]);
        assert_eq!(callers.session(&pairs(Some(&line))), Session(*expected.as_bytes()));
    }

    #[test]
    fn cache_directives_have_no_case() {
        for (directives, expected) in [("Public", true), ("max-age=9, Private", false)] {
            let value = HeaderValue::from_static(directives);
            let response = HeaderMap::from_iter([(http::header::CACHE_CONTROL, value)]);
            assert_eq!(is_cacheable(&response), expected, "{directives}");
        }
    }

    #[test]
    fn empty_or_expired_cookie_counts_as_cleared() {
        for (set, is_cleared) in [
            ("sid=a; Path=/", false),
            ("sid=a; Max-Age=60; Expires=Thu, 01 Jan 1970 00:00:00 GMT", false),
            ("sid=; Path=/", true),
            ("sid=\"\"", true),
            ("sid=deleted; max-age=0", true),
            ("sid=deleted; expires=Thu, 01-Jan-1970 00:00:00 GMT", true),
        ] {
            assert_eq!(clears(SetCookie::parse(set.as_bytes())), is_cleared, "{set}");
        }
    }
}
