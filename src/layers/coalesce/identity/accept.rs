//! Compares the preferences in `Accept`, `Accept-Language` and `Accept-Encoding`.

use std::cmp::Reverse;

use crate::header_fields::weighted::{self, Weighted};

/// Returns the members with a nonzero weight, most preferred first and without their weights.
pub(crate) fn ranked(list: &[u8]) -> Vec<&[u8]> {
    let mut members: Vec<_> = acceptable(list).collect();
    members.sort_by_key(|member| Reverse(member.weight));
    members.into_iter().map(|member| member.value).collect()
}

/// Returns the first member of [`ranked`], or an empty slice.
pub(crate) fn preferred(list: &[u8]) -> &[u8] {
    acceptable(list).min_by_key(|member| Reverse(member.weight)).map_or(&[], |member| member.value)
}

/// Returns whether a list contains `wanted` with a nonzero weight.
pub(crate) fn contains(list: &[u8], wanted: &[u8]) -> bool {
    acceptable(list).any(|member| member.value.eq_ignore_ascii_case(wanted))
}

/// Returns whether a list accepts this language, ignoring regions.
pub(crate) fn accepts_language(list: &[u8], language: &[u8]) -> bool {
    let language = without_region(language);
    acceptable(list).any(|member| without_region(member.value).eq_ignore_ascii_case(language))
}

fn without_region(language: &[u8]) -> &[u8] {
    language.split(|byte| *byte == b'-').next().unwrap_or_default().trim_ascii()
}

fn acceptable(list: &[u8]) -> impl Iterator<Item = Weighted<'_>> {
    weighted::parse(list).filter(|member| member.weight > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_ranked_by_weight_then_position() {
        for (list, expected) in [
            ("", ""),
            ("en-US,en;q=0.9", "en-US en"),
            ("en;q=0.25, de ; Q=0.5,fr;q=0.5, it;q=0", "de fr en"),
            ("a/b;v=2;q=0.1, a/c;v=3", "a/c;v=3 a/b;v=2"),
            ("gzip;q=0.000, br;q=high", "br;q=high"),
        ] {
            let ranked = ranked(list.as_bytes());
            assert_eq!(ranked.join(&b' '), expected.as_bytes(), "{list}");
            assert_eq!(preferred(list.as_bytes()), ranked.first().copied().unwrap_or_default());
        }
        assert!(contains(b"br, GZIP", b"gzip") && !contains(b"br, gzip;q=0", b"gzip"));
        assert!(
            accepts_language(b"fr, de-CH;q=0.5", b"de-DE") && !accepts_language(b"fr, den", b"de")
        );
    }
}
