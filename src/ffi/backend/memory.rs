//! A table in memory.

use std::sync::Arc;
use std::time::Duration;

use super::Next;
use crate::error::Error;
use crate::ffi::code::CallFailure;
use crate::ffi::options::{Lengths, onceflight_options};
use crate::ffi::request::Parsed;
use crate::hash::RandomState;
use crate::platform::clock::{self, NEVER};
use crate::platform::thread;
use crate::response::{Object, Response};
use crate::table::internal::{
    Arrived, BytesKey, BytesQuery, Completion, Follow, MemoryAsk, MemoryBegun, MemoryTable, Settle,
    TableConfig, Terms, Waiter, Waker, lead_id,
};

pub struct MemoryBackend {
    pub table: Arc<MemoryTable<BytesKey, Response>>,
    pub lengths: Lengths,
    /// Has a secret, since somebody may choose keys that collide.
    hasher: RandomState,
}

impl MemoryBackend {
    pub fn new(options: &onceflight_options) -> Self {
        let config = options.apply_to(TableConfig::default());
        let lengths = Lengths::of(&config);
        Self { table: MemoryTable::new(config), lengths, hasher: RandomState::new() }
    }

    #[inline(always)]
    pub fn query<'a>(&self, key: &'a [u8]) -> BytesQuery<'a> {
        BytesQuery { key, hash: self.hasher.hash(key) }
    }

    /// Returns how many followers the response reached. Without data, callers learn only that the work was executed.
    pub fn complete(
        &self,
        lead: u64,
        status: i32,
        data: Option<&[u8]>,
        ttl: Option<Duration>,
    ) -> Result<usize, Error> {
        let (lead, ttl) = (lead_id(lead), ttl.map(clock::span));
        if data.is_some() && self.table.complete_unseen(lead, ttl) {
            return Ok(0);
        }
        let response = data.map(|data| Response::new(status, data));
        let completion = Completion { response, weight: 0, keep: true, ttl };
        let completed = self.table.complete(lead, completion);
        completed.map_err(|(error, _)| error)
    }

    /// `complete` with an object. After an error it is still the caller's.
    pub fn complete_object(&self, lead: u64, object: Object) -> Result<usize, Error> {
        let response = Some(Response::with_object(0, &[], object));
        let completion = Completion { response, weight: 0, keep: true, ttl: None };
        self.table.complete(lead_id(lead), completion).map_err(|(error, response)| {
            response.into_iter().for_each(Response::disown);
            error
        })
    }

    /// Abandons with a response that has an object. After an error that is still the caller's.
    pub fn abandon_with_object(&self, lead: u64, response: Response) -> Result<usize, Error> {
        let how = Settle::AbandonWith(response.clone());
        self.table.settle_counted(lead_id(lead), how).inspect_err(|_| response.disown())
    }

    /// Leads, replays, or joins the queue. With a waker no thread blocks for the follower.
    pub fn begin(
        &self,
        query: BytesQuery<'_>,
        parsed: &Parsed<'_>,
        waker: Option<Arc<dyn Waker>>,
    ) -> Result<Next, CallFailure> {
        if let Some(name) = self.with_own_order(parsed) {
            return self.begin_own(name, parsed, waker);
        }
        let follow = match waker {
            _ if parsed.timeout.is_zero() => Follow::No,
            None => Follow::Blocking,
            Some(_) => Follow::Later,
        };
        let config = &self.table.config;
        let defaults = &self.table.defaults;
        let terms = Terms {
            lease: parsed.lease.map_or(defaults.lease, |lease| config.lease_of(lease)),
            ttl: parsed.ttl.map_or(defaults.ttl, clock::span),
            thread: if parsed.same_thread { thread::serial() } else { 0 },
            recovers: parsed.recover,
        };
        let deadline = match follow {
            Follow::Later => clock::after(clock::span(parsed.timeout)),
            Follow::No | Follow::Blocking => NEVER,
        };
        let (fingerprint, staleness) = (parsed.fingerprint, parsed.staleness(config));
        let ask = MemoryAsk { terms, fingerprint, staleness, follow, deadline };
        let begun = match self.table.begin(query, &ask, waker.as_ref()) {
            Ok(begun) => begun,
            Err(error) => match parsed.http.filter(|name| name.is_unique()) {
                Some(name) if error.kind() == crate::ErrorKind::Mismatch => {
                    return self.begin_as_another(name, parsed, waker);
                }
                _ => return Err(error.into()),
            },
        };
        Ok(match begun {
            MemoryBegun::Lead(granted) if self.with_own_order(parsed).is_some() => {
                return self.begin_again(&granted, parsed, waker);
            }
            MemoryBegun::Lead(granted) => Next::Have(Arrived::Lead(granted)),
            MemoryBegun::Replayed(response) => Next::Have(Arrived::Replayed(response)),
            MemoryBegun::Follow(joined) => Next::Wait(Waiter::new(joined, query.hash, &ask, waker)),
        })
    }
}

impl Drop for MemoryBackend {
    fn drop(&mut self) {
        self.table.abolish();
    }
}
