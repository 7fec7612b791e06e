//! `Cookie` and `Set-Cookie` (RFC 6265).
//!
//! Stored digests depend on the bytes of each part of a [`Cookie`]. Rust and Python are both tested
//! against `tests/vectors/cookie_syntax.txt`.

use std::time::SystemTime;

use http::HeaderMap;
use http::header::COOKIE;

use super::{cookie_date, split_once};

/// A `name=value` pair: a cookie, or an attribute of `Set-Cookie`. Each part is trimmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cookie<'h> {
    /// The whole pair.
    pub text: &'h [u8],
    /// The text before the first `=`, or all of it.
    pub name: &'h [u8],
    /// The text after the first `=`, or nothing.
    pub value: &'h [u8],
}

impl<'h> Cookie<'h> {
    fn parse(pair: &'h [u8]) -> Self {
        let text = pair.trim_ascii();
        let (name, value) = split_once(text, b'=');
        Self { text, name: name.trim_ascii(), value: value.unwrap_or_default().trim_ascii() }
    }

    /// Returns the name and the value under which a browser stores this cookie. For a browser, a
    /// pair without `=` is a value with an empty name.
    pub fn in_browser(&self) -> (&'h [u8], &'h [u8]) {
        if self.name == self.text { (b"", self.text) } else { (self.name, self.value) }
    }

    /// Returns the name with any whitespace that precedes `=`.
    pub fn untrimmed_name(&self) -> &'h [u8] {
        split_once(self.text, b'=').0
    }

    /// Returns whether this is the attribute `name`. The names of attributes have no case.
    pub fn is_attribute(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name.as_bytes())
    }
}

/// Returns a request's cookies, from all its lines.
pub fn of(headers: &HeaderMap) -> impl Iterator<Item = Cookie<'_>> {
    super::lines(headers, &COOKIE).flat_map(parse)
}

/// Returns the cookies in one line of `Cookie`.
pub fn parse(line: &[u8]) -> impl Iterator<Item = Cookie<'_>> + Clone {
    parse_with_empty(line).filter(|cookie| !cookie.text.is_empty())
}

/// Like [`parse`], but includes the empty pairs, so that the line can be rebuilt.
pub fn parse_with_empty(line: &[u8]) -> impl Iterator<Item = Cookie<'_>> + Clone {
    line.split(|&byte| byte == b';').map(Cookie::parse)
}

/// One line of `Set-Cookie`.
#[derive(Clone, Copy, Debug)]
pub struct SetCookie<'h> {
    pub cookie: Cookie<'h>,
    attributes: &'h [u8],
}

impl<'h> SetCookie<'h> {
    pub fn parse(line: &'h [u8]) -> Self {
        let (pair, attributes) = split_once(line, b';');
        Self { cookie: Cookie::parse(pair), attributes: attributes.unwrap_or_default() }
    }

    pub fn attributes(&self) -> impl Iterator<Item = Cookie<'h>> + use<'h> {
        parse(self.attributes)
    }

    /// Returns whether a client that receives this line at `now` deletes the cookie. `Max-Age`
    /// overrides `Expires`, and the last valid value of each applies (RFC 6265, 5.3).
    pub fn is_expired(&self, now: SystemTime) -> bool {
        if let Some(seconds) = self.last_valid("max-age", |text| text.parse::<i64>().ok()) {
            return seconds <= 0;
        }
        self.last_valid("expires", cookie_date::parse).is_some_and(|expiry| expiry <= now)
    }

    fn last_valid<T>(&self, name: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
        let attributes = self.attributes().filter(|attribute| attribute.is_attribute(name));
        attributes.filter_map(|attribute| parse(str::from_utf8(attribute.value).ok()?)).last()
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    /// Returns the columns of each vector of one kind.
    fn vectors(kind: &str) -> Vec<Vec<&'static str>> {
        let lines = include_str!("../../tests/vectors/cookie_syntax.txt").lines();
        let rows = lines.filter_map(|line| line.strip_prefix(kind)?.strip_prefix('|'));
        let rows: Vec<_> = rows.map(|row| row.split('|').collect()).collect();
        assert!(!rows.is_empty(), "no vector has the kind {kind}");
        rows
    }

    #[test]
    fn cookies_match_the_vectors() {
        for row in vectors("cookie") {
            let parts = parse(row[0].as_bytes()).flat_map(|cookie| [cookie.name, cookie.value]);
            assert_eq!(parts.flat_map(str::from_utf8).collect::<Vec<_>>(), row[1..], "{row:?}");
        }
    }

    #[test]
    fn expiry_matches_the_vectors() {
        let now = UNIX_EPOCH + Duration::from_secs(vectors("now")[0][0].parse().unwrap());
        for (kind, is_expired) in [("expired", true), ("live", false)] {
            for row in vectors(kind) {
                let set = SetCookie::parse(row[0].as_bytes());
                assert_eq!(
                    (set.cookie.name, set.is_expired(now)),
                    (&b"id"[..], is_expired),
                    "{row:?}"
                );
            }
        }
    }
}
