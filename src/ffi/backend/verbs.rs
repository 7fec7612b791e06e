//! Settling, and other calls that block over a store.

use std::sync::Arc;
use std::time::Duration;

use super::memory::MemoryBackend;
use super::wait::PendingSettle;
use crate::error::{Error, ErrorKind};
use crate::ffi::http_name::{DIGITS, digits};
use crate::idempotency::internal::StoreTable;
use crate::platform::clock;
use crate::response::{Object, Response};
use crate::store::RecordKey;
use crate::table::internal::{Settle, Waker, lead_id};

/// A table for calls that may block. Over a store it holds an `Arc`, since the handle may be freed meanwhile. In memory no call
/// blocks.
pub enum Verbs<'a> {
    Memory(&'a MemoryBackend),
    Store(Arc<StoreTable>),
}

impl Verbs<'_> {
    /// Returns how many followers of this process the response reached. Over a store, those that join during the call are
    /// missing. Without data, callers learn only that the work was executed.
    pub fn complete(
        &self,
        lead: u64,
        status: i32,
        data: Option<&[u8]>,
        ttl: Option<Duration>,
    ) -> Result<usize, Error> {
        match self {
            Self::Memory(memory) => memory.complete(lead, status, data, ttl),
            Self::Store(shared) => {
                let followers = shared.followers(lead);
                let response = response(status, data);
                shared.complete(lead, &response, ttl).map(|()| followers)
            }
        }
    }

    /// `complete` with an object. After an error it is still the caller's.
    pub fn complete_object(&self, lead: u64, object: Object) -> Result<usize, Error> {
        self.for_objects()?.complete_object(lead, object)
    }

    /// Abandons with bytes and an object. After an error that is still the caller's.
    pub fn abandon_with_object(
        &self,
        lead: u64,
        status: i32,
        data: &[u8],
        object: Object,
    ) -> Result<usize, Error> {
        self.for_objects()?.abandon_with_object(lead, Response::with_object(status, data, object))
    }

    fn for_objects(&self) -> Result<&MemoryBackend, Error> {
        match self {
            Self::Memory(memory) => Ok(memory),
            Self::Store(_) => Err(Error::new(
                ErrorKind::Invalid,
                "a store can't keep an object: complete with bytes",
            )),
        }
    }

    /// `complete` for callers that mustn't block. Over a store a thread of the table does it. `None`: the lead is settled.
    pub fn complete_later(
        &self,
        lead: u64,
        status: i32,
        data: Option<&[u8]>,
        ttl: Option<Duration>,
        waker: Arc<dyn Waker>,
    ) -> Result<Option<PendingSettle>, Error> {
        match self {
            Self::Memory(_) => self.complete(lead, status, data, ttl).map(|_| None),
            Self::Store(shared) => {
                let response = response(status, data);
                // The work was executed, even if the table is freed before the thread completes.
                shared.check_fork()?;
                shared.queue_result(lead, response.clone(), ttl);
                let complete =
                    move |shared: &Arc<StoreTable>| shared.complete(lead, &response, ttl);
                let settling = PendingSettle::start(shared, lead, waker, complete);
                settling.inspect_err(|_| shared.unqueue_result(lead)).map(Some)
            }
        }
    }

    /// `settle` for callers that mustn't block.
    pub fn settle_later(
        &self,
        lead: u64,
        how: Settle<Response>,
        waker: Arc<dyn Waker>,
    ) -> Result<Option<PendingSettle>, Error> {
        match self {
            Self::Memory(_) => self.settle(lead, how).map(|()| None),
            Self::Store(shared) => {
                let settle = move |shared: &Arc<StoreTable>| {
                    Verbs::Store(Arc::clone(shared)).settle(lead, how)
                };
                PendingSettle::start(shared, lead, waker, settle).map(Some)
            }
        }
    }

    pub fn settle(&self, lead: u64, how: Settle<Response>) -> Result<(), Error> {
        match self {
            Self::Memory(memory) => memory.table.settle(lead_id(lead), how),
            Self::Store(shared) => {
                let abandons = matches!(how, Settle::Abandon | Settle::AbandonWith(_));
                shared.settle(lead, how).inspect_err(|_| {
                    if abandons {
                        // If the store can't be told now, this process tells it later.
                        shared.give_up(lead, clock::instant_after(Duration::ZERO));
                    }
                })
            }
        }
    }

    pub fn renew(&self, lead: u64, lease: Option<Duration>) -> Result<(), Error> {
        match self {
            Self::Memory(memory) => {
                let lease = lease.map(|lease| memory.table.config.lease_of(lease));
                memory.table.renew(lead_id(lead), lease)
            }
            Self::Store(shared) => shared.renew(lead, lease),
        }
    }

    pub fn checkpoint(&self, lead: u64, data: &[u8]) -> Result<(), Error> {
        match self {
            Self::Memory(memory) => memory.table.set_checkpoint(lead_id(lead), data),
            Self::Store(shared) => shared.checkpoint(lead, data),
        }
    }

    pub fn set_failure(&self, lead: u64, text: &str) -> Result<(), Error> {
        match self {
            Self::Memory(memory) => memory.table.set_failure(lead_id(lead), text),
            Self::Store(shared) => shared.set_failure(lead, text),
        }
    }

    /// The same in the leader's place, if it hasn't said why.
    pub fn explain_failure(&self, lead: u64, text: &str) -> Result<(), Error> {
        match self {
            Self::Memory(memory) => memory.table.explain_failure(lead_id(lead), text),
            Self::Store(shared) => shared.explain_failure(lead, text),
        }
    }

    pub fn last_failure(&self, lead: u64) -> Result<Option<Arc<str>>, Error> {
        match self {
            Self::Memory(memory) => {
                memory.table.details(lead_id(lead)).map(|details| details.failure)
            }
            Self::Store(shared) => Ok(shared.last_failure(lead)?.map(Arc::from)),
        }
    }

    pub fn forget(&self, key: &[u8]) -> Result<bool, Error> {
        match self {
            Self::Memory(memory) => memory.table.forget(memory.query(key)),
            Self::Store(shared) => {
                let scope = &shared.config().scope;
                if shared.forget(&RecordKey::new(scope, key)?)? {
                    return Ok(true);
                }
                // The text that names an HTTP request's record: its scope in digits, and its key.
                match digits(key).filter(|_| scope.is_empty()) {
                    Some(scope) => shared.forget(&RecordKey::new(scope, &key[DIGITS..])?),
                    None => Ok(false),
                }
            }
        }
    }
}

fn response(status: i32, data: Option<&[u8]>) -> Response {
    data.map_or_else(|| Response::unkept(status), |data| Response::new(status, data))
}
