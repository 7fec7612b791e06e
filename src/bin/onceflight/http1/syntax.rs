//! Framing, and the syntax of header values, which reading and writing share.

/// Where a body ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    Length(u64),
    Chunks,
    /// With its connection. Only responses do.
    UntilClose,
}

/// The members of a header's line.
pub fn members(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
}

/// Whether a header's line has this member.
pub fn has(line: &[u8], word: &str) -> bool {
    members(line).any(|member| member.eq_ignore_ascii_case(word.as_bytes()))
}

/// Digits and nothing else: no sign, no blank, no prefix.
pub fn number(digits: &[u8], radix: u32) -> Option<u64> {
    let add = |sum: u64, digit: &u8| {
        sum.checked_mul(radix.into())?.checked_add(char::from(*digit).to_digit(radix)?.into())
    };
    digits.iter().try_fold(0, add).filter(|_| !digits.is_empty())
}

/// Whether it has no control characters.
pub fn is_text(line: &[u8]) -> bool {
    line.iter().all(|byte| !byte.is_ascii_control() || *byte == b'\t')
}
