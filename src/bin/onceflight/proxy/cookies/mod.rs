//! Whose key it is. It matters since two customers may send the same key, such as `1`.
//!
//! A key holds for one method, path and host (or the hosts of `--alias`): anywhere else it is another key. Three things can say who
//! sends it:
//!
//! | word | means | a request has none if |
//! |-|-|-|
//! | *principal* | the header `Authorization`, or that of `--scope-header` | it lacks that header |
//! | *session* | a hash of the cookie of `--caller-cookie`; without the flag, of all cookies except those of analytics | it lacks such cookies; or it has a principal, and the flag isn't set |
//! | *badge* | the proxy's own cookie, which stays when the site replaces the session | it has no session, or has got no badge for it |
//!
//! A key is *unique* if it is a UUID of version 4 or 7, or with `--unique-keys`. The first row that fits decides:
//!
//! | the key | the request has | the key belongs to | its response goes to | any other client with that key |
//! |-|-|-|-|-|
//! | unique | a principal or a session | all clients | the same principal and session | gets 409 `carried-out` in place of it |
//! | unique | neither | all clients | clients with neither, and the same cookies except those of analytics | gets 409 `carried-out` in place of it |
//! | other | a badge | the principal, if any, with the badge | the same | has a key of its own |
//! | other | a session | the principal, if any, with the session | the same | has a key of its own |
//! | other | a principal | the principal | the same | has a key of its own |
//! | other | none of these | all such clients together | the same | has a key of its own |
//!
//! The badge or the session in rows 3 and 4 is the key's *owner*. A retry also looks under its client's earlier owners (`badge.rs`).
//!
//! This folder finds the session and the owner, and gives them to the layers as a `Caller`. `setup.rs` gives them the principal. The
//! library then names the record: `src/http/name/unique.rs` for rows 1 and 2, `src/http/name/mod.rs` for the others. With `--old-names`, no
//! key is unique, and no owner counts. With `--scope-header Cookie`, all cookies are the principal, and there is no session.
//!
//! | when | file | its one idea |
//! |-|-|-|
//! | request | `mod.rs` | the session |
//! | | `badge.rs` | what a badge is, and which owner a request has |
//! | response | `issue.rs` | when a response gives a badge, replaces it, or clears it |
//! | | `logins.rs` | the pages where it is replaced, since somebody else may sit there now |
//! | both | `need.rs` | a site whose keys are all unique gets no badges |

mod badge;
mod issue;
mod logins;
mod need;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use http::header::{COOKIE, SET_COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Uri};
use onceflight::layers::Identity;
use onceflight::layers::internal::{Caller, is_random_uuid};
use onceflight::store::Store;
use onceflight::{DedupTable, Fingerprint};

pub use badge::Badge;

use super::headers::{is_https, key_of};
use super::options::ProxyOptions;
use crate::server::Client;
use badge::{Owner, OwnerId, REMEMBERED, is_badge};
use logins::LoginPages;
use need::BadgeNeed;

/// The hash of the cookies that say who is logged in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Session([u8; 16]);

const NO_SESSION: Session = Session([0; 16]);

pub struct CallerCookies {
    /// A `*` at its end stands for anything. `None`: all cookies except those of analytics.
    caller_cookie: Option<String>,
    /// Has the principal.
    scope_header: HeaderName,
    secret: [u8; 16],
    /// Whether all keys are unique, or none is. `None`: UUIDs are.
    unique_keys: Option<bool>,
    /// Whether proxies of an earlier build may have the same records.
    has_shared_store: bool,
    /// Knows which cookies are of analytics, and which of those `--count-cookie` counts. A reload doesn't replace it: sessions would
    /// change, and a retry would be executed again.
    rules_at_start: Identity,
    logins: LoginPages,
    /// How long keys are kept.
    ttl: Duration,
    /// Of clients without a badge: the owners that they were before they had this session.
    earlier_owners: DedupTable<Session, Vec<OwnerId>>,
    need: BadgeNeed,
    has_advised: AtomicBool,
}

/// What is left of a request when its response comes.
pub struct SeenRequest {
    cookies: Option<HeaderValue>,
    target: Uri,
    writes: bool,
    has_key: bool,
    is_https: bool,
    badges: Option<HeaderValue>,
}

impl CallerCookies {
    pub fn new(options: &ProxyOptions, secret: [u8; 16], store: &Arc<dyn Store>) -> Self {
        let has_shared_store = options.shared_store().is_some();
        let may_need = has_shared_store && (options.old_names || !options.unique_keys);
        let earlier_owners = DedupTable::builder().completed_ttl(REMEMBERED).max_completed(1 << 18);
        Self {
            caller_cookie: options.caller_cookie.clone(),
            scope_header: options.scope_header(),
            secret,
            unique_keys: options.old_names.then_some(false).or(options.unique_keys.then_some(true)),
            has_shared_store,
            rules_at_start: options.identity.clone(),
            logins: LoginPages::new(options.login_pages.as_deref().unwrap_or_default()),
            ttl: options.ttl(),
            earlier_owners: earlier_owners.build(),
            need: BadgeNeed::new(options.badges, may_need.then(|| Arc::clone(store)), &secret),
            has_advised: AtomicBool::new(false),
        }
    }

    /// Before a request is passed on. If it has a key, the layers learn whose it is. `None`: the cookies don't matter.
    pub fn on_request<B>(
        &self,
        request: &mut Request<B>,
        client: &Client,
        badges: Option<HeaderValue>,
        has_key: bool,
    ) -> Option<SeenRequest> {
        let headers = request.headers();
        if !self.cookies_matter(headers) {
            return None;
        }
        let (cookies, is_https) = (headers.get(COOKIE).cloned(), is_https(headers, client));
        if has_key {
            let is_unique = self.is_unique(headers);
            let session = self.session(&pairs(cookies.as_ref()));
            if !is_unique {
                self.need.raise();
                self.advise(cookies.as_ref(), session);
            }
            if session != NO_SESSION {
                // Earlier builds have named a unique key's record by its owner, too.
                let owner = if is_unique && !self.has_shared_store {
                    Owner::default()
                } else {
                    self.owner(session, badges.as_ref())
                };
                request.extensions_mut().insert(Caller::new(session.0, &owner.id, &owner.earlier));
            }
        }
        let (target, writes) = (request.uri().clone(), !request.method().is_safe());
        Some(SeenRequest { cookies, target, writes, has_key, is_https, badges })
    }

    /// Before a response is sent: if it changes the session, it gives the client a badge, if any client needs one.
    pub async fn on_response(&self, seen: &SeenRequest, response: &mut HeaderMap) {
        if seen.has_key {
            self.need.saved().await;
        }
        let cookies = self.issue(seen, response);
        if !cookies.is_empty() && (seen.badges.is_some() || Box::pin(self.need.exists()).await) {
            response.extend(cookies.into_iter().map(|cookie| (SET_COOKIE, cookie)));
        }
    }

    /// It must agree with `is_unique` in `src/http/name/unique.rs`, which the layer asks later.
    fn is_unique(&self, headers: &HeaderMap) -> bool {
        self.unique_keys.unwrap_or_else(|| {
            let key = key_of(headers).map(HeaderValue::as_bytes).unwrap_or_default().trim_ascii();
            let unquoted = key.strip_prefix(b"\"").and_then(|it| it.strip_suffix(b"\""));
            is_random_uuid(unquoted.unwrap_or(key))
        })
    }

    /// Whether the request can have a session. Without `--caller-cookie`, a principal is enough.
    fn cookies_matter(&self, headers: &HeaderMap) -> bool {
        self.scope_header != COOKIE
            && (self.caller_cookie.is_some() || !headers.contains_key(&self.scope_header))
    }

    fn is_of_session(&self, name: &[u8]) -> bool {
        match &self.caller_cookie {
            Some(cookie) => is_named(name, cookie),
            None => self.rules_at_start.may_tell_callers(name) && !is_badge(name),
        }
    }

    fn session(&self, cookies: &[(&[u8], &[u8])]) -> Session {
        let counted = cookies.iter().filter(|(name, _)| self.is_of_session(name));
        let mut counted: Vec<_> = counted.map(|(name, value)| [*name, value].join(&b'=')).collect();
        if counted.is_empty() {
            return NO_SESSION;
        }
        counted.sort_unstable();
        Session(*Fingerprint::keyed(&self.secret, [&b"value"[..], &counted.join(&b';')]).as_bytes())
    }

    /// Logs once that `--caller-cookie` is missing, or names a cookie that the client lacks.
    fn advise(&self, cookies: Option<&HeaderValue>, session: Session) {
        let is_odd = self.caller_cookie.is_some() == (session == NO_SESSION);
        if !is_odd || cookies.is_none() || self.has_advised.load(Relaxed) {
            return;
        }
        let pairs = pairs(cookies);
        let counted = pairs.iter().filter(|(name, _)| self.rules_at_start.may_tell_callers(name));
        let names: Vec<_> = counted.map(|(name, _)| String::from_utf8_lossy(name)).collect();
        if names.is_empty() || self.has_advised.swap(true, Relaxed) {
            return;
        }
        let names = names.join(", ");
        match &self.caller_cookie {
            None => log::warn!(
                "whose key it is, all cookies say together ({names}). If a page changes one of them, a retry may be executed again: say by \
                 --caller-cookie NAME which one says who is logged in"
            ),
            Some(cookie) => log::warn!(
                "a key came with the cookies {names}, and without {cookie}, which --caller-cookie names. If that isn't the cookie that says who \
                 is logged in, customers with the same key get each other's answers"
            ),
        }
    }
}

/// Whether `--caller-cookie` means a cookie of this name.
pub fn is_named(name: &[u8], cookie: &str) -> bool {
    match cookie.strip_suffix('*') {
        Some(beginning) => name.starts_with(beginning.as_bytes()),
        None => name == cookie.as_bytes(),
    }
}

/// The cookies of a request.
fn pairs(cookies: Option<&HeaderValue>) -> Vec<(&[u8], &[u8])> {
    cookies.into_iter().flat_map(parts).filter(|it| !it.trim_ascii().is_empty()).map(pair).collect()
}

/// Of `Cookie` or `Set-Cookie`.
fn parts(line: &HeaderValue) -> impl Iterator<Item = &[u8]> + Clone {
    line.as_bytes().split(|&byte| byte == b';')
}

fn pair(cookie: &[u8]) -> (&[u8], &[u8]) {
    let mut parts = cookie.splitn(2, |&byte| byte == b'=').map(<[u8]>::trim_ascii);
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
}
