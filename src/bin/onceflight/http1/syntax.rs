//! The framing of bodies and the syntax of header values. The reader and the writer both use this
//! module.

/// How the end of a body is determined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    Length(u64),
    Chunks,
    /// The body ends with the connection. This applies only to responses.
    UntilClose,
}

/// Parses digits only, rejecting signs, whitespace and prefixes.
pub fn number(digits: &[u8], radix: u32) -> Option<u64> {
    let add = |sum: u64, digit: &u8| {
        sum.checked_mul(radix.into())?.checked_add(char::from(*digit).to_digit(radix)?.into())
    };
    digits.iter().try_fold(0, add).filter(|_| !digits.is_empty())
}

/// Returns whether the line has no control characters other than tabs.
pub fn is_text(line: &[u8]) -> bool {
    line.iter().all(|byte| !byte.is_ascii_control() || *byte == b'\t')
}
