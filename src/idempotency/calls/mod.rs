//! The only holder of a table's store.
//!
//! A [`Call`] is one or more requests with a common [`Purpose`]. The purpose alone decides their
//! deadline and priority, and whether they count towards the store's health. Every request passes
//! through [`Call::send`], so a rule that is written there reaches every caller.
//!
//! | file | responsibility |
//! |-|-|
//! | `purpose.rs` | the deadline and priority of each purpose; start here |
//! | `call.rs` | sends a request, and records whether and when it was sent |
//! | `requests.rs` | the store's methods; clippy forbids calling them anywhere else |
//! | `batch.rs` | splits many keys by server, and falls back from a batch to single requests |
//! | `admission.rs` | holds back new claims while heartbeats are late, or once the table has closed |
//! | `health.rs` | whether the store is responding |

mod admission;
mod batch;
mod call;
mod health;
mod purpose;
mod requests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use self::admission::Admission;
pub(super) use self::admission::DueHeartbeat;
pub(super) use self::batch::BatchStep;
pub(crate) use self::call::Call;
use self::health::StoreHealth;
pub(crate) use self::purpose::Purpose;
use super::workers::pool::{Lane, WorkerPool};
use crate::platform::clock::{self, Timestamp};
use crate::store::{Capabilities, ConnectionHold, RecordKey, Store};

/// The time for which a contended write is repeated, as a multiple of the store timeout. That
/// timeout is meant to detect an outage, so a store that serves other writers gets more time.
const MAX_CONTENDED_TIMEOUTS: u32 = 12;

/// A handle to the store of one table.
#[derive(Clone)]
pub(crate) struct Calls(Arc<Shared>);

struct Shared {
    store: Arc<dyn Store>,
    capabilities: Capabilities,
    store_timeout: Duration,
    pool: WorkerPool,
    health: StoreHealth,
    admission: Arc<Admission>,
    releases: AtomicU64,
}

impl Calls {
    pub fn new(store: Arc<dyn Store>, store_timeout: Duration, pool: WorkerPool) -> Self {
        Self(Arc::new(Shared {
            capabilities: Capabilities::of(&*store),
            store,
            store_timeout,
            pool,
            health: StoreHealth::default(),
            admission: Arc::default(),
            releases: AtomicU64::new(0),
        }))
    }

    /// Starts a call, whose time runs from now on.
    pub fn start(&self, purpose: Purpose) -> Call<'_> {
        Call::new(self, purpose)
    }

    /// Makes calls that no caller waits for on a worker thread, unless the table closes first.
    pub fn in_background(&self, lane: Lane, task: impl FnOnce(&Self) + Send + 'static) {
        let calls = self.clone();
        self.0.pool.run_unless_closed(lane, move || task(&calls));
    }

    /// Stops sending claims, including those that wait in the store's queue.
    pub(super) fn close(&self) {
        self.0.admission.close();
    }

    /// Counts a heartbeat for this server as due, until the result is dropped.
    pub(super) fn heartbeat_due(&self, server: u64) -> DueHeartbeat {
        self.0.admission.heartbeat_due(server)
    }

    /// Returns whether the store's latest request has failed.
    pub(super) fn is_failing(&self) -> bool {
        self.0.health.is_unavailable_for(Duration::ZERO)
    }

    /// Returns the number of releases and withdrawals that the store has answered.
    pub(super) fn count_releases(&self) -> u64 {
        self.0.releases.load(Ordering::Relaxed)
    }

    /// Returns whether a contended write that was first sent at `since` may be sent again.
    pub(super) fn may_retry_contended(&self, since: Timestamp) -> bool {
        let limit = self.0.store_timeout.saturating_mul(MAX_CONTENDED_TIMEOUTS);
        !clock::passed(since.saturating_add(clock::span(limit)))
    }

    pub fn capabilities(&self) -> Capabilities {
        self.0.capabilities
    }

    /// Returns whether an operator could read a lead's note from this store after a crash.
    pub fn supports_notes(&self) -> bool {
        self.0.capabilities.lists_records && !self.0.capabilities.in_memory
    }

    pub(super) fn server_of(&self, key: &RecordKey) -> u64 {
        self.0.store.server_of(key)
    }

    pub(super) fn hold_connection(&self, key: &RecordKey) -> Option<ConnectionHold> {
        self.0.store.hold_connection(key)
    }

    /// Returns the store, for the program's own calls and transactions, and for other tables.
    pub(super) fn store(&self) -> &Arc<dyn Store> {
        &self.0.store
    }
}
