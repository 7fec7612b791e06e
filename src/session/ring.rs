//! Ring buffer for one session's replies. The buffer's length is a power of two, and a reply's
//! index is its sequence number modulo that length.

use super::reply::SessionReply;

/// The slots of the ring buffer. A client that waits for each reply needs only one slot, which is
/// stored inline.
#[derive(Clone, Debug)]
pub(super) enum Ring {
    One(Option<SessionReply>),
    Many(Box<[Option<SessionReply>]>),
}

impl Ring {
    #[inline]
    fn slots(&self) -> &[Option<SessionReply>] {
        match self {
            Self::One(reply) => std::slice::from_ref(reply),
            Self::Many(replies) => replies,
        }
    }

    #[inline]
    fn slot_mut(&mut self, seq: u64) -> &mut Option<SessionReply> {
        match self {
            Self::One(reply) => reply,
            Self::Many(replies) => {
                let index = index(seq, replies.len());
                &mut replies[index]
            }
        }
    }

    /// Returns the number of slots.
    #[inline]
    pub fn len(&self) -> u64 {
        self.slots().len() as u64
    }

    #[inline]
    pub fn get(&self, seq: u64) -> Option<&SessionReply> {
        let slots = self.slots();
        slots[index(seq, slots.len())].as_ref()
    }

    #[inline]
    pub fn take(&mut self, seq: u64) -> Option<SessionReply> {
        self.slot_mut(seq).take()
    }

    #[inline]
    pub fn put(&mut self, seq: u64, reply: SessionReply) {
        *self.slot_mut(seq) = Some(reply);
    }

    /// Grows the buffer to hold at least `len` sequence numbers starting at `floor`.
    #[cold]
    pub fn grow(&mut self, floor: u64, len: u64) {
        let len = usize::try_from(len).expect("a window of 64 at most").next_power_of_two();
        let mut slots: Box<[_]> = std::iter::repeat_with(|| None).take(len).collect();
        for seq in floor..floor.saturating_add(self.len()) {
            slots[index(seq, len)] = self.take(seq);
        }
        *self = Self::Many(slots);
    }
}

#[inline]
#[allow(clippy::cast_possible_truncation)] // Only the low bits are used.
fn index(seq: u64, len: usize) -> usize {
    seq as usize & (len - 1)
}
