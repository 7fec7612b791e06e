//! The leader's lease on a job's record.
//!
//! A store can lose the record of a running job if the store fails over, evicts the record, or
//! restarts without persistence. The leader then claims the key again, and stops its job only if
//! another command has claimed the key first.

use std::sync::mpsc::Sender;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{io, thread};

use onceflight::Error;
use onceflight::store::{Claim, Claimed, Held, RecordKey, Settled, Store};
use parking_lot::Mutex;

use super::options::Options;
use super::record::Run;
use super::signals::Event;
use super::{STORE_TIMEOUT, Slot, after};

/// The checkpoint is written after this delay, so a job that finishes sooner needs no checkpoint
/// write.
const CHECKPOINT_DELAY: Duration = Duration::from_millis(20);

pub struct Lease {
    /// The reference is weak so that the heartbeat thread does not keep the store open.
    store: Weak<dyn Store>,
    key: RecordKey,
    claim: Claim<'static>,
    duration: Duration,
    /// The lock is held during a new claim, so that `close` waits for the claim's outcome.
    state: Mutex<State>,
}

struct State {
    held: Held,
    is_closed: bool,
}

impl Lease {
    pub fn new(slot: &Slot, held: Held, options: &Options) -> Arc<Self> {
        Arc::new(Self {
            store: Arc::downgrade(&slot.store),
            key: slot.key.clone(),
            claim: options.claim(held.token),
            duration: options.lease,
            state: Mutex::new(State { held, is_closed: false }),
        })
    }

    pub fn held(&self) -> Held {
        self.state.lock().held
    }

    /// Stops the heartbeat from claiming the key again. This function must be called before the
    /// lead is settled. Renewals continue, because storing a large result can take longer than the
    /// lease.
    pub fn close(&self) -> Held {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.held
    }

    /// Claims the key again after the store has reported the lead as stale. Returns `false` if
    /// another command has claimed it.
    pub fn reclaim(&self, store: &dyn Store, deadline: Instant) -> Result<bool, Error> {
        self.reclaim_locked(&mut self.state.lock(), store, deadline)
    }

    fn reclaim_locked(
        &self,
        state: &mut State,
        store: &dyn Store,
        deadline: Instant,
    ) -> Result<bool, Error> {
        // Another command may have taken over and finished already. With `following` set to this
        // leader's epoch, the store returns that command's result even if the result had a TTL of
        // zero.
        let claim = Claim { following: Some(state.held.epoch), ..self.claim };
        let Claimed::Lead(grant) = store.claim(&self.key, &claim, deadline)? else {
            return Ok(false);
        };
        state.held.epoch = grant.epoch;
        Ok(true)
    }

    /// Starts a thread that records the run in the checkpoint and renews the lease.
    /// `is_recorded` tells whether the caller has already written the checkpoint.
    pub fn start_heartbeat(
        self: &Arc<Self>,
        run: Run,
        is_recorded: bool,
        job: Sender<Event>,
    ) -> io::Result<()> {
        let lease = Arc::clone(self);
        thread::Builder::new().spawn(move || lease.heartbeat(run, is_recorded, &job)).map(drop)
    }

    /// Returns `None` when the store is closed or the lead has ended.
    fn heartbeat(&self, mut run: Run, mut is_recorded: bool, job: &Sender<Event>) -> Option<()> {
        let deadline = || after(STORE_TIMEOUT.min(self.duration / 2));
        let interval = self.duration / 4;
        let retry_interval = (self.duration / 8).min(Duration::from_secs(1));
        thread::sleep(CHECKPOINT_DELAY);
        let mut pause = interval;
        loop {
            let held = self.held();
            if !is_recorded {
                run.epoch = held.epoch;
                let store = self.store.upgrade()?;
                is_recorded = store.checkpoint(&self.key, held, &run.encode(), deadline()).is_ok();
            }
            thread::sleep(pause);
            let store = self.store.upgrade()?;
            pause = match store.renew(&self.key, self.held(), Some(self.duration), deadline()) {
                Ok(Settled::Done) => interval,
                Ok(Settled::Stale) => {
                    let mut state = Some(self.state.lock()).filter(|state| !state.is_closed)?;
                    is_recorded = false;
                    match self.reclaim_locked(&mut state, &*store, deadline()) {
                        Ok(true) => interval,
                        Ok(false) => return job.send(Event::Superseded).ok(),
                        Err(_) => retry_interval,
                    }
                }
                Err(_) => retry_interval,
            };
        }
    }
}
