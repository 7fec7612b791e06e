//! The set of sessions, indexed by client name and ordered by last use.
//!
//! Sessions are stored in copy-on-write chunks. [`SessionLru::share`] copies one pointer per chunk,
//! and a chunk is cloned only if it changes while a snapshot still refers to it. The LRU list and
//! the name index refer to slots and are not part of a snapshot. A snapshot recovers the LRU order
//! from each session's [`stamp`](Session::stamp). The links of the LRU list are stored outside the
//! chunks, because every use of a session would otherwise modify up to three chunks.
//!
//! The name index is never iterated, so the random hash seed cannot affect the order of sessions.

use std::hash::BuildHasher;

use hashbrown::HashTable;
// Every change checks whether its chunk is shared. That is a plain load with triomphe, whereas
// std's `Arc` needs a compare-and-swap because it supports weak references.
use triomphe::Arc;

use super::client::Session;
use crate::hash::RandomState;
use crate::platform::sync::Order;

/// Sessions per chunk, which is the unit of sharing and copying.
const CHUNK_LEN: usize = 32;

pub(super) struct SessionChunk([Option<Session>; CHUNK_LEN], Order);

impl Clone for SessionChunk {
    /// This method is marked cold so that the copy stays out of the common path, where the chunk is
    /// not shared.
    #[cold]
    #[inline(never)]
    fn clone(&self) -> Self {
        Self(self.0.clone(), Order::default())
    }
}

impl Drop for SessionChunk {
    fn drop(&mut self) {
        self.1.acquire();
    }
}

impl SessionChunk {
    /// Tells the thread sanitizer that a snapshot has finished reading this chunk.
    pub fn release(&self) {
        self.1.release();
    }

    pub fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.0.iter().flatten()
    }
}

/// The index of a session's slot.
pub(super) type ClientSlot = u32;

/// The null link.
const NONE: ClientSlot = ClientSlot::MAX;

#[derive(Clone, Copy)]
struct Link {
    older: ClientSlot,
    newer: ClientSlot,
    /// Time of the session's last use, or [`FREE`] for a vacant slot. The time is copied from the
    /// session because scanning the links touches far less memory than scanning the sessions. For
    /// the newest session, the current value is in [`SessionLru::now`] instead.
    used: u64,
}

/// The last-use time of a vacant slot. This value is later than any expiry cutoff, so
/// `count_used_until` never counts a vacant slot.
const FREE: u64 = u64::MAX;

pub(super) struct SessionLru {
    chunks: Vec<Arc<SessionChunk>>,
    /// LRU links, indexed by slot. Vacant slots form a free list through `newer`.
    links: Vec<Link>,
    free: ClientSlot,
    oldest: ClientSlot,
    newest: ClientSlot,
    /// Time of the newest session's last use.
    now: u64,
    /// All stamps of this table are greater than this value. It is random, so that the stamps
    /// reveal any rows that an earlier table left in the same database.
    pub base_stamp: u64,
    /// The most recently issued stamp.
    pub last_stamp: u64,
    names: HashTable<ClientSlot>,
    hasher: RandomState,
}

impl SessionLru {
    pub fn new() -> Self {
        // Stamps must stay below 2^63, so starting below 2^62 leaves at least 2^62 uses.
        let base_stamp = std::hash::RandomState::new().hash_one(()) >> 2;
        Self {
            chunks: Vec::new(),
            links: Vec::new(),
            free: NONE,
            oldest: NONE,
            newest: NONE,
            now: 0,
            base_stamp,
            last_stamp: base_stamp,
            names: HashTable::new(),
            hasher: RandomState::new(),
        }
    }

    pub fn len(&self) -> usize {
        self.names.len()
    }

    #[inline(always)]
    pub fn find(&self, client: &[u8]) -> Option<ClientSlot> {
        let hash = self.hasher.hash(client);
        self.names.find(hash, |&slot| self.get(slot).belongs_to(client)).copied()
    }

    #[inline]
    pub fn get(&self, slot: ClientSlot) -> &Session {
        self.try_get(slot).expect("the slot is occupied")
    }

    /// Returns the session in `slot`, or `None` if the slot is vacant.
    #[inline]
    pub fn try_get(&self, slot: ClientSlot) -> Option<&Session> {
        let (chunk, index) = locate(slot);
        self.chunks[chunk].0[index].as_ref()
    }

    #[inline(always)]
    pub fn get_mut(&mut self, slot: ClientSlot) -> &mut Session {
        self.slot_mut(slot).as_mut().expect("the slot is occupied")
    }

    #[inline(always)]
    fn slot_mut(&mut self, slot: ClientSlot) -> &mut Option<Session> {
        let (chunk, index) = locate(slot);
        &mut Arc::make_mut(&mut self.chunks[chunk]).0[index]
    }

    /// Inserts a session as the most recently used. Its client must not have a session yet.
    pub fn insert(&mut self, session: Session) -> ClientSlot {
        let slot = self.allocate_slot();
        let hash = self.hasher.hash(session.client());
        let used = session.last_used;
        *self.slot_mut(slot) = Some(session);
        let Self { names, chunks, hasher, .. } = self;
        names.insert_unique(hash, slot, |&slot| {
            let (chunk, index) = locate(slot);
            let session = chunks[chunk].0[index].as_ref();
            session.map_or(0, |session| hasher.hash(session.client()))
        });
        self.append(slot);
        self.now = used;
        slot
    }

    fn allocate_slot(&mut self) -> ClientSlot {
        if self.free != NONE {
            let slot = self.free;
            self.free = self.links[slot as usize].newer;
            return slot;
        }
        let slot = self.links.len();
        if slot.is_multiple_of(CHUNK_LEN) {
            self.chunks.push(Arc::new(SessionChunk([const { None }; CHUNK_LEN], Order::default())));
        }
        self.links.push(Link { older: NONE, newer: NONE, used: FREE });
        ClientSlot::try_from(slot).expect("max_sessions has 32 bits")
    }

    pub fn remove(&mut self, slot: ClientSlot) -> Session {
        self.unlink(slot);
        let session = self.slot_mut(slot).take().expect("the slot is occupied");
        self.links[slot as usize] = Link { older: NONE, newer: self.free, used: FREE };
        self.free = slot;
        let hash = self.hasher.hash(session.client());
        if let Ok(entry) = self.names.find_entry(hash, |&it| it == slot) {
            entry.remove();
        }
        session
    }

    /// Returns the least recently used session.
    #[inline]
    pub fn oldest(&self) -> Option<ClientSlot> {
        (self.oldest != NONE).then_some(self.oldest)
    }

    /// Returns the most recently used session.
    pub fn newest(&self) -> Option<ClientSlot> {
        (self.newest != NONE).then_some(self.newest)
    }

    /// Records a use at time `now` and makes the session the most recently used.
    #[inline(always)]
    pub fn touch(&mut self, slot: ClientSlot, now: u64) -> &mut Session {
        if self.newest != slot {
            self.make_newest(slot);
        }
        self.now = now;
        self.last_stamp += 1;
        let stamp = self.last_stamp;
        let session = self.get_mut(slot);
        session.last_used = now;
        session.stamp = stamp;
        session
    }

    /// Combines `unlink` and `append`. `slot` must not be the newest session, so this method can
    /// omit most of their checks for null links.
    #[inline(always)]
    fn make_newest(&mut self, slot: ClientSlot) {
        let Link { older, newer, .. } = self.links[slot as usize];
        if older == NONE {
            self.oldest = newer;
        } else {
            self.links[older as usize].newer = newer;
        }
        self.links[newer as usize].older = older;
        let last = &mut self.links[self.newest as usize];
        (last.newer, last.used) = (slot, self.now);
        let link = &mut self.links[slot as usize];
        (link.older, link.newer) = (self.newest, NONE);
        self.newest = slot;
    }

    #[inline]
    fn unlink(&mut self, slot: ClientSlot) {
        let Link { older, newer, .. } = self.links[slot as usize];
        match older {
            NONE => self.oldest = newer,
            older => self.links[older as usize].newer = newer,
        }
        match newer {
            NONE => {
                self.newest = older;
                self.now = self.links.get(older as usize).map_or(0, |link| link.used);
            }
            newer => self.links[newer as usize].older = older,
        }
    }

    #[inline]
    fn append(&mut self, slot: ClientSlot) {
        let link = &mut self.links[slot as usize];
        (link.older, link.newer) = (self.newest, NONE);
        match self.newest {
            NONE => self.oldest = slot,
            newest => {
                let link = &mut self.links[newest as usize];
                (link.newer, link.used) = (slot, self.now);
            }
        }
        self.newest = slot;
    }

    /// Counts the sessions whose last use was at or before `time`. `time` must be less than
    /// [`FREE`].
    pub fn count_used_until(&self, time: u64) -> usize {
        let newest = self.links.get(self.newest as usize).is_some_and(|link| link.used <= time);
        let all = self.links.iter().filter(|link| link.used <= time).count();
        all - usize::from(newest) + usize::from(self.newest != NONE && self.now <= time)
    }

    /// Iterates over the occupied slots, least recently used first.
    pub fn slots(&self) -> impl Iterator<Item = ClientSlot> {
        let mut next = self.oldest;
        std::iter::from_fn(move || {
            let slot = (next != NONE).then_some(next)?;
            next = self.links[slot as usize].newer;
            Some(slot)
        })
    }

    /// Returns a copy-on-write view of all sessions.
    pub fn share(&self) -> Vec<Arc<SessionChunk>> {
        self.chunks.clone()
    }
}

#[inline]
fn locate(slot: ClientSlot) -> (usize, usize) {
    (slot as usize / CHUNK_LEN, slot as usize % CHUNK_LEN)
}
