//! What is remembered of resources: how often each was changed, what its response depends on, and whether that can be shared.
//!
//! A resource has the place of its hash, and may share it with others. Two that share one cost each other a shared response now and
//! then, or a wait in vain. No response goes to anybody because of what stands here. Nothing has to be cleaned up, and no lock is taken.

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use super::identity::{Aspects, Resource};
use crate::clock;
use crate::hash::RandomState;

const PLACES: usize = 8192;

pub(super) struct Places {
    all: Box<[Place]>,
    hasher: RandomState,
    start: u64,
}

#[derive(Default)]
struct Place {
    writes: AtomicU64,
    /// 32 bits of a resource's hash above the milliseconds until which its requests don't wait for each other.
    apart: AtomicU64,
    /// The same 32 bits above the aspects that its latest response depended on.
    aspects: AtomicU64,
    /// The same 32 bits, if its requests ask for an encoding that can be searched.
    readably: AtomicU64,
}

impl Places {
    pub fn new() -> Self {
        let all = (0..PLACES).map(|_| Place::default()).collect();
        Self { all, hasher: RandomState::new(), start: clock::now() }
    }

    fn place(&self, Resource(hash): Resource) -> &Place {
        &self.all[usize::try_from(hash % PLACES as u64).unwrap_or(0)]
    }

    fn writes(&self, name: &[u8]) -> &AtomicU64 {
        &self.place(Resource(self.hasher.hash_one(name))).writes
    }

    /// How often one of these was changed. Requests that found different numbers don't join.
    pub fn changes(&self, names: &[Vec<u8>]) -> u64 {
        names.iter().map(|name| self.writes(name).load(Relaxed)).fold(0, u64::wrapping_add)
    }

    /// They are changed now, or were just then.
    pub fn changed(&self, names: &[Vec<u8>]) {
        for name in names {
            self.writes(name).fetch_add(1, Relaxed);
        }
    }

    /// From now on its requests don't wait for each other, for that time.
    pub fn set_apart(&self, resource: Resource, time: Duration) {
        let until = self.now().wrapping_add(u32::try_from(time.as_millis()).unwrap_or(u32::MAX));
        self.place(resource).apart.store(tag(resource) | u64::from(until), Relaxed);
    }

    /// From now on its requests wait for each other again.
    pub fn unite(&self, resource: Resource) {
        clear(&self.place(resource).apart, resource);
    }

    /// From now on its requests are also compared in these aspects.
    pub fn learn(&self, resource: Resource, aspects: Aspects) {
        let known = &self.place(resource).aspects;
        match aspects.without(Aspects::FAVOURITES) {
            Aspects::NONE => clear(known, resource),
            Aspects(bits) => known.store(tag(resource) | u64::from(bits), Relaxed),
        }
    }

    pub fn learned(&self, resource: Resource) -> Aspects {
        let known = self.place(resource).aspects.load(Relaxed);
        // It fits only if the upper bits were this resource's.
        Aspects(u32::try_from(known ^ tag(resource)).unwrap_or(0))
    }

    /// From now on its requests ask for an encoding that can be searched.
    pub fn ask_readably(&self, resource: Resource) {
        self.place(resource).readably.store(tag(resource) | 1, Relaxed);
    }

    pub fn asks_readably(&self, resource: Resource) -> bool {
        self.place(resource).readably.load(Relaxed) == tag(resource) | 1
    }

    /// Whether it was set apart, and that time has still to pass.
    pub fn is_apart(&self, resource: Resource, time: Duration) -> bool {
        let apart = self.place(resource).apart.load(Relaxed);
        let [until, ours] = [apart & LOW, apart & !LOW];
        if ours != tag(resource) {
            return false;
        }
        let left = u32::try_from(until).unwrap_or(0).wrapping_sub(self.now());
        left > 0 && Duration::from_millis(left.into()) <= time
    }

    /// In milliseconds. It begins anew after 49 days; what is left of a mark is never more than its time.
    fn now(&self) -> u32 {
        let since = (clock::now() - self.start) / 1_000_000;
        u32::try_from(since & LOW).unwrap_or(0)
    }
}

const LOW: u64 = 0xffff_ffff;

fn tag(Resource(hash): Resource) -> u64 {
    hash & !LOW
}

/// What is remembered of another resource stays.
fn clear(known: &AtomicU64, resource: Resource) {
    if known.load(Relaxed) & !LOW == tag(resource) {
        known.store(0, Relaxed);
    }
}
