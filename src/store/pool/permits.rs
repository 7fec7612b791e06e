//! Limits how many connections carry the calls that can share a request.
//!
//! Spreading such calls over more connections makes their batches smaller, which costs a SQL server
//! more for each key. A call that sends a batch, or could have joined one, therefore needs a *permit*
//! in addition to its slot. It keeps the permit for all its requests. Other calls need only a slot.
//!
//! Nobody knows in advance whether a call will download a large record or wait for a locked row. A
//! permit therefore expires, so that a few slow calls cannot hold up heartbeats and small calls.

use std::time::Duration;

use super::{Pool, Poolable};
use crate::platform::clock::{self, NEVER, Timestamp};
use crate::store::api::call_context::PermitId;

/// A pool with a limit has a permit for every so many slots, and at least [`MIN_PERMITS`].
const SLOTS_PER_PERMIT: usize = 4;
const MIN_PERMITS: usize = 4;

/// How long a permit lasts once its call has a connection. A busy server answers the largest batch
/// in a fraction of this time.
const LIFETIME: Duration = Duration::from_millis(250);

/// Returns how many of `max_connections` to a SQL server carry shared requests.
pub(crate) fn shared_sql_connections(max_connections: usize) -> usize {
    (max_connections / SLOTS_PER_PERMIT).max(MIN_PERMITS).min(max_connections)
}

#[derive(Default)]
pub(super) struct Permits {
    /// This is `None` if calls may share requests on all connections.
    pub limit: Option<usize>,
    granted: Vec<Granted>,
    last_id: u64,
}

struct Granted {
    id: PermitId,
    expires_at: Timestamp,
}

impl Permits {
    /// Returns the ID under which a new call can get a permit, or `None` if it needs none.
    pub fn next_id(&mut self) -> Option<PermitId> {
        self.limit?;
        self.last_id += 1;
        Some(PermitId(self.last_id))
    }

    pub fn is_available(&self) -> bool {
        self.limit.is_none_or(|limit| self.granted.len() < limit)
    }

    /// Grants a permit to a call that needs one. Its lifetime does not begin yet, or slow logins
    /// would cause further logins.
    pub fn grant(&mut self, id: Option<PermitId>) {
        self.granted.extend(id.map(|id| Granted { id, expires_at: NEVER }));
    }

    /// Begins the lifetime of a permit, whose call has got a connection.
    pub fn start(&mut self, id: PermitId) {
        if let Some(granted) = self.granted.iter_mut().find(|granted| granted.id == id) {
            granted.expires_at = clock::from_now(LIFETIME);
        }
    }

    pub fn next_expiry(&self) -> Timestamp {
        self.granted.iter().map(|granted| granted.expires_at).min().unwrap_or(NEVER)
    }

    pub fn remove_expired(&mut self, now: Timestamp) {
        self.granted.retain(|granted| granted.expires_at > now);
    }
}

/// Returns a call's permit when it is dropped, if the call has one by then. The pool must not be
/// locked at that time.
pub(super) struct PermitGuard<'a, C: Poolable> {
    pub pool: &'a Pool<C>,
    pub id: Option<PermitId>,
}

impl<C: Poolable> Drop for PermitGuard<'_, C> {
    fn drop(&mut self) {
        if let Some(id) = self.id
            && !self.pool.state.is_forked()
        {
            let mut state = self.pool.state.lock();
            state.permits.granted.retain(|granted| granted.id != id);
            state.serve_waiters();
        }
    }
}
