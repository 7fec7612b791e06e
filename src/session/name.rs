//! A small-buffer byte string for client names and nonces.

use std::fmt;

/// Stores up to 22 bytes inline, which is enough for a binary UUID, and longer values on the heap.
#[derive(Clone)]
pub(crate) enum Name {
    Inline { len: u8, bytes: [u8; INLINE_CAPACITY] },
    Heap(Box<[u8]>),
}

const INLINE_CAPACITY: usize = 22;

impl Name {
    pub fn new(name: &[u8]) -> Self {
        match u8::try_from(name.len()) {
            Ok(len) if name.len() <= INLINE_CAPACITY => {
                let mut bytes = [0; INLINE_CAPACITY];
                bytes[..name.len()].copy_from_slice(name);
                Self::Inline { len, bytes }
            }
            _ => Self::Heap(name.into()),
        }
    }

    #[inline]
    pub fn get(&self) -> &[u8] {
        match self {
            Self::Inline { len, bytes } => &bytes[..usize::from(*len).min(INLINE_CAPACITY)],
            Self::Heap(bytes) => bytes,
        }
    }

    /// Compares with `name`. The common 16-byte case avoids a call to `memcmp`.
    #[inline]
    pub fn is(&self, name: &[u8]) -> bool {
        match (self, <&[u8; 16]>::try_from(name)) {
            (Self::Inline { len: 16, bytes }, Ok(name)) => bytes.first_chunk() == Some(name),
            _ => self.get() == name,
        }
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.get().escape_ascii())
    }
}
