//! Lets the callers of `run_async` find the shared work for their key.
//!
//! An in-memory table keeps that work in the key's flight. Over a store, a caller may join the
//! flight only later, on a worker thread, but it must keep the work alive from its first poll. A
//! store-backed table therefore keeps the work in a separate map.

use std::sync::Arc;

use super::StoreTable;
use crate::error::Error;
use crate::idempotency::claim_request::ClaimRequest;
use crate::table::internal::SharedWork;

/// Keeps the work for a key registered while this caller waits for it.
pub(crate) struct WorkOfKey {
    shared: Arc<StoreTable>,
    group: Box<[u8]>,
    work: Arc<SharedWork>,
}

impl WorkOfKey {
    pub fn new(shared: Arc<StoreTable>, request: &ClaimRequest) -> Result<Self, Error> {
        shared.check_fork()?;
        let group = request.group_key();
        let mut all = shared.work.lock();
        let (work, callers) = all.entry(group.clone()).or_default();
        *callers += 1;
        let work = Arc::clone(work);
        drop(all);
        Ok(Self { shared, group, work })
    }

    pub fn work(&self) -> Arc<SharedWork> {
        Arc::clone(&self.work)
    }
}

impl Drop for WorkOfKey {
    fn drop(&mut self) {
        if self.shared.is_forked() {
            return;
        }
        let mut all = self.shared.work.lock();
        match all.get_mut(&self.group) {
            Some((_, callers)) if *callers > 1 => *callers -= 1,
            _ => drop(all.remove(&self.group)),
        }
    }
}
