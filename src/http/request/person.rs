//! Decides whether a request identifies a person, which means that it has a credential that no
//! stranger sends. In doubt it doesn't, because treating two people as one discloses a session.
//!
//! | The request has | Unless |
//! |-|-|
//! | `Authorization` | it is a Basic password, which all users of a site may share |
//! | one of [`TOKEN_HEADERS`] | it has no cookie, as when an application sends its own token |
//! | a cookie with a session's name, and an ID in its value | the name is one of those in `cookies.rs` |
//!
//! `python/onceflight/_common/persons.py` has the same rules. Both are tested against
//! `tests/vectors/persons.txt`.

use super::{ReceivedRequest, cookies};
use crate::header_fields::cookie::{self, Cookie};
use crate::http::headers::find;
use crate::http::rules::Rules;

/// The credential headers that hold a user's token rather than an application's API key.
const TOKEN_HEADERS: [&str; 3] = ["x-token", "x-auth-token", "x-access-token"];

/// Parts of the names that sessions, logins and carts commonly have. A random value alone proves
/// nothing, because a load balancer gives the same one to many guests.
const SESSION_NAME_PARTS: [&str; 14] = [
    "sess",
    "sid",
    "auth",
    "token",
    "jwt",
    "login",
    "logged",
    "remember",
    "identity",
    "aspnetcore",
    "csrf",
    "xsrf",
    "cart",
    "basket",
];

/// The length of the shortest common session IDs.
const MIN_ID_LEN: usize = 16;

const BASIC: &[u8] = b"basic ";

impl Rules {
    /// Returns whether a request identifies a person. A principal takes the place of the credential
    /// headers, because those are then not compared.
    pub fn identifies_person(&self, received: &ReceivedRequest<'_>) -> bool {
        let principal = received.principal;
        let principal = principal.strip_prefix(&self.anonymous_principal[..]).unwrap_or(principal);
        let header = |name| {
            let value = find(&received.credential_headers, name).filter(|_| principal.is_empty());
            value.unwrap_or_default().trim_ascii()
        };
        let authorization = if principal.is_empty() { header("authorization") } else { principal };
        let has_token = TOKEN_HEADERS.into_iter().any(|name| !header(name).is_empty());
        is_personal_authorization(authorization)
            || cookie::parse(&received.cookies).any(|cookie| {
                has_token && !str::from_utf8(cookie.name).is_ok_and(cookies::is_analytics)
                    || self.is_personal_cookie(&cookie)
            })
    }

    fn is_personal_cookie(&self, cookie: &Cookie<'_>) -> bool {
        let Cookie { name, value, .. } = *cookie;
        has_id(value)
            && (self.is_login_cookie(name)
                || has_session_name(name) && cookies::may_identify_user(name, value))
    }
}

fn is_personal_authorization(value: &[u8]) -> bool {
    let is_basic = value.get(..BASIC.len()).is_some_and(|start| start.eq_ignore_ascii_case(BASIC));
    !value.is_empty() && !is_basic
}

fn has_session_name(name: &[u8]) -> bool {
    SESSION_NAME_PARTS.into_iter().map(str::as_bytes).any(|part| {
        let mut windows = name.windows(part.len());
        windows.any(|window| window.eq_ignore_ascii_case(part))
    })
}

/// Returns whether a cookie's value contains a word that is long enough for a session ID.
pub(crate) fn has_id(value: &[u8]) -> bool {
    let is_separator = |byte: &u8| !byte.is_ascii_alphanumeric() && !matches!(byte, b'-' | b'_');
    value.split(is_separator).any(|word| word.len() >= MIN_ID_LEN)
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn identifies_person<'h>(headers: impl IntoIterator<Item = &'h str>) -> bool {
        let rules = Rules { login_cookie: Some("teashop".into()), ..Rules::default() };
        let mut request = Request::post("/");
        for line in headers {
            let (name, value) = line.split_once(": ").unwrap();
            request = request.header(name, value.as_bytes());
        }
        let request = request.body(()).unwrap();
        rules.receive(&request, "/", None, |received| rules.identifies_person(received))
    }

    #[test]
    fn persons_match_the_vectors() {
        let lines = include_str!("../../../tests/vectors/persons.txt").lines();
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (expected, headers) = line.split_once('|').unwrap();
            assert_eq!(identifies_person(headers.split('|')), expected == "person", "{line}");
        }
    }

    #[test]
    fn cookies_of_known_services_identify_nobody() {
        let lines = include_str!("../../../tests/vectors/cookies.txt").lines();
        for (kind, pattern) in lines.filter_map(|line| line.split_once(' ')) {
            if ["analytics", "balancer", "browser"].contains(&kind) {
                let header = format!("Cookie: {}=k3v9x0q7m2c8z5w1", pattern.replace('*', "sid"));
                assert!(!identifies_person([&header[..]]), "{header}");
            }
        }
    }
}
