//! Hands a lead to a worker thread when the lead's timer fires.
//!
//! The timer thread never calls the store. Each server of the store has its own lane, so a server
//! that hangs doesn't delay the heartbeats for other servers.

use std::sync::{Arc, Weak};

use super::driver::LeadDriver;
use crate::idempotency::calls::Calls;
use crate::idempotency::workers::pool::{Lane, OnTimer, Timer, WorkerPool};
use crate::platform::signals::catch_panic;

pub(crate) struct Heartbeat {
    driver: Arc<LeadDriver>,
    calls: Calls,
    pool: WorkerPool,
}

impl Heartbeat {
    /// Creates a heartbeat and its driver. The closure `driver` receives the timer that connects
    /// the two. Timers stop firing when the heartbeat is dropped.
    pub fn new(
        calls: &Calls,
        pool: &WorkerPool,
        driver: impl FnOnce(Timer) -> LeadDriver,
    ) -> (Arc<Self>, Arc<LeadDriver>) {
        let heartbeat = Arc::new_cyclic(|me: &Weak<Self>| Self {
            driver: Arc::new(driver(Timer::new(pool, Weak::clone(me) as Weak<dyn OnTimer>))),
            calls: calls.clone(),
            pool: pool.clone(),
        });
        let driver = Arc::clone(&heartbeat.driver);
        (heartbeat, driver)
    }

    /// Runs a task in the lane of a server. Its heartbeats count as due until the task has ended.
    fn dispatch(self: &Arc<Self>, server: u64, task: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let due = self.calls.heartbeat_due(server);
        let me = Arc::clone(self);
        self.pool.run(Lane::Renew(server), move || {
            task(&me);
            drop(due);
        });
    }

    /// Renews leads together, and then concurrently those that need their own call.
    fn renew_all(self: &Arc<Self>, server: u64, ids: Vec<u64>) {
        if let [id] = ids[..] {
            return self.driver.on_timer(id);
        }
        for id in catch_panic(|| self.driver.heartbeat_many(&ids)).unwrap_or(ids) {
            self.dispatch(server, move |me| me.driver.on_timer(id));
        }
    }
}

impl OnTimer for Heartbeat {
    fn fire(self: Arc<Self>) {
        let due = self.driver.registry.take_due();
        for part in self.calls.split(due.iter().map(|(_, key)| (&**key, 0))) {
            let ids: Vec<_> = part.indexes.iter().map(|at| due[*at].0).collect();
            self.dispatch(part.server, move |me| me.renew_all(part.server, ids));
        }
    }
}
