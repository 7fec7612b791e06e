//! Keeps a replay from logging a stranger in.
//!
//! A request is *guessable* if it has a short key and identifies no person. Another guest may send
//! exactly the same request, so its replay sets no cookie that could hold a session. It still
//! changes and deletes cookies, because a paid cart would otherwise stay full.
//!
//! `python/onceflight/_once/readers.py` has the same rule for `@once`.

use std::borrow::Cow;
use std::time::{Duration, UNIX_EPOCH};

use crate::header_fields::cookie::{self, SetCookie};
use crate::http::request::{ReceivedRequest, person};
use crate::http::rules::Rules;

/// The length of the shortest common random keys.
const MIN_RANDOM_KEY_LEN: usize = 20;

/// The Unix time of the start of 2020. A cookie that has expired only since its response was stored
/// may hold a session that the server still accepts, so only an earlier date counts as a deletion.
#[expect(clippy::duration_suboptimal_units, reason = "a Unix time is in seconds")]
const BEFORE_ANY_RECORD: Duration = Duration::from_secs(1_577_836_800);

/// The cookies of a guessable request, without the empty ones, which a logout may leave in every
/// browser.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GuessableRequest(Vec<SentCookie>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct SentCookie {
    name: Vec<u8>,
    has_id: bool,
}

impl Rules {
    /// Returns `None` if no stranger can send this request, or if its server applies this module's
    /// rule itself.
    pub fn guessable(&self, key: &str, received: &ReceivedRequest<'_>) -> Option<GuessableRequest> {
        let is_key_random = self.unique_keys || key.len() >= MIN_RANDOM_KEY_LEN;
        let is_left_to_server = received.checks_reader && !self.is_proxy(received);
        if is_key_random || is_left_to_server || self.identifies_person(received) {
            return None;
        }
        let sent = cookie::parse(&received.cookies)
            .filter(|cookie| !matches!(cookie.value, b"" | b"\"\""))
            .map(|cookie| SentCookie {
                name: cookie.name.to_vec(),
                has_id: person::has_id(cookie.value),
            });
        Some(GuessableRequest(sent.collect()))
    }
}

impl GuessableRequest {
    /// Returns the `Set-Cookie` line that the request receives instead of a stored one, or `None`
    /// if the line creates a cookie.
    pub(super) fn replayed_cookie<'l>(&self, line: &'l [u8]) -> Option<Cow<'l, [u8]>> {
        let stored = SetCookie::parse(line);
        if stored.is_expired(UNIX_EPOCH + BEFORE_ANY_RECORD) {
            return Some(line.into());
        }
        let mut replaced = self.0.iter().filter(|sent| sent.name == stored.cookie.name).peekable();
        replaced.peek()?;
        if !person::has_id(stored.cookie.value) || replaced.any(|sent| sent.has_id) {
            return Some(line.into());
        }
        // The cookie may be a placeholder for a login, which must not receive the ID. It may also
        // be a paid cart, which must not keep its value.
        let attributes = memchr::memchr(b';', line).map_or(&[][..], |start| &line[start..]);
        Some([stored.cookie.name, b"=", attributes].concat().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookie_is_emptied_instead_of_receiving_its_first_id() {
        const ID: &str = "6f1c0a5293be4d07a1c40e5b7d28f936";
        let request = GuessableRequest(vec![SentCookie { name: b"cart".into(), has_id: false }]);
        let replayed = |line: &str| request.replayed_cookie(line.as_bytes()).map(Cow::into_owned);
        assert_eq!(replayed(&format!("cart={ID}; Path=/")).unwrap(), b"cart=; Path=/");
        assert_eq!(replayed("cart=paid").unwrap(), b"cart=paid");
        assert_eq!(replayed(&format!("sid={ID}")), None);
    }
}
