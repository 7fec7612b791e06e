//! The directives of `Cache-Control` (RFC 9111, 5.2).

use http::HeaderMap;
use http::header::CACHE_CONTROL;

use super::{list, split_once};

/// The directives of a request or a response.
///
/// `private` and `no-cache` may name single headers, but always count for the whole response here.
/// A time is in seconds. Its first occurrence applies, and an invalid time is 0, which makes the
/// response stale (RFC 9111, 4.2.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "the directives are independent")]
pub struct CacheControl {
    pub public: bool,
    pub private: bool,
    pub no_store: bool,
    pub no_cache: bool,
    pub must_revalidate: bool,
    pub max_age: Option<u64>,
    pub s_maxage: Option<u64>,
    pub min_fresh: Option<u64>,
}

impl CacheControl {
    /// Parses a message's `Cache-Control`.
    pub fn of(headers: &HeaderMap) -> Self {
        Self::parse(super::lines(headers, &CACHE_CONTROL))
    }

    /// Parses the lines of any headers that have this syntax.
    pub fn parse<'l>(lines: impl IntoIterator<Item = &'l [u8]>) -> Self {
        let mut parsed = Self::default();
        for directive in lines.into_iter().flat_map(list::members) {
            parsed.add(directive);
        }
        parsed
    }

    fn add(&mut self, directive: &[u8]) {
        let (written_name, argument) = split_once(directive, b'=');
        let name = written_name.trim_ascii();
        let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        self.public |= is("public");
        self.private |= is("private");
        self.no_store |= is("no-store");
        self.no_cache |= is("no-cache");
        self.must_revalidate |= is("must-revalidate");

        let time = if is("max-age") {
            &mut self.max_age
        } else if is("s-maxage") {
            &mut self.s_maxage
        } else if is("min-fresh") {
            &mut self.min_fresh
        } else {
            return;
        };
        // Whitespace around `=` is invalid, so such a time isn't trusted.
        let argument = argument.filter(|_| name == written_name);
        let seconds = argument.map(unquoted).and_then(delta_seconds);
        time.get_or_insert(seconds.unwrap_or(0));
    }
}

fn unquoted(argument: &[u8]) -> &[u8] {
    match argument {
        [b'"', content @ .., b'"'] => content,
        _ => argument,
    }
}

/// Parses a number of seconds, saturating on overflow (RFC 9111, 1.2.2).
pub fn delta_seconds(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    Some(str::from_utf8(digits).ok()?.parse().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> CacheControl {
        CacheControl::parse([line.as_bytes()])
    }

    #[test]
    fn private_is_found_in_any_form_but_not_within_a_string() {
        for line in ["Private", "max-age=9,private", r#"private="a, b""#, r#"x="a, private"#] {
            assert!(parse(line).private, "{line}");
        }
        for line in ["", "privately", r#"x="a, private, b""#] {
            assert_eq!(parse(line), CacheControl::default(), "{line}");
        }
    }

    #[test]
    fn first_time_applies_and_an_invalid_one_is_zero() {
        for (line, seconds) in [
            ("MAX-AGE=9", 9),
            (r#"max-age="9""#, 9),
            ("max-age=9, max-age=3", 9),
            ("max-age=99999999999999999999", u64::MAX),
            ("max-age", 0),
            ("max-age=+9", 0),
            ("max-age =9", 0),
            ("max-age= 9", 0),
        ] {
            assert_eq!(parse(line).max_age, Some(seconds), "{line}");
        }
    }
}
