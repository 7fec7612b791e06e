//! Hands a lead to a worker thread when the lead's timer fires.
//!
//! The timer thread never calls the store. Each server of the store has its own lane, so a server
//! that hangs doesn't delay the heartbeats for other servers.

use std::sync::{Arc, Weak};

use super::driver::LeadDriver;
use crate::idempotency::workers::pool::{Lane, OnTimer, Timer, WorkerPool};
use crate::platform::signals::catch_panic;
use crate::store::Store;
use crate::store::api::batch::split_batch;

/// Minimum number of due leads for a batch. If fewer are due, they are renewed concurrently, with
/// one call each.
const MIN_BATCH: usize = 8;

pub(crate) struct Heartbeat {
    driver: Arc<LeadDriver>,
    store: Arc<dyn Store>,
    pool: WorkerPool,
}

impl Heartbeat {
    /// Creates a heartbeat and its driver. The closure `driver` receives the timer that connects
    /// the two. Timers stop firing when the heartbeat is dropped.
    pub fn new(
        store: &Arc<dyn Store>,
        pool: &WorkerPool,
        driver: impl FnOnce(Timer) -> LeadDriver,
    ) -> (Arc<Self>, Arc<LeadDriver>) {
        let heartbeat = Arc::new_cyclic(|me: &Weak<Self>| Self {
            driver: Arc::new(driver(Timer::new(pool, Weak::clone(me) as Weak<dyn OnTimer>))),
            store: Arc::clone(store),
            pool: pool.clone(),
        });
        let driver = Arc::clone(&heartbeat.driver);
        (heartbeat, driver)
    }

    fn dispatch(&self, lane: Lane, id: u64) {
        let driver = Arc::clone(&self.driver);
        self.pool.run(lane, move || driver.on_timer(id));
    }
}

impl OnTimer for Heartbeat {
    fn fire(self: Arc<Self>) {
        let due = self.driver.registry.take_due();
        if due.len() < MIN_BATCH {
            for (id, key) in due {
                self.dispatch(Lane::Renew(self.store.server_of(&key)), id);
            }
            return;
        }
        for part in split_batch(&*self.store, due.iter().map(|(_, key)| (&**key, 0))) {
            let ids: Vec<_> = part.indexes.iter().map(|at| due[*at].0).collect();
            let me = Arc::clone(&self);
            let lane = Lane::Renew(part.server);
            self.pool.run(lane, move || {
                for id in catch_panic(|| me.driver.heartbeat_many(&ids)).unwrap_or(ids) {
                    me.dispatch(lane, id);
                }
            });
        }
    }
}
