//! Parses the weighted lists of `Accept`, `Accept-Language` and `Accept-Encoding`.

use std::cmp::Reverse;

/// Returns the members with a nonzero weight, most preferred first and without their weights.
pub(crate) fn ranked(list: &[u8]) -> Vec<&[u8]> {
    let mut members: Vec<_> = weighted(list).filter(|(_, weight)| *weight > 0).collect();
    members.sort_by_key(|(_, weight)| Reverse(*weight));
    members.into_iter().map(|(member, _)| member).collect()
}

/// Returns the first member of [`ranked`], or an empty slice.
pub(crate) fn preferred(list: &[u8]) -> &[u8] {
    let members = weighted(list).filter(|(_, weight)| *weight > 0);
    members.min_by_key(|(_, weight)| Reverse(*weight)).map_or(&[], |(member, _)| member)
}

/// Returns whether a list contains `wanted` with a nonzero weight.
pub(crate) fn contains(list: &[u8], wanted: &[u8]) -> bool {
    weighted(list).any(|(member, weight)| weight > 0 && member.eq_ignore_ascii_case(wanted))
}

/// Returns whether a list accepts this language, ignoring regions.
pub(crate) fn accepts_language(list: &[u8], language: &[u8]) -> bool {
    let language = without_region(language);
    weighted(list)
        .any(|(it, weight)| weight > 0 && without_region(it).eq_ignore_ascii_case(language))
}

fn without_region(language: &[u8]) -> &[u8] {
    language.split(|byte| *byte == b'-').next().unwrap_or_default().trim_ascii()
}

/// Returns each member with its weight in thousandths. An invalid weight remains part of its
/// member.
fn weighted(list: &[u8]) -> impl Iterator<Item = (&[u8], u32)> {
    let members = list.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
    members.filter(|member| !member.is_empty()).map(|member| {
        let weighted = member.iter().rposition(|byte| *byte == b';').and_then(|at| {
            Some((member[..at].trim_ascii(), weight(member[at + 1..].trim_ascii())?))
        });
        weighted.unwrap_or((member, 1000))
    })
}

fn weight(parameter: &[u8]) -> Option<u32> {
    let (whole, fraction) = match parameter {
        [b'q' | b'Q', b'=', whole] => (whole, &[][..]),
        [b'q' | b'Q', b'=', whole, b'.', fraction @ ..] => (whole, fraction),
        _ => return None,
    };
    let mut digits = [whole].into_iter().chain(fraction).chain(b"000").take(4);
    digits.try_fold(0, |sum, digit| Some(sum * 10 + char::from(*digit).to_digit(10)?))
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
