//! The client-ID cookie, and the *owner* of an idempotency key. Two clients can send the same key,
//! such as `7`, so a key that is not globally unique is scoped to an owner, which identifies one
//! client. A *session* is a hash of the site's login cookies. `mod.rs` has the complete scoping
//! rules.
//!
//! The session is not a reliable owner, because a site can replace its cookies at any time. A retry
//! would then have a new owner, and would be executed again. The proxy therefore sets its own
//! cookie with a client ID (`issue.rs`), and removes that cookie from requests before they reach
//! the site. For example:
//!
//! 1. Ada's first page sets the cookie `sid=1`. The proxy adds the client ID `B`.
//! 2. She orders with the key `7`, whose owner is `B`.
//! 3. The response is lost. Another page replaces her cookie with `sid=2`, and `B` stays.
//! 4. She retries with `sid=2` and `B`, and gets the stored response.
//! 5. Bob logs in on her computer. The proxy replaces `B`, so his key `7` is separate.
//!
//! A retry is looked up under the client's current owner, and under the owners that the client had
//! earlier:
//!
//! | The request has | Owner | Earlier owners |
//! |-|-|-|
//! | no session | anonymous | none |
//! | a session and a client ID | the client ID | for a limited time after the client got its first ID: its previous session, or if it had none, the anonymous owner and its backup IDs |
//! | only a session | the session | the client's previous sessions, which this process remembers for ten minutes after it sees a response replace them |
//!
//! On a first visit, concurrent responses may each set a client ID, and the last one overwrites the
//! others. To keep the overwritten IDs available, each of these responses also sets its ID as a
//! *backup*, in a cookie with a distinct name.
//!
//! A client ID is unguessable, so Bob never gets Ada's response. The browser stores the ID, so
//! Ada's retry is recognised after the proxy restarts, and by any other proxy with the same store.

use std::time::{Duration, SystemTime};

use http::header::COOKIE;
use http::{HeaderMap, HeaderValue};
use onceflight::Fingerprint;
use onceflight::header_fields::cookie::{self, Cookie};

use super::{CallerCookies, NO_SESSION, Session, pairs};

/// The name of the client-ID cookie. The value of `--caller-cookie` is appended to this name,
/// because several proxies on one host may be configured with different login cookies.
pub const COOKIE_NAME: &str = "onceflight";

/// The name prefix of the cookies that hold backup IDs.
pub const BACKUP_PREFIX: &str = "onceflight-first-";

/// How long a client without a client ID can find the keys of its earlier sessions.
pub const EARLIER_OWNER_TTL: Duration = Duration::from_secs(600);

/// The lifetime of a client ID in seconds, which is the maximum that browsers allow. The ID must
/// not expire before the site's cookie, which may also have this lifetime. An ID that outlives the
/// site's cookie is harmless, because an ID without a session is ignored.
pub const MAX_AGE: u32 = 400 * 24 * 60 * 60;

/// The maximum number of earlier owners. Each earlier owner costs one more store request.
pub const MAX_EARLIER: usize = 8;

/// An owner as it appears in record keys. All zeros means anonymous.
pub type OwnerId = [u8; 16];

/// The owner of a client's keys. The default is anonymous.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    pub id: OwnerId,
    /// The owners under which the client may have sent keys before.
    pub earlier: Vec<OwnerId>,
}

/// A client ID. The cookie contains the fields in hexadecimal: 32 digits for `secret` and 8 for
/// `session_prefix`. If there is an earlier session, 32 digits for that session and 8 for its
/// expiry follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientId {
    /// A secret that only the client knows.
    pub(super) secret: u128,
    /// The prefix of the session that this ID was issued with. With `--caller-cookie`, the ID is
    /// valid only with that session, because a different session could belong to another user whose
    /// login did not pass through the proxy.
    pub(super) session_prefix: u32,
    /// An earlier session under which the client may have sent keys, and the time until which those
    /// keys are looked up, in seconds since 1970.
    pub(super) earlier: Option<(Session, u32)>,
}

impl ClientId {
    /// Removes all client-ID cookies from a request, and returns them.
    pub fn take(headers: &mut HeaderMap) -> Option<HeaderValue> {
        let cookies = headers.get(COOKIE)?;
        // Empty pairs are kept, because the rest of the line may be part of a record's name.
        let all = cookie::parse_with_empty(cookies.as_bytes());
        let is_id = |cookie: &Cookie<'_>| is_id_cookie(cookie.name);
        all.clone().find(is_id)?;
        let to_line = |cookies: Vec<Cookie<'_>>| {
            let pairs: Vec<_> = cookies.iter().map(|cookie| cookie.text).collect();
            HeaderValue::from_bytes(&pairs.join(&b"; "[..]))
        };
        let (id_cookies, others) = all.partition(is_id);
        let id_cookies = to_line(id_cookies).ok();
        match to_line(others) {
            Ok(others) if !others.is_empty() => headers.insert(COOKIE, others),
            _ => headers.remove(COOKIE),
        };
        id_cookies
    }

    fn read(text: &str) -> Option<Self> {
        let digits = |from: usize| u128::from_str_radix(text.get(from..from + 32)?, 16).ok();
        let word = |from: usize| u32::from_str_radix(text.get(from..from + 8)?, 16).ok();
        let earlier = match text.len() {
            40 => None,
            80 => Some((Session(digits(40)?.to_be_bytes()), word(72)?)),
            _ => return None,
        };
        Some(Self { secret: digits(0)?, session_prefix: word(32)?, earlier })
    }

    pub fn write(&self) -> String {
        let earlier = self
            .earlier
            .map(|(it, until)| format!("{:032x}{until:08x}", u128::from_be_bytes(it.0)));
        format!("{:032x}{:08x}{}", self.secret, self.session_prefix, earlier.unwrap_or_default())
    }

    /// Returns the earlier session unless it has expired.
    fn earlier_session(&self) -> Option<Session> {
        self.earlier.filter(|(_, until)| *until > now()).map(|(session, _)| session)
    }

    /// Generates a random client ID.
    pub(super) fn generate(earlier: Option<(Session, u32)>) -> Option<Self> {
        let mut secret = [0; 16];
        getrandom::fill(&mut secret).ok()?;
        Some(Self { secret: u128::from_be_bytes(secret), session_prefix: 0, earlier })
    }
}

/// Returns whether this is the name of a client-ID cookie from any proxy.
pub fn is_id_cookie(name: &[u8]) -> bool {
    name.strip_prefix(COOKIE_NAME.as_bytes()).is_some_and(|rest| rest.is_empty() || rest[0] == b'-')
}

/// Returns the names and values of a client's backup cookies.
pub fn backups(id_cookies: Option<&HeaderValue>) -> impl Iterator<Item = (&[u8], &[u8])> {
    pairs(id_cookies).into_iter().filter(|(name, _)| name.starts_with(BACKUP_PREFIX.as_bytes()))
}

/// Returns the current time in seconds since 1970.
pub fn now() -> u32 {
    let passed = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u32::try_from(passed.as_secs()).unwrap_or(u32::MAX)
}

impl CallerCookies {
    /// Returns the owner, given the cookies from [`ClientId::take`]. If the client has no ID, its
    /// session is added to `earlier_owners`. Another client may later receive the same session. The
    /// existing entry then prevents this client from inheriting the other client's earlier owners.
    pub(super) fn owner(&self, session: Session, id_cookies: Option<&HeaderValue>) -> Owner {
        if session == NO_SESSION {
            return Owner::default();
        }
        let Some(client_id) = self.client_id(id_cookies, session) else {
            let earlier = self.earlier_owners.run(&session, Vec::new).map(|entry| entry.value);
            return Owner { id: self.owner_id(session.0), earlier: earlier.unwrap_or_default() };
        };
        let before = client_id.earlier_session();
        let backups = backups(id_cookies.filter(|_| before == Some(NO_SESSION)))
            .filter_map(|(_, text)| ClientId::read(str::from_utf8(text).ok()?))
            .filter(|it| it.secret != client_id.secret && it.earlier_session().is_some());
        let backups = backups.map(|it| it.secret.to_be_bytes()).take(MAX_EARLIER);
        let earlier = backups.chain(before.map(|it| it.0)).map(|it| self.owner_id(it)).collect();
        Owner { id: self.owner_id(client_id.secret.to_be_bytes()), earlier }
    }

    /// Hashes a session or a client ID. Record keys appear in logs, and must not allow a reader to
    /// forge the cookie.
    pub(super) fn owner_id(&self, owner: [u8; 16]) -> OwnerId {
        let hash = || *Fingerprint::keyed(&self.secret, [&b"client"[..], &owner]).as_bytes();
        if owner == NO_SESSION.0 { OwnerId::default() } else { hash() }
    }

    /// Returns the client ID that is valid with this session, if there is one.
    pub(super) fn client_id(
        &self,
        id_cookies: Option<&HeaderValue>,
        session: Session,
    ) -> Option<ClientId> {
        let id_cookies = pairs(id_cookies.filter(|_| session != NO_SESSION));
        id_cookies.into_iter().find_map(|(name, text)| {
            let client_id = ClientId::read(str::from_utf8(text).ok()?)?;
            let is_own = match &self.caller_cookie {
                // The cookie's name is not compared, because a browser may hold its client ID in a
                // cookie that has no suffix.
                Some(_) => client_id.session_prefix == prefix(session.0),
                None => name == COOKIE_NAME.as_bytes(),
            };
            is_own.then_some(client_id)
        })
    }
}

/// Returns the first 32 bits of a hash.
pub fn prefix(hash: [u8; 16]) -> u32 {
    u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]])
}
