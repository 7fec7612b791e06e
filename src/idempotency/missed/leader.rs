//! Decides which completions look for a request, so that only busy keys cost a further store call.

use std::sync::Arc;
use std::time::Duration;

use super::Records;
use crate::idempotency::generations::Generations;
use crate::idempotency::leases::ActiveLead;
use crate::idempotency::pool::{Lane, WorkerPool};
use crate::platform::clock::{self, Timestamp, from_now};
use crate::platform::sync::Mutex;
use crate::store::{RecordId, Response, Store};

/// How long a follower may take to notice a completion and read its response. A key is *busy* if
/// this table leads it within this time after the end of an earlier lead.
const REACTION_TIME: Duration = Duration::from_millis(if cfg!(test) { 600_000 } else { 500 });

/// The minimum time between two checks for a request of one key.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 0 } else { 25 });

/// The interval grows with the size of the response, so that the copies of one key take about a
/// megabyte of the store per second at most.
const CHECK_INTERVAL_PER_KILOBYTE: Duration = Duration::from_millis(1);

/// The maximum time between two checks, which must be shorter than the lifetime of a request.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The number of responses that may wait for a worker.
const MAX_QUEUED: usize = 64;

pub(crate) struct Forwarder {
    store: Arc<dyn Store>,
    store_timeout: Duration,
    pool: WorkerPool,
    recent: Mutex<Generations<Activity>>,
    /// Each queued job holds a clone, so the reference count limits their number.
    queued: Arc<()>,
}

#[derive(Default)]
struct Activity {
    /// A lead that is claimed before this time makes the key busy.
    busy_until: Timestamp,
    next_check: Timestamp,
}

impl Forwarder {
    pub fn new(store: &Arc<dyn Store>, store_timeout: Duration, pool: &WorkerPool) -> Self {
        Self {
            store: Arc::clone(store),
            store_timeout,
            pool: pool.clone(),
            recent: Mutex::default(),
            queued: Arc::default(),
        }
    }

    /// Records that another process has completed a lead that this table followed. Two processes
    /// that take turns make a key busy too.
    pub fn after_follow(&self, record: RecordId) {
        let mut recent = self.recent.lock();
        let activity = recent.remove(record).unwrap_or_default();
        recent.insert(record, Activity { busy_until: from_now(REACTION_TIME), ..activity });
    }

    /// Answers the request of a busy key in the background, after the store has accepted `response`.
    /// A hook stores its own encoding of the response, so its leads are left out.
    pub fn after_complete(&self, lead: &ActiveLead, response: &Response, ttl: Duration) {
        if ttl >= REACTION_TIME || lead.hook.is_some() || !self.begin_check(lead, response) {
            return;
        }
        let records = Records {
            store: Arc::clone(&self.store),
            key: Arc::clone(&lead.key),
            fingerprint: lead.fingerprint.clone(),
            store_timeout: self.store_timeout,
        };
        let epoch = lead.held.epoch;
        let response = response.clone();
        let slot = Arc::clone(&self.queued);
        self.pool.run_unless_closed(Lane::Forward, move || {
            let _ = records.answer(epoch, &response);
            drop(slot);
        });
    }

    /// Records the end of a lead, and returns whether a check for a request is due.
    fn begin_check(&self, lead: &ActiveLead, response: &Response) -> bool {
        let mut recent = self.recent.lock();
        let mut activity = recent.remove(lead.key.id()).unwrap_or_default();
        let is_due = lead.started < activity.busy_until
            && clock::passed(activity.next_check)
            && Arc::strong_count(&self.queued) <= MAX_QUEUED;
        if is_due {
            activity.next_check = from_now(check_interval(response));
        }
        activity.busy_until = from_now(REACTION_TIME);
        recent.insert(lead.key.id(), activity);
        is_due
    }
}

fn check_interval(response: &Response) -> Duration {
    let kilobytes = u32::try_from(response.data().len() / 1000).unwrap_or(u32::MAX);
    (CHECK_INTERVAL_PER_KILOBYTE * kilobytes).clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL)
}
