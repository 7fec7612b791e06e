//! What the lead of an HTTP request does beside settling its record. `claim/` finds these duties, and `held/` has them carried out.
//!
//! | file | its one job |
//! |-|-|
//! | this file | settles a record together with its copy (see `claim/copy.rs`) |
//! | `reader.rs` | who may read the response to a unique key |
//! | `format.rs` | what all of these know of a response |
#![cfg_attr(not(feature = "http"), allow(dead_code))]

pub(crate) mod format;
pub(crate) mod reader;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::error::{Error, ErrorKind};
use crate::store::{Held, RecordKey, Release, Response, Settled, Store, Transaction};
use format::ResponseFormat;
use reader::seal;

/// What a caller with a unique key asks for, beside its record.
#[derive(Clone)]
pub(crate) struct UniqueKey {
    /// The name with the caller. `None`: the caller isn't verified, and no earlier release has used this store.
    pub own: Option<Arc<RecordKey>>,
    pub format: &'static dyn ResponseFormat,
}

/// What a lead does beside settling its record.
#[derive(Clone, Default)]
pub(crate) struct LeadDuties {
    /// The leader's mark, if the record has another one.
    pub(super) seal: Option<(Arc<[u8]>, &'static dyn ResponseFormat)>,
    pub(super) copy: Option<Arc<RecordCopy>>,
}

/// The record under a caller's own name, for earlier releases.
pub(crate) struct RecordCopy {
    pub key: Arc<RecordKey>,
    pub held: Held,
    pub format: &'static dyn ResponseFormat,
}

impl LeadDuties {
    pub(crate) fn is_empty(&self) -> bool {
        self.seal.is_none() && self.copy.is_none()
    }

    /// The response as the record has it.
    pub(crate) fn sealed(&self, response: &Response) -> Response {
        match &self.seal {
            // Without an answer there is nothing to hide, and operators have to see that.
            Some((mark, format)) if response.is_kept() && !format.is_undecided(response) => {
                Response::new(response.status(), &seal(mark, response.data()))
            }
            _ => response.clone(),
        }
    }

    /// The checkpoint as the record has it.
    pub(crate) fn sealed_checkpoint<'c>(&self, data: &'c [u8]) -> Cow<'c, [u8]> {
        self.seal.as_ref().map_or(data.into(), |(mark, _)| seal(mark, data).into())
    }

    /// Does what [`Store::complete`] does, for the record and its copy.
    pub(crate) fn complete(
        &self,
        store: &dyn Store,
        (key, held): (&RecordKey, Held),
        response: &Response,
        ttl: Duration,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        if ttl.is_zero() {
            self.release_copy(store, Release::Cancel { successor: false, keep: ttl }, deadline);
        }
        let settled = match self.seal {
            Some(_) => store.complete(key, held, &self.sealed(response), ttl, deadline),
            None => store.complete(key, held, response, ttl, deadline),
        }?;
        if let Some(copy) =
            self.copy.as_ref().filter(|_| settled == Settled::Done && !ttl.is_zero())
            && let Some(response) = copy.of(response)
        {
            let _stays_in_progress = store.complete(&copy.key, copy.held, &response, ttl, deadline);
        }
        Ok(settled)
    }

    /// Does what [`Store::release`] does, for the record and its copy.
    pub(crate) fn release(
        &self,
        store: &dyn Store,
        (key, held): (&RecordKey, Held),
        how: Release,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        self.release_copy(store, how, deadline);
        store.release(key, held, how, deadline)
    }

    /// Does what [`Transaction::complete`] does, for the record and its copy.
    pub(crate) fn complete_in<T: Transaction>(
        &self,
        (tx, store): (&mut T, &T::Store),
        (key, held): (&RecordKey, Held),
        response: &Response,
        ttl: Duration,
    ) -> Result<Settled, Error> {
        let settled = tx.complete(store, key, held, &self.sealed(response), ttl)?;
        if let Some(copy) = self.copy.as_ref().filter(|_| settled == Settled::Done)
            && let Some(response) = copy.of(response)
            && let Err(error) = tx.complete(store, &copy.key, copy.held, &response, ttl)
            && error.kind() != ErrorKind::TooLarge
        {
            return Err(error);
        }
        Ok(settled)
    }

    /// Does what [`Transaction::release`] does, for the record and its copy.
    pub(crate) fn release_in<T: Transaction>(
        &self,
        (tx, store): (&mut T, &T::Store),
        (key, held): (&RecordKey, Held),
        how: Release,
    ) -> Result<Settled, Error> {
        if let Some((copy, how)) = self.copy.as_ref().zip(RecordCopy::release(how)) {
            let _ = tx.release(store, &copy.key, copy.held, how)?;
        }
        tx.release(store, key, held, how)
    }

    /// Before the record is free: from then on the next leader has the copy.
    fn release_copy(&self, store: &dyn Store, how: Release, deadline: Instant) {
        if let Some((copy, how)) = self.copy.as_ref().zip(RecordCopy::release(how)) {
            let _stays_in_progress = store.release(&copy.key, copy.held, how, deadline);
        }
    }
}

impl RecordCopy {
    /// What it is completed with. `None`: it stays in progress, so that operators have one record to decide about.
    fn of(&self, response: &Response) -> Option<Response> {
        (!self.format.is_undecided(response)).then(|| self.format.copy(response))
    }

    /// How it ends if its record ends so. `None`: it stays in progress. If it were abandoned, it would lose the token that tells it
    /// from a record.
    fn release(how: Release) -> Option<Release> {
        match how {
            Release::Abandon => None,
            Release::Cancel { keep, .. } => Some(Release::Cancel { successor: false, keep }),
        }
    }
}
