//! A bucket: a lock, and the entries whose hashes end alike, in one cache line.
//!
//! A call finds, changes and leaves a key within this cache line and the entry's own, so two threads that work on different
//! keys exchange nothing else. It reads no entry of another key, as a rule: in a large table each of them is a cache miss.
//!
//! | bytes | field |
//! |-|-|
//! | 8 | the lock, which is one byte |
//! | 8 | `last_id`: the number of the last lead |
//! | 32 | `entries` |
//! | 8 | `overflow`: entries that don't fit |
//! | 8 | `level`: how often the index had doubled when this bucket was last split; `tags`: eight bits of the hash of each entry, so that most others are passed over without a look; 0 where there is none; `newest`: the slot that was filled last |

use super::entry::Entry;
use super::flight::LeadId;
use crate::sync::ByteMutex;

/// Entries that fit.
const SLOTS: usize = 4;

#[repr(align(64))]
pub(super) struct Bucket<K, R>(pub ByteMutex<Slots<K, R>>);

pub(super) struct Slots<K, R> {
    /// `UNBORN` until the entries have come from the bucket that this one was split from.
    pub level: u8,
    tags: [u8; SLOTS],
    /// Where a leader looks first for its flight. Only a guess: the slot may be free again, or have another entry.
    newest: u8,
    last_id: u64,
    entries: [Option<Box<Entry<K, R>>>; SLOTS],
    overflow: Option<Overflow<K, R>>,
}

/// In a box, since a `Vec` has three words and the cache line has room for one. Each entry has its hash beside it.
#[allow(clippy::box_collection)]
type Overflow<K, R> = Box<Vec<(u32, Box<Entry<K, R>>)>>;

pub(super) const UNBORN: u8 = u8::MAX;

/// Where an entry is, as long as its bucket is locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot(usize);

/// How much of the hash the number of a lead has.
pub(super) const ID_HASH_BITS: u32 = 20;

/// The newest entry is the last of those that don't fit.
const NO_SLOT: u8 = u8::MAX;

/// The tag of a slot without an entry.
const FREE: u8 = 0;

/// Bits of the hash that don't choose the bucket, except in a table of more than 2^24 buckets.
#[inline(always)]
fn tag(hash: u32) -> u8 {
    hash.to_be_bytes()[0].max(FREE + 1)
}

impl<K, R> Bucket<K, R> {
    pub fn new(level: u8, first_id: u64) -> Self {
        Self(ByteMutex::new(Slots {
            level,
            tags: [FREE; SLOTS],
            newest: 0,
            last_id: first_id,
            entries: [const { None }; SLOTS],
            overflow: None,
        }))
    }
}

impl<K, R> Slots<K, R> {
    /// A number that no lead of the table has had: a count, and the last bits of the hash, by which the bucket is found.
    /// (The count begins anew after 2^44 leads of one bucket.)
    #[inline(always)]
    pub fn next_id(&mut self, hash: u32) -> LeadId {
        self.last_id += 1;
        let id = self.last_id << ID_HASH_BITS | u64::from(hash) & ((1 << ID_HASH_BITS) - 1);
        LeadId::new(id).unwrap_or(LeadId::MAX)
    }

    /// The slots with that tag: each has the highest bit of a byte. All tags are compared at once, since the processor can't foresee
    /// in which slot a key is, and a wrong guess costs as much as the rest of the search. Beyond the first there may be slots with
    /// another tag.
    #[inline(always)]
    fn tagged(&self, tag: u8) -> impl Iterator<Item = usize> {
        let differences = u32::from_le_bytes(self.tags) ^ u32::from_le_bytes([tag; SLOTS]);
        let mut same = differences.wrapping_sub(0x0101_0101) & !differences & 0x8080_8080;
        std::iter::from_fn(move || {
            let slot = same.trailing_zeros() as usize / 8;
            same &= same.wrapping_sub(1);
            (slot < SLOTS).then_some(slot)
        })
    }

    /// The entry with that hash that `is` the one.
    #[inline(always)]
    pub fn find(&self, hash: u32, is: impl Fn(&Entry<K, R>) -> bool) -> Option<Slot> {
        let is = |entry: &Entry<K, R>| entry.hash == hash && is(entry);
        let found =
            self.tagged(tag(hash)).find(|slot| self.entries[*slot].as_deref().is_some_and(is));
        found.map(Slot).or_else(|| self.find_in_overflow(|its, entry| its == hash && is(entry)))
    }

    /// The flight of a leader, with the hash of its key if that is known. It is usually the newest entry.
    #[inline(always)]
    pub fn find_lead(&self, hash: Option<u32>, id: LeadId) -> Option<Slot> {
        let newest = usize::from(self.newest);
        if let Some(Some(entry)) = self.entries.get(newest)
            && entry.is_led_by(id)
        {
            return Some(Slot(newest));
        }
        self.search_lead(hash, id)
    }

    #[cold]
    fn search_lead(&self, hash: Option<u32>, id: LeadId) -> Option<Slot> {
        let is = |entry: &Entry<K, R>| entry.is_led_by(id);
        if let Some(overflow) = &self.overflow
            && overflow.last().is_some_and(|(_, entry)| is(entry))
        {
            return Some(Slot(SLOTS + overflow.len() - 1));
        }
        match hash {
            Some(hash) => self.find(hash, is),
            None => self.find_any(is),
        }
    }

    /// The first entry that `is` the one.
    pub fn find_any(&self, is: impl Fn(&Entry<K, R>) -> bool) -> Option<Slot> {
        let found = self.entries.iter().position(|entry| entry.as_deref().is_some_and(&is));
        found.map(Slot).or_else(|| self.find_in_overflow(|_, entry| is(entry)))
    }

    #[inline(always)]
    fn find_in_overflow(&self, is: impl Fn(u32, &Entry<K, R>) -> bool) -> Option<Slot> {
        let overflow = self.overflow.as_ref()?;
        overflow.iter().position(|(hash, entry)| is(*hash, entry)).map(|at| Slot(SLOTS + at))
    }

    #[inline(always)]
    pub fn entry(&mut self, slot: Slot) -> &mut Entry<K, R> {
        match slot.0.checked_sub(SLOTS) {
            None => self.entries[slot.0].as_mut(),
            Some(at) => self.overflow.as_mut().and_then(|all| Some(&mut all.get_mut(at)?.1)),
        }
        .expect("a slot that was found has an entry")
    }

    pub fn entries(&self) -> impl Iterator<Item = &Entry<K, R>> + Clone {
        let overflow = self.overflow.iter().flat_map(|all| all.iter().map(|(_, entry)| entry));
        self.entries.iter().flatten().chain(overflow).map(|entry| &**entry)
    }

    pub fn entries_mut(&mut self) -> impl Iterator<Item = &mut Entry<K, R>> {
        let overflow =
            self.overflow.iter_mut().flat_map(|all| all.iter_mut().map(|(_, entry)| entry));
        self.entries.iter_mut().flatten().chain(overflow).map(|entry| &mut **entry)
    }

    /// A free slot, if all entries fit.
    #[inline(always)]
    pub fn vacancy(&self) -> Option<Slot> {
        self.tagged(FREE).next().map(Slot)
    }

    /// Puts an entry into a free slot.
    #[inline(always)]
    pub fn fill(&mut self, slot: Slot, entry: Box<Entry<K, R>>) {
        self.tags[slot.0] = tag(entry.hash);
        self.newest = slot.0.to_le_bytes()[0];
        // Forgotten and not dropped: the slot was free, and the compiler doesn't know.
        std::mem::forget(self.entries[slot.0].replace(entry));
    }

    /// Adds an entry. Returns whether it is the first that doesn't fit.
    #[inline(always)]
    pub fn insert(&mut self, entry: Box<Entry<K, R>>) -> bool {
        if let Some(slot) = self.vacancy() {
            self.fill(slot, entry);
            return false;
        }
        self.add_to_overflow(entry)
    }

    #[cold]
    fn add_to_overflow(&mut self, entry: Box<Entry<K, R>>) -> bool {
        // Few buckets have more than two there.
        let overflow = self.overflow.get_or_insert_with(|| Box::new(Vec::with_capacity(2)));
        overflow.push((entry.hash, entry));
        self.newest = NO_SLOT;
        overflow.len() == 1
    }

    /// Takes an entry out. Returns, too, whether all others fit now and didn't before.
    #[inline(always)]
    pub fn remove(&mut self, slot: Slot) -> (Box<Entry<K, R>>, bool) {
        match self.entries.get_mut(slot.0) {
            Some(filled) => {
                let entry = filled.take().expect("a slot that was found has an entry");
                self.tags[slot.0] = FREE;
                (entry, self.overflow.is_some() && self.refill(slot))
            }
            None => self.remove_from_overflow(slot.0 - SLOTS),
        }
    }

    #[cold]
    fn refill(&mut self, slot: Slot) -> bool {
        let (entry, fits) = self.remove_from_overflow(0);
        self.fill(slot, entry);
        fits
    }

    #[cold]
    fn remove_from_overflow(&mut self, at: usize) -> (Box<Entry<K, R>>, bool) {
        let overflow = self.overflow.as_mut().expect("a slot that was found has an entry");
        let (_, entry) = overflow.swap_remove(at);
        let fits = overflow.is_empty();
        if fits {
            self.overflow = None;
        }
        (entry, fits)
    }

    /// Begins after the numbers of the bucket that it was split from. Where more buckets than the numbers tell apart share
    /// their last bits, each has a range of its own.
    pub fn continue_ids(&mut self, parent: &Self, level: u8) {
        let beyond = u32::from(level).saturating_sub(ID_HASH_BITS - FIRST_BITS);
        let range = if beyond == 0 { 0 } else { 1 << (64 - ID_HASH_BITS - beyond) };
        self.last_id = parent.last_id + range;
    }
}

/// The last bits of the hash that all entries of a bucket share from the first.
pub(super) const FIRST_BITS: u32 = if cfg!(onceflight_shuttle) { 1 } else { 9 };

#[cfg(all(test, not(onceflight_shuttle)))]
mod tests {
    use super::Bucket;

    #[test]
    fn a_bucket_is_a_cache_line() {
        assert_eq!(size_of::<Bucket<u64, u64>>(), 64);
    }
}
