//! The weighted lists of `Accept`, `Accept-Language` and `Accept-Encoding` (RFC 9110, 12.4.2).

use super::{essence, list, split_once};

/// The weight of a member that has no valid `q`.
const DEFAULT_WEIGHT: u16 = 1000;

/// A member of a weighted list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Weighted<'l> {
    /// The member without its weight. A weight that is invalid, or is not the last parameter,
    /// remains part of this value, so that members which a server may distinguish stay distinct.
    pub value: &'l [u8],
    /// The weight in thousandths. 0 means that the value is not acceptable.
    pub weight: u16,
}

/// Parses one line of a weighted list.
pub fn parse(line: &[u8]) -> impl Iterator<Item = Weighted<'_>> {
    list::members(line).map(Weighted::parse)
}

impl<'l> Weighted<'l> {
    /// Returns the media range, language or coding, without any parameter.
    pub fn name(&self) -> &'l [u8] {
        essence(self.value)
    }

    fn parse(member: &'l [u8]) -> Self {
        let (_, mut parameters) = split_once(member, b';');
        while let Some(remaining) = parameters {
            let (parameter, following) = split_once(remaining, b';');
            if let Some(weight) = weight(parameter) {
                let before = &member[..member.len() - remaining.len() - 1];
                let value = if following.is_none() { before.trim_ascii() } else { member };
                return Self { value, weight };
            }
            parameters = following;
        }
        Self { value: member, weight: DEFAULT_WEIGHT }
    }
}

/// Parses a parameter such as `q=0.8` into thousandths.
fn weight(parameter: &[u8]) -> Option<u16> {
    let (name, number) = split_once(parameter, b'=');
    if !name.trim_ascii().eq_ignore_ascii_case(b"q") {
        return None;
    }
    let (whole, fraction) = match number?.trim_ascii() {
        // Java's `HttpURLConnection` sends `q=.2`.
        [b'.', fraction @ ..] => (b'0', fraction),
        [whole, b'.', fraction @ ..] => (*whole, fraction),
        [whole] => (*whole, &[][..]),
        _ => return None,
    };
    let decimal = |place: usize| fraction.get(place).copied().unwrap_or(b'0');
    let digits = [whole, decimal(0), decimal(1), decimal(2)];
    digits.into_iter().try_fold(0, |sum, digit| {
        digit.is_ascii_digit().then(|| sum * 10 + u16::from(digit - b'0'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_last_weight_is_removed_from_its_member() {
        for (member, value, weight) in [
            ("gzip", "gzip", 1000),
            ("gzip;q=0", "gzip", 0),
            ("gzip;q=0.001", "gzip", 1),
            ("de ; Q = 0.25", "de", 250),
            ("*/*; q=.2", "*/*", 200),
            ("a/b;v=0", "a/b;v=0", 1000),
            ("a/b;v=2;q=1.0", "a/b;v=2", 1000),
            ("a/b;q=0.5;v=2", "a/b;q=0.5;v=2", 500),
            ("br;q=high", "br;q=high", 1000),
            ("br;q=", "br;q=", 1000),
        ] {
            let parsed: Vec<_> = parse(member.as_bytes()).collect();
            assert_eq!(parsed, [Weighted { value: value.as_bytes(), weight }], "{member}");
        }
    }
}
