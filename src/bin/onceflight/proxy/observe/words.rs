//! Represents a page as a sequence of word hashes, so that pages can be compared without storing
//! them.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::io::Read;

use flate2::read::MultiGzDecoder;

/// The maximum size in bytes of a page that is compared.
pub const MAX_PAGE_LEN: usize = 1 << 20;

/// The number of preceding words that identify a position in a page.
const CONTEXT: usize = 4;

/// This bit is set in the hash of a word that may be a nonce.
const LOOKS_RANDOM: u32 = 1;

/// A position in a page, which is comparable across the pages of a site.
pub type WordPosition = [u32; CONTEXT];

pub struct Words(Vec<u32>);

/// The positions at which two pages differ.
pub struct Differences {
    pub all: BTreeSet<WordPosition>,
    /// The positions where both pages have a possible nonce. A long word that contains a digit is a
    /// possible nonce, unless the preceding words indicate that it is a token, such as a CSRF
    /// token.
    pub random: BTreeSet<WordPosition>,
}

/// Returns whether this word usually precedes a token that the browser sends back, such as a CSRF
/// token. Such a token may change on every response, but it is not a harmless nonce, because it is
/// valid only for one session.
fn announces_token(word: &[u8]) -> bool {
    let has = |part: &[u8]| word.windows(part.len()).any(|it| it.eq_ignore_ascii_case(part));
    word.eq_ignore_ascii_case(b"value") || has(b"srf") || has(b"token")
}

impl Words {
    /// Returns `None` if the page is too long, or its gzip encoding is invalid.
    pub fn from_body(body: &[u8], is_gzipped: bool, hasher: &RandomState) -> Option<Self> {
        let mut unpacked = Vec::new();
        if is_gzipped {
            MultiGzDecoder::new(body)
                .take(MAX_PAGE_LEN as u64 + 1)
                .read_to_end(&mut unpacked)
                .ok()?;
        }
        let text = Some(if is_gzipped { &unpacked } else { body })
            .filter(|it| it.len() <= MAX_PAGE_LEN)?;
        let words = text.split(|byte| byte.is_ascii_whitespace() || b"<>\"'=&,;".contains(byte));
        let mut since_token = CONTEXT;
        let hash = |word: &[u8]| {
            let looks_random = word.len() >= 8 && word.iter().any(u8::is_ascii_digit);
            let may_be_nonce = looks_random && since_token >= CONTEXT;
            since_token = if announces_token(word) { 0 } else { since_token + 1 };
            let hash = u32::try_from(hasher.hash_one(word) >> 32).unwrap_or_default();
            hash & !LOOKS_RANDOM | u32::from(may_be_nonce)
        };
        Some(Self(words.filter(|word| !word.is_empty()).map(hash).collect()))
    }

    /// Compares two pages. Returns `None` if the word counts differ, or if there are more
    /// differences than nonces could explain.
    pub fn differences(&self, other: &Self) -> Option<Differences> {
        const MAX_DIFFERENCES: usize = 64;
        let mut all = BTreeSet::new();
        let mut random = BTreeSet::new();
        let mut position = WordPosition::default();
        for (ours, theirs) in self.0.iter().zip(&other.0) {
            if ours != theirs {
                all.insert(position);
                if ours & theirs & LOOKS_RANDOM != 0 {
                    random.insert(position);
                }
            }
            if all.len() > MAX_DIFFERENCES {
                return None;
            }
            position.rotate_left(1);
            // A differing word enters the context as zero, because its hash varies between
            // responses. The context must still advance, or the next word would have the same
            // position.
            position[CONTEXT - 1] = if ours == theirs { *ours } else { 0 };
        }
        (self.0.len() == other.0.len()).then_some(Differences { all, random })
    }
}
