//! Who has a session: found by name, kept in the order of last use.
//!
//! Sessions stand in chunks that a snapshot shares: [`Roster::share`] copies a pointer for each, and
//! a chunk is copied only if it changes while a snapshot still has it. The order of use is a list
//! through the slots, and the names are an index of slots; neither is part of a snapshot, which has
//! the [`stamp`](Session::stamp) of each session's last use instead.
//! Within the chunks, the order would have each use change three of them.
//!
//! Nothing here walks the index, so the hasher's secret never shows: the order of sessions is that of
//! the calls alone.

use std::hash::BuildHasher;

use hashbrown::HashTable;
// Not std's: whether a chunk is shared is asked at each change, which costs it a compare-and-swap for
// the weak pointers that could be, and this one a load.
use triomphe::Arc;

use super::client::Session;
use crate::hash::RandomState;
use crate::platform::sync::Order;

/// Sessions a chunk: what is copied at once, and how many a snapshot takes by one pointer.
const CHUNK: usize = 32;

pub(super) struct RosterChunk([Option<Session>; CHUNK], Order);

impl Clone for RosterChunk {
    /// Out of the way of those that change a chunk which no snapshot has.
    #[cold]
    #[inline(never)]
    fn clone(&self) -> Self {
        Self(self.0.clone(), Order::default())
    }
}

impl Drop for RosterChunk {
    fn drop(&mut self) {
        self.1.see();
    }
}

impl RosterChunk {
    /// Whoever shares it won't look at it any more.
    pub fn let_go(&self) {
        self.1.tell();
    }

    pub fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.0.iter().flatten()
    }
}

/// Where a session stands.
pub(super) type ClientSlot = u32;

/// No slot.
const NONE: ClientSlot = ClientSlot::MAX;

#[derive(Clone, Copy)]
struct Link {
    older: ClientSlot,
    newer: ClientSlot,
    /// When the session was used last; [`FREE`] if there is none. To count by time, a scan over the links touches far
    /// less memory than one over the sessions. That of the newest is in [`Roster::now`].
    used: u64,
}

/// Later than any use that is counted.
const FREE: u64 = u64::MAX;

pub(super) struct Roster {
    chunks: Vec<Arc<RosterChunk>>,
    /// By slot. Of the free ones, `newer` is the next that is free.
    links: Vec<Link>,
    free: ClientSlot,
    oldest: ClientSlot,
    newest: ClientSlot,
    /// When the newest was used last.
    now: u64,
    /// The stamps of this table are above it. It is drawn at random for each table, so that a row of an earlier table
    /// in the same database is told by its stamp.
    pub since: u64,
    /// The last stamp.
    pub uses: u64,
    names: HashTable<ClientSlot>,
    hasher: RandomState,
}

impl Roster {
    pub fn new() -> Self {
        // Stamps end at 2^63: there is room for 2^62 uses.
        let since = std::hash::RandomState::new().hash_one(()) >> 2;
        Self {
            chunks: Vec::new(),
            links: Vec::new(),
            free: NONE,
            oldest: NONE,
            newest: NONE,
            now: 0,
            since,
            uses: since,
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
        self.names.find(hash, |&slot| self.get(slot).is_of(client)).copied()
    }

    #[inline]
    pub fn get(&self, slot: ClientSlot) -> &Session {
        self.at(slot).expect("a slot in use")
    }

    /// Of a slot that may be free.
    #[inline]
    pub fn at(&self, slot: ClientSlot) -> Option<&Session> {
        let (chunk, place) = spot(slot);
        self.chunks[chunk].0[place].as_ref()
    }

    #[inline(always)]
    pub fn get_mut(&mut self, slot: ClientSlot) -> &mut Session {
        self.place(slot).as_mut().expect("a slot in use")
    }

    #[inline(always)]
    fn place(&mut self, slot: ClientSlot) -> &mut Option<Session> {
        let (chunk, place) = spot(slot);
        &mut Arc::make_mut(&mut self.chunks[chunk]).0[place]
    }

    /// As the one used last. Nobody of that name has a session.
    pub fn insert(&mut self, session: Session) -> ClientSlot {
        let slot = self.vacant();
        let (hash, used) = (self.hasher.hash(session.client()), session.last_used);
        *self.place(slot) = Some(session);
        let Self { names, chunks, hasher, .. } = self;
        names.insert_unique(hash, slot, |&slot| {
            let (chunk, place) = spot(slot);
            let session = chunks[chunk].0[place].as_ref();
            session.map_or(0, |session| hasher.hash(session.client()))
        });
        self.append(slot);
        self.now = used;
        slot
    }

    fn vacant(&mut self) -> ClientSlot {
        if self.free != NONE {
            let slot = self.free;
            self.free = self.links[slot as usize].newer;
            return slot;
        }
        let slot = self.links.len();
        if slot.is_multiple_of(CHUNK) {
            self.chunks.push(Arc::new(RosterChunk([const { None }; CHUNK], Order::default())));
        }
        self.links.push(Link { older: NONE, newer: NONE, used: FREE });
        ClientSlot::try_from(slot).expect("max_sessions has 32 bits")
    }

    pub fn remove(&mut self, slot: ClientSlot) -> Session {
        self.unlink(slot);
        let session = self.place(slot).take().expect("a slot in use");
        self.links[slot as usize] = Link { older: NONE, newer: self.free, used: FREE };
        self.free = slot;
        let hash = self.hasher.hash(session.client());
        if let Ok(entry) = self.names.find_entry(hash, |&it| it == slot) {
            entry.remove();
        }
        session
    }

    /// Whose last use is the longest ago.
    #[inline]
    pub fn oldest(&self) -> Option<ClientSlot> {
        (self.oldest != NONE).then_some(self.oldest)
    }

    /// Whose is the shortest ago.
    pub fn newest(&self) -> Option<ClientSlot> {
        (self.newest != NONE).then_some(self.newest)
    }

    /// Makes it the one used last, at that time.
    #[inline(always)]
    pub fn touch(&mut self, slot: ClientSlot, now: u64) -> &mut Session {
        if self.newest != slot {
            self.make_newest(slot);
        }
        self.now = now;
        self.uses += 1;
        let uses = self.uses;
        let session = self.get_mut(slot);
        session.last_used = now;
        session.stamp = uses;
        session
    }

    /// `unlink` and `append`, for one that isn't the newest: so there are a newer one and a newest.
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

    /// How many weren't used after that time, which is below [`FREE`].
    pub fn count_used_until(&self, time: u64) -> usize {
        let newest = self.links.get(self.newest as usize).is_some_and(|link| link.used <= time);
        let all = self.links.iter().filter(|link| link.used <= time).count();
        all - usize::from(newest) + usize::from(self.newest != NONE && self.now <= time)
    }

    /// From the one whose last use is the longest ago.
    pub fn slots(&self) -> impl Iterator<Item = ClientSlot> {
        let mut next = self.oldest;
        std::iter::from_fn(move || {
            let slot = (next != NONE).then_some(next)?;
            next = self.links[slot as usize].newer;
            Some(slot)
        })
    }

    /// All sessions as they are now, for as long as somebody wants to look at them.
    pub fn share(&self) -> Vec<Arc<RosterChunk>> {
        self.chunks.clone()
    }
}

#[inline]
fn spot(slot: ClientSlot) -> (usize, usize) {
    (slot as usize / CHUNK, slot as usize % CHUNK)
}
