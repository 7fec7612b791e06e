//! Keeps a replay from logging a stranger in.
//!
//! A request is *guessable* if it has a short key and identifies no person. Another guest may send
//! exactly the same request, so its replay sets no cookie that could hold a session. It still
//! changes and deletes cookies, because a paid cart would otherwise stay full.
//!
//! `python/onceflight/_once/readers.py` has the same rule for `@once`.

use std::time::{Duration, UNIX_EPOCH};

use crate::header_fields::cookie::{self, SetCookie};
use crate::http::request::{ReceivedRequest, person};
use crate::http::rules::Rules;

/// The length of the shortest common random keys.
const MIN_RANDOM_KEY_LEN: usize = 20;

/// The Unix time of the start of 2020. A cookie that has expired only since its response was stored
/// may hold a session that the server still accepts, so only an earlier date counts as a deletion.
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
    /// Returns whether a `Set-Cookie` line creates a cookie, or replaces a placeholder with an ID.
    pub(super) fn may_gain_session(&self, line: &[u8]) -> bool {
        let set = SetCookie::parse(line);
        let sets_id = person::has_id(set.cookie.value);
        let is_changed =
            |sent: &SentCookie| sent.name == set.cookie.name && (sent.has_id || !sets_id);
        !self.0.iter().any(is_changed) && !set.is_expired(UNIX_EPOCH + BEFORE_ANY_RECORD)
    }
}
