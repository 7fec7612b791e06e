//! What was written last to which hosts: so nobody gets the response to a request from before a change.
//!
//! | a request | is another one once |
//! |-|-|
//! | reads | anybody has written something to its host |
//! | PUT, DELETE | its caller has written something else there |
//! | POST, PATCH | likewise, if it has its response. In flight it is joined: a second click must not pay again |

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::mem;

use ureq::http::header::{AUTHORIZATION, COOKIE, PROXY_AUTHORIZATION};
use ureq::http::request::Parts;

use crate::platform::sync::Mutex;

/// So many of the last hosts and callers are known at least. A request to any other is a new one.
const MOST: usize = 10_000;

#[derive(Default)]
pub(super) struct Changes {
    last: Mutex<LastWrites>,
    hasher: RandomState,
}

/// By the hash of a host, or of a host and who writes there. Once `new` is full, it replaces `old`.
#[derive(Default)]
struct LastWrites {
    new: HashMap<u64, Write>,
    old: HashMap<u64, Write>,
    turns: u64,
}

#[derive(Clone, Copy)]
struct Write {
    /// The hash of its key.
    hash: u64,
    /// Grows with each write that is another one.
    turn: u64,
}

/// Where a request goes, and from whom, as hashes.
#[derive(Clone, Copy)]
pub(super) struct RequestPlace {
    host: u64,
    caller: u64,
}

/// A write under way.
pub(super) struct Writing<'c> {
    changes: &'c Changes,
    place: RequestPlace,
    hash: u64,
}

impl Changes {
    /// A server may send for people whom only their credentials tell apart, or the agent with their cookies.
    pub fn place(&self, parts: &Parts, caller: Option<&[u8]>, agent: Option<u64>) -> RequestPlace {
        let name = parts.uri.host().map(str::to_ascii_lowercase);
        let host = self.hasher.hash_one((name, parts.uri.port_u16()));
        let headers = [AUTHORIZATION, COOKIE, PROXY_AUTHORIZATION];
        let credentials = headers.map(|name| parts.headers.get(name));
        RequestPlace { host, caller: self.hasher.hash_one((host, caller, agent, credentials)) }
    }

    pub fn hash(&self, key: &[u8]) -> u64 {
        self.hasher.hash_one(key)
    }

    /// Returns which changes a request comes after. `written`: the hash of its key, if it writes.
    pub fn turn(&self, place: RequestPlace, written: Option<u64>) -> u64 {
        let mut last = self.last.lock();
        match written {
            None => last.turn(place.host, 0, false),
            Some(hash) => last.turn(place.caller, hash, false),
        }
    }

    /// Counts a write, as it begins and as it ends.
    pub fn send(&self, place: RequestPlace, written: Option<u64>) -> Option<Writing<'_>> {
        let writing = written.map(|hash| Writing { changes: self, place, hash });
        if let Some(writing) = &writing {
            writing.count();
        }
        writing
    }
}

impl LastWrites {
    /// The turn of a place: a new one, if its last write was another.
    fn turn(&mut self, place: u64, hash: u64, is_another: bool) -> u64 {
        let last = self.new.get(&place).or_else(|| self.old.get(&place)).copied();
        let last = last.filter(|last| last.hash == hash && !is_another).unwrap_or_else(|| {
            self.turns += 1;
            Write { hash, turn: self.turns }
        });
        self.new.insert(place, last);
        if self.new.len() > MOST {
            self.old = mem::take(&mut self.new);
        }
        last.turn
    }
}

impl Writing<'_> {
    fn count(&self) {
        let mut last = self.changes.last.lock();
        last.turn(self.place.host, 0, true);
        last.turn(self.place.caller, self.hash, false);
    }
}

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        self.count();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_elsewhere_changes_nothing() {
        let changes = Changes::default();
        let turns = |caller| {
            let place = RequestPlace { host: 1, caller };
            (changes.turn(place, None), changes.turn(place, Some(7)))
        };
        let write = |numbers: std::ops::Range<usize>| {
            for number in numbers {
                let place = u64::try_from(number).unwrap() + 10;
                changes.send(RequestPlace { host: place, caller: place }, Some(7));
            }
        };
        let before = turns(2);
        write(0..MOST - 10);
        assert_eq!(turns(2), before);
        write(0..2 * MOST + 10);
        let after = turns(2);
        assert!(after.0 != before.0 && after.1 != before.1, "{after:?}");
    }
}
