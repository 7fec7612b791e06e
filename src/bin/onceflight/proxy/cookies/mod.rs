//! Who has sent a key, by the cookies.
//!
//! A client's *value* is that of the cookie that says who is logged in (`--caller-cookie`), or of all cookies that aren't of analytics.
//! Only a retry with the same value gets the answer to a unique key. Any other key belongs to its client.
//!
//! | file | its one idea |
//! |-|-|
//! | `mod.rs` | a request's value |
//! | `badge.rs` | a cookie of the proxy's, which stays when the site replaces the value |
//! | `logins.rs` | the pages where it doesn't stay, since somebody else may sit there now |
//! | `need.rs` | a site whose keys are all unique gets no badges |

mod badge;
mod logins;
mod need;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use http::header::{COOKIE, SET_COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Uri};
use onceflight::Fingerprint;
use onceflight::layers::internal::{Caller, is_random_uuid};
use onceflight::layers::{CoalesceLayer, Identity};
use onceflight::store::Store;

pub use badge::Badge;

use super::headers::{is_https, key_of};
use super::options::ProxyOptions;
use crate::server::Client;
use badge::{Badges, Owner, is_badge};
use need::BadgeNeed;

/// The hash of a client's value, or what its keys are called by.
type Id = [u8; 16];

/// Of whoever has no value.
const NOBODY: Id = [0; 16];

pub struct CallerCookies {
    /// A `*` at its end stands for anything. `None`: all that count.
    cookie: Option<String>,
    /// Says who calls, too.
    header: HeaderName,
    secret: [u8; 16],
    /// Whether all keys name their operations, or none does. `None`: UUIDs do.
    unique_keys: Option<bool>,
    /// Whether proxies of an earlier release may have the same records.
    is_stored: bool,
    badges: Badges,
    need: BadgeNeed,
    was_told: AtomicBool,
}

/// What is left of a request when its answer comes.
pub struct SeenRequest {
    cookies: Option<HeaderValue>,
    target: Uri,
    writes: bool,
    is_keyed: bool,
    is_https: bool,
    badges: Option<HeaderValue>,
}

impl CallerCookies {
    pub fn new(options: &ProxyOptions, secret: [u8; 16], store: &Arc<dyn Store>) -> Self {
        let is_stored = options.store.as_ref().is_some_and(|url| url != "memory:");
        let may_need = is_stored && (options.old_names || !options.unique_keys);
        Self {
            cookie: options.caller_cookie.clone(),
            header: options.scope_header.clone(),
            secret,
            unique_keys: if options.old_names {
                Some(false)
            } else {
                options.unique_keys.then_some(true)
            },
            is_stored,
            badges: Badges::new(options),
            need: BadgeNeed::new(options.badges, may_need.then(|| Arc::clone(store)), &secret),
            was_told: AtomicBool::new(false),
        }
    }

    /// Before a request is passed on. If it has a key, the layers are told whose it is. `None`: the cookies don't matter.
    pub fn see<B>(
        &self,
        request: &mut Request<B>,
        client: &Client,
        badges: Option<HeaderValue>,
        is_keyed: bool,
        rules: &CoalesceLayer,
    ) -> Option<SeenRequest> {
        let headers = request.headers();
        if !self.tells(headers) {
            return None;
        }
        let (cookies, is_https) = (headers.get(COOKIE).cloned(), is_https(headers, client));
        if is_keyed {
            let is_unique = self.is_unique(headers);
            let value = self.value(&pairs(cookies.as_ref()), &rules.identity_now());
            if !is_unique {
                self.need.raise();
                self.advise(cookies.as_ref(), value, rules);
            }
            if value != NOBODY {
                // Earlier releases have named a unique key's record by its owner, too.
                let owner = if is_unique && !self.is_stored {
                    Owner::default()
                } else {
                    self.owner(value, badges.as_ref())
                };
                request.extensions_mut().insert(Caller::new(value, &owner.id, &owner.earlier));
            }
        }
        let (target, writes) = (request.uri().clone(), !request.method().is_safe());
        Some(SeenRequest { cookies, target, writes, is_keyed, is_https, badges })
    }

    /// Before an answer is sent: if it changes the client's value, it gives the client a badge.
    pub async fn answer(
        &self,
        seen: Option<&SeenRequest>,
        answer: &mut HeaderMap,
        rules: &CoalesceLayer,
    ) {
        let Some(seen) = seen else { return };
        if seen.is_keyed {
            self.need.saved().await;
        }
        let cookies = self.cookies_for(seen, answer, rules);
        if !cookies.is_empty() && (seen.badges.is_some() || Box::pin(self.need.exists()).await) {
            for cookie in cookies {
                answer.append(SET_COOKIE, cookie);
            }
        }
    }

    /// Whether the request's key names its operation.
    fn is_unique(&self, headers: &HeaderMap) -> bool {
        self.unique_keys.unwrap_or_else(|| {
            let key = key_of(headers).map(HeaderValue::as_bytes).unwrap_or_default().trim_ascii();
            is_random_uuid(
                key.strip_prefix(b"\"").and_then(|it| it.strip_suffix(b"\"")).unwrap_or(key),
            )
        })
    }

    /// Whether cookies say who calls. Without an option, a header that does is enough.
    fn tells(&self, headers: &HeaderMap) -> bool {
        self.header != COOKIE && (self.cookie.is_some() || !headers.contains_key(&self.header))
    }

    fn counts(&self, name: &[u8], rules: &Identity) -> bool {
        match &self.cookie {
            Some(cookie) => is_named(name, cookie),
            None => rules.may_tell_callers(name) && !is_badge(name),
        }
    }

    fn value(&self, cookies: &[(&[u8], &[u8])], rules: &Identity) -> Id {
        let counted = cookies.iter().filter(|(name, _)| self.counts(name, rules));
        let mut counted: Vec<_> = counted.map(|(name, value)| [*name, value].join(&b'=')).collect();
        if counted.is_empty() {
            return NOBODY;
        }
        counted.sort_unstable();
        let fields = [&b"value"[..], &counted.join(&b';')];
        *Fingerprint::keyed(&self.secret, fields).as_bytes()
    }

    /// Says once what to set.
    fn advise(&self, cookies: Option<&HeaderValue>, value: Id, rules: &CoalesceLayer) {
        let is_odd = self.cookie.is_some() == (value == NOBODY);
        if !is_odd || cookies.is_none() || self.was_told.load(Relaxed) {
            return;
        }
        let (pairs, rules) = (pairs(cookies), rules.identity_now());
        let counted = pairs.iter().filter(|(name, _)| rules.may_tell_callers(name));
        let names: Vec<_> = counted.map(|(name, _)| String::from_utf8_lossy(name)).collect();
        if names.is_empty() || self.was_told.swap(true, Relaxed) {
            return;
        }
        let names = names.join(", ");
        match &self.cookie {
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
    let all = cookies.map(HeaderValue::as_bytes).unwrap_or_default();
    let parts = all.split(|&byte| byte == b';').filter(|part| !part.trim_ascii().is_empty());
    parts.map(pair).collect()
}

fn pair(cookie: &[u8]) -> (&[u8], &[u8]) {
    let mut parts = cookie.splitn(2, |&byte| byte == b'=').map(<[u8]>::trim_ascii);
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
}
