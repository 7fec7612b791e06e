//! Prevents a request from receiving a response that predates a write. Each host, and each caller
//! of a host, has a *generation*: a number that changes when a write is sent. A request shares a
//! response only within one generation.
//!
//! | Request | Stops matching earlier identical requests after |
//! |-|-|
//! | read | any caller writes to its host |
//! | PUT, DELETE | its caller sends a different write to the host |
//! | POST, PATCH | the same as for PUT, but only if the earlier request has completed |
//!
//! A POST or PATCH always joins an identical request that is in flight, because a second click must
//! not pay again.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::mem;

use ureq::http::header::{AUTHORIZATION, COOKIE, PROXY_AUTHORIZATION};
use ureq::http::request::Parts;

use crate::platform::sync::Mutex;

/// Minimum number of recently used hosts and callers that are tracked. A host or caller that is no
/// longer tracked gets a new generation. That is safe, because its requests merely stop sharing
/// earlier responses.
const CAPACITY: usize = 10_000;

#[derive(Default)]
pub(super) struct Generations {
    last: Mutex<LastWrites>,
    hasher: RandomState,
}

/// The last write to each host, and the last write by each caller of a host. Both are keyed by
/// hash. When `new` is full, it replaces `old`, which approximates an LRU cache.
#[derive(Default)]
struct LastWrites {
    new: HashMap<u64, LastWrite>,
    old: HashMap<u64, LastWrite>,
    counter: u64,
}

#[derive(Clone, Copy)]
struct LastWrite {
    /// The hash of the write's request key.
    hash: u64,
    /// Increases with each distinct write.
    generation: u64,
}

/// Two hashes of a request: one covers only the host, and the other covers the host and the caller.
#[derive(Clone, Copy)]
pub(super) struct WriteScope {
    host: u64,
    caller: u64,
}

/// A guard for a write in progress. Dropping the guard records the write again.
pub(super) struct WriteGuard<'c> {
    generations: &'c Generations,
    scope: WriteScope,
    hash: u64,
}

impl Generations {
    /// Computes a request's scope. The credentials and the agent that holds the cookies both count
    /// as part of the caller. When a server sends requests on behalf of several users, these two
    /// can be the only difference between those users.
    pub fn scope(&self, parts: &Parts, caller: Option<&[u8]>, agent: Option<u64>) -> WriteScope {
        let name = parts.uri.host().map(str::to_ascii_lowercase);
        let host = self.hasher.hash_one((name, parts.uri.port_u16()));
        let headers = [AUTHORIZATION, COOKIE, PROXY_AUTHORIZATION];
        let credentials = headers.map(|name| parts.headers.get(name));
        WriteScope { host, caller: self.hasher.hash_one((host, caller, agent, credentials)) }
    }

    pub fn hash(&self, key: &[u8]) -> u64 {
        self.hasher.hash_one(key)
    }

    /// Returns the current generation for a request. `write_hash` is the hash of the request's key
    /// if the request is a write.
    pub fn generation(&self, scope: WriteScope, write_hash: Option<u64>) -> u64 {
        let mut last = self.last.lock();
        match write_hash {
            None => last.generation(scope.host, 0, false),
            Some(hash) => last.generation(scope.caller, hash, false),
        }
    }

    /// Records a write now, and again when the returned guard is dropped.
    pub fn start_write(
        &self,
        scope: WriteScope,
        write_hash: Option<u64>,
    ) -> Option<WriteGuard<'_>> {
        let guard = write_hash.map(|hash| WriteGuard { generations: self, scope, hash });
        if let Some(guard) = &guard {
            guard.record();
        }
        guard
    }
}

impl LastWrites {
    /// Returns the generation for `scope`, starting a new one if `force_new` is set or the last
    /// write was different.
    fn generation(&mut self, scope: u64, hash: u64, force_new: bool) -> u64 {
        let last = self.new.get(&scope).or_else(|| self.old.get(&scope)).copied();
        let last = last.filter(|last| last.hash == hash && !force_new).unwrap_or_else(|| {
            self.counter += 1;
            LastWrite { hash, generation: self.counter }
        });
        self.new.insert(scope, last);
        if self.new.len() > CAPACITY {
            self.old = mem::take(&mut self.new);
        }
        last.generation
    }
}

impl WriteGuard<'_> {
    fn record(&self) {
        let mut last = self.generations.last.lock();
        last.generation(self.scope.host, 0, true);
        last.generation(self.scope.caller, self.hash, false);
    }
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        self.record();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_to_other_hosts_keep_generation_until_eviction() {
        let generations = Generations::default();
        let current = |caller| {
            let scope = WriteScope { host: 1, caller };
            (generations.generation(scope, None), generations.generation(scope, Some(7)))
        };
        let write = |numbers: std::ops::Range<usize>| {
            for number in numbers {
                let scope = u64::try_from(number).unwrap() + 10;
                generations.start_write(WriteScope { host: scope, caller: scope }, Some(7));
            }
        };
        let before = current(2);
        write(0..CAPACITY - 10);
        assert_eq!(current(2), before);
        write(0..2 * CAPACITY + 10);
        let after = current(2);
        assert!(after.0 != before.0 && after.1 != before.1, "{after:?}");
    }
}
