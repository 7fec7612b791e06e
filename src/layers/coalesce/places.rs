//! What is remembered of responses, so that later requests don't wait in vain, and of writes.
//!
//! Marks and aspects come only from responses to requests that read, and never from a 5xx.
//!
//! | [`Mark`] | is set by | while it lasts | ends |
//! |-|-|-|-|
//! | `Visitor` | a response that can't be shared | this visitor's requests go alone | after `apart`, or with a response to that visitor that can be shared |
//! | `Sessions` | such a response, if its visitor has something ignored and had no mark | a second such response makes all that is ignored a learned aspect | after `apart`, or with a response for the resource that can be shared |
//! | `Page` | a reader that goes alone after the search of a page, unless that broke off | the resource's requests go alone | after `apart`, at most [`AFTER_PAGE`] |
//!
//! | also remembered | is set by | later requests |
//! |-|-|-|
//! | learned aspects | each response that can be shared | have them in their key from the start |
//! | ask readably | an HTML page that was to be shared or kept, in an encoding that can't be searched | ask for gzip or no encoding |
//! | changes | a write, if there is a window (`changes.rs`) | have another key than the responses that were kept before |
//!
//! A resource has the place of its hash, and may share it with others. Two that share one cost each other a shared response now and
//! then, or a wait in vain. No response goes to anybody because of what stands here. Nothing has to be cleaned up, and no lock is taken.

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use super::identity::{Aspects, Compared, Resource, Visitor};
use crate::hash::RandomState;
use crate::platform::clock;

const PLACES: usize = 8192;

/// It is short, since no page of that resource is searched meanwhile.
const AFTER_PAGE: Duration = Duration::from_secs(5);

pub(super) struct Places {
    all: Box<[Place]>,
    hasher: RandomState,
    start: u64,
}

#[derive(Default)]
struct Place {
    changes: AtomicU64,
    /// The millisecond at which a [`Mark`] ends.
    mark: Slot,
    aspects: Slot,
    asks_readably: Slot,
}

#[derive(Clone, Copy)]
enum Mark {
    Visitor(Visitor),
    Sessions(Resource),
    Page(Resource),
}

impl Mark {
    fn hash(self) -> u64 {
        match self {
            Self::Visitor(Visitor(hash)) => hash,
            Self::Sessions(Resource(hash)) => hash.rotate_left(32),
            Self::Page(Resource(hash)) => hash ^ (1 << 63),
        }
    }
}

impl Places {
    pub fn new() -> Self {
        let all = (0..PLACES).map(|_| Place::default()).collect();
        Self { all, hasher: RandomState::new(), start: clock::now() }
    }

    fn place(&self, hash: u64) -> &Place {
        &self.all[usize::try_from(hash % PLACES as u64).unwrap_or(0)]
    }

    /// How often one of these names was changed. Requests that found different numbers don't join.
    pub fn changes(&self, names: &[Vec<u8>]) -> u64 {
        let places = names.iter().map(|name| self.place(self.hasher.hash_one(&name[..])));
        places.map(|place| place.changes.load(Relaxed)).fold(0, u64::wrapping_add)
    }

    /// A write to these names begins or ends.
    pub fn count_change(&self, names: &[Vec<u8>]) {
        for name in names {
            self.place(self.hasher.hash_one(&name[..])).changes.fetch_add(1, Relaxed);
        }
    }

    /// The response to this request can be shared among those that are equal in these aspects.
    pub fn after_shareable(&self, sender: &Compared, aspects: Aspects) {
        for mark in [Mark::Visitor(sender.visitor()), Mark::Sessions(sender.resource())] {
            self.place(mark.hash()).mark.clear(mark.hash());
        }
        self.learn(sender.resource(), aspects);
    }

    pub fn after_unshareable(&self, sender: &Compared, apart: Duration) {
        let resource = sender.resource();
        let (visitor, sessions) = (Mark::Visitor(sender.visitor()), Mark::Sessions(resource));
        if sender.aspects().meets(Aspects::IGNORED) && !self.has(visitor, apart) {
            // One private page may be a member's. After a second one, each session is taken to have its own.
            if self.has(sessions, apart) {
                self.learn(resource, self.learned(resource) | Aspects::IGNORED);
            }
            self.set(sessions, apart);
        }
        self.set(visitor, apart);
    }

    /// A page of this resource may have a key.
    pub fn after_page(&self, resource: Resource, apart: Duration) {
        self.set(Mark::Page(resource), apart.min(AFTER_PAGE));
    }

    pub fn is_apart(&self, request: &Compared, apart: Duration) -> bool {
        self.has(Mark::Visitor(request.visitor()), apart)
            || self.has(Mark::Page(request.resource()), apart)
    }

    fn set(&self, mark: Mark, time: Duration) {
        let until = self.now().wrapping_add(u32::try_from(time.as_millis()).unwrap_or(u32::MAX));
        self.place(mark.hash()).mark.set(mark.hash(), until);
    }

    fn has(&self, mark: Mark, longest: Duration) -> bool {
        let until = self.place(mark.hash()).mark.get(mark.hash());
        let left = until.map_or(0, |until| until.wrapping_sub(self.now()));
        left > 0 && Duration::from_millis(left.into()) <= longest
    }

    fn learn(&self, Resource(hash): Resource, aspects: Aspects) {
        match aspects.without(Aspects::FAVOURITES) {
            Aspects::NONE => self.place(hash).aspects.clear(hash),
            Aspects(bits) => self.place(hash).aspects.set(hash, bits),
        }
    }

    pub fn learned(&self, Resource(hash): Resource) -> Aspects {
        Aspects(self.place(hash).aspects.get(hash).unwrap_or(0))
    }

    pub fn ask_readably(&self, Resource(hash): Resource) {
        self.place(hash).asks_readably.set(hash, 1);
    }

    pub fn asks_readably(&self, Resource(hash): Resource) -> bool {
        self.place(hash).asks_readably.get(hash) == Some(1)
    }

    /// In milliseconds. It begins anew after 49 days; what is left of a mark is never more than its time.
    fn now(&self) -> u32 {
        let since = (clock::now() - self.start) / 1_000_000;
        u32::try_from(since & LOW).unwrap_or(0)
    }
}

const LOW: u64 = 0xffff_ffff;

/// A number, below the upper 32 bits of the hash that it belongs to.
#[derive(Default)]
struct Slot(AtomicU64);

impl Slot {
    /// `None`: the slot is another hash's.
    fn get(&self, hash: u64) -> Option<u32> {
        u32::try_from(self.0.load(Relaxed) ^ (hash & !LOW)).ok()
    }

    fn set(&self, hash: u64, number: u32) {
        self.0.store(hash & !LOW | u64::from(number), Relaxed);
    }

    fn clear(&self, hash: u64) {
        if self.get(hash).is_some() {
            self.0.store(0, Relaxed);
        }
    }
}
