//! Finds out whether the `:path` in an HPACK header block (RFC 7541) has a fragment.
//!
//! This is not a full decoder. It skips all other values, and leaves validation to hyper. It also
//! ignores the size of the dynamic table: indexes count from the newest entry, and a valid block
//! never refers to an evicted one, so keeping too many entries is harmless.

use std::borrow::Cow;
use std::collections::VecDeque;

use httlib_huffman::DecoderSpeed;

/// The entries of the static table whose name is `:path`.
const STATIC_PATHS: [usize; 2] = [4, 5];
const FIRST_DYNAMIC_INDEX: usize = 62;

/// The dynamic table has the protocol's default size of 4,096 bytes, and an entry takes at least 32.
const MAX_ENTRIES: usize = 4096 / 32;

/// The bit that marks a Huffman-coded string, and an integer that continues in the next byte.
const HIGH_BIT: u8 = 0x80;

/// The bit positions of an integer's continuation bytes. hyper rejects longer integers.
const INTEGER_SHIFTS: [u32; 4] = [0, 7, 14, 21];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Field {
    Path,
    PathWithFragment,
    Other,
}

/// Scans the header blocks of one connection. It must see all of them, in order.
#[derive(Default)]
pub(super) struct PathScanner {
    /// The dynamic table, with the newest entry first.
    table: VecDeque<Field>,
}

impl PathScanner {
    /// Returns whether the block's path has a fragment, or `None` if the block is malformed.
    pub fn has_fragment(&mut self, mut block: &[u8]) -> Option<bool> {
        let mut has_fragment = false;
        while !block.is_empty() {
            has_fragment |= self.read_field(&mut block)? == Field::PathWithFragment;
        }
        Some(has_fragment)
    }

    /// Reads one of the representations in section 6 of the RFC.
    fn read_field(&mut self, block: &mut &[u8]) -> Option<Field> {
        match block.first()? {
            // The field is an entry of a table.
            0b1000_0000.. => self.look_up(read_integer(block, 7)?),
            // The field is a literal that enters the dynamic table.
            0b0100_0000.. => {
                let field = self.read_literal(block, 6)?;
                self.table.truncate(MAX_ENTRIES - 1);
                self.table.push_front(field);
                Some(field)
            }
            // The client resizes the dynamic table.
            0b0010_0000.. => read_integer(block, 5).map(|_| Field::Other),
            _ => self.read_literal(block, 4),
        }
    }

    fn read_literal(&self, block: &mut &[u8], prefix_bits: u32) -> Option<Field> {
        let is_path = match read_integer(block, prefix_bits)? {
            0 => *EncodedString::read(block)?.decode()? == *b":path",
            index => self.look_up(index)? != Field::Other,
        };
        let value = EncodedString::read(block)?;
        if !is_path {
            return Some(Field::Other);
        }
        Some(if value.decode()?.contains(&b'#') { Field::PathWithFragment } else { Field::Path })
    }

    fn look_up(&self, index: usize) -> Option<Field> {
        match index.checked_sub(FIRST_DYNAMIC_INDEX) {
            Some(position) => self.table.get(position).copied(),
            None if STATIC_PATHS.contains(&index) => Some(Field::Path),
            None => Some(Field::Other),
        }
    }
}

struct EncodedString<'a> {
    bytes: &'a [u8],
    is_huffman: bool,
}

impl<'a> EncodedString<'a> {
    fn read(block: &mut &'a [u8]) -> Option<Self> {
        let is_huffman = block.first()? & HIGH_BIT != 0;
        let len = read_integer(block, 7)?;
        Some(Self { bytes: block.split_off(..len)?, is_huffman })
    }

    fn decode(&self) -> Option<Cow<'a, [u8]>> {
        if !self.is_huffman {
            return Some(self.bytes.into());
        }
        let mut decoded = Vec::with_capacity(2 * self.bytes.len());
        httlib_huffman::decode(self.bytes, &mut decoded, DecoderSpeed::FourBits).ok()?;
        Some(decoded.into())
    }
}

/// Reads an integer that starts in the low `prefix_bits` of the first byte.
fn read_integer(block: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let prefix_max = (1 << prefix_bits) - 1;
    let mut value = usize::from(*block.split_off_first()?) & prefix_max;
    if value < prefix_max {
        return Some(value);
    }
    for shift in INTEGER_SHIFTS {
        let byte = *block.split_off_first()?;
        value += usize::from(byte & !HIGH_BIT) << shift;
        if byte & HIGH_BIT == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn huffman(text: &[u8]) -> Vec<u8> {
        let mut coded = Vec::new();
        httlib_huffman::encode(text, &mut coded).unwrap();
        coded.insert(0, HIGH_BIT | u8::try_from(coded.len()).unwrap());
        coded
    }

    #[test]
    fn huffman_coded_path_is_decoded() {
        for ending in (0..=u16::MAX).map(u16::to_be_bytes) {
            let block = [vec![0], huffman(b":path"), huffman(&ending)].concat();
            assert_eq!(PathScanner::default().has_fragment(&block), Some(ending.contains(&b'#')));
        }
    }

    #[test]
    fn dynamic_table_is_followed_across_blocks() {
        let mut scanner = PathScanner::default();
        for (what, block, expected) in [
            ("a new path", &b"\x44\x03/#7"[..], true),
            ("a new referer", b"\x73\x03/#7", false),
            ("a resized table and that referer", b"\x3f\xe1\x1f\xbe", false),
            ("that path", b"\xbf", true),
            ("that path's name with a plain value", b"\x0f\x30\x02/7", false),
            ("that path's name with a fragment", b"\x1f\x30\x02/#", true),
            ("a path of the static table", b"\x84", false),
        ] {
            assert_eq!(scanner.has_fragment(block), Some(expected), "{what}");
        }
    }

    #[test]
    fn dynamic_table_is_bounded() {
        let mut scanner = PathScanner::default();
        assert_eq!(scanner.has_fragment(&b"\x44\x01/".repeat(2 * MAX_ENTRIES)), Some(false));
        assert_eq!(scanner.table.len(), MAX_ENTRIES);
    }

    #[test]
    fn malformed_block_is_reported() {
        let end_of_string = b"\x04\x84\xff\xff\xff\xff";
        for block in [&b"\xbe"[..], b"\x04", b"\x04\x02/", b"\xff", &[0xff; 12], end_of_string] {
            assert_eq!(PathScanner::default().has_fragment(block), None, "{block:?}");
        }
    }
}
