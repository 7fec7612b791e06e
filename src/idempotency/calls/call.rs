//! Applies the rules of a [`Purpose`] to each request of a call.

use std::cell::Cell;
use std::thread;
use std::time::{Duration, Instant};

use super::{Calls, Purpose};
use crate::error::{Error, ErrorKind};
use crate::platform::clock::{self, Timestamp};
use crate::store::api::call_context::{self, Trace};
use crate::store::{RecordId, RecordKey, Store};

/// The first pause of [`Call::with_backoff`]. It doubles up to [`MAX_BACKOFF`].
const MIN_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_millis(250);

/// The requests that one thread makes for one purpose. `requests.rs` has a method for each.
pub(crate) struct Call<'a> {
    pub(super) calls: &'a Calls,
    pub(super) purpose: Purpose,
    /// Records that [`read_all`](Self::read_all) need not read.
    pub(super) absent: &'a [RecordKey],
    timeout: Duration,
    first_deadline: Instant,
    deadline: Cell<Instant>,
    /// When the first write that the store may have received left the store's queue.
    sent_at: Cell<Option<Timestamp>>,
    has_timed_out: Cell<bool>,
    /// Whether the store took most of the latest request's time to fail it.
    has_stalled: Cell<bool>,
    /// The record whose completion was the latest, if that has found its key forgotten.
    pub(super) forgotten: Cell<Option<RecordId>>,
}

/// What a request can do to the store's records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// A success says nothing about the store's health, because a store may answer reads while it
    /// rejects writes.
    Read,
    Write,
}

impl<'a> Call<'a> {
    pub(super) fn new(calls: &'a Calls, purpose: Purpose) -> Self {
        let timeout = purpose.timeout(calls.0.store_timeout, &calls.0.health);
        let deadline = clock::instant_after(timeout);
        Self {
            calls,
            purpose,
            absent: &[],
            timeout,
            first_deadline: deadline,
            deadline: Cell::new(deadline),
            sent_at: Cell::new(None),
            has_timed_out: Cell::new(false),
            has_stalled: Cell::new(false),
            forgotten: Cell::new(None),
        }
    }

    /// Tells the call that a batch has just read these records for it, and has found none.
    pub fn knowing_absent(self, absent: &'a [RecordKey]) -> Self {
        Self { absent, ..self }
    }

    pub fn calls(&self) -> &'a Calls {
        self.calls
    }

    pub fn time_left(&self) -> Duration {
        self.deadline.get().saturating_duration_since(Instant::now())
    }

    pub fn has_time(&self) -> bool {
        !self.time_left().is_zero()
    }

    /// Returns when the call's first write was sent, or `None` if the store can't have received one.
    ///
    /// A lease starts at this time. If the wait for a connection counted, every lead of a busy
    /// process would need a heartbeat at once.
    pub fn sent_at(&self) -> Option<Timestamp> {
        self.sent_at.get()
    }

    /// Returns whether the store has repeated a request whose reply was slow. The server may have
    /// applied the first one.
    pub fn has_timed_out(&self) -> bool {
        self.has_timed_out.get()
    }

    /// Returns whether the latest completion was that of this record, and followed a `forget`.
    pub fn was_forgotten(&self, id: RecordId) -> bool {
        self.forgotten.get() == Some(id)
    }

    /// Returns whether most of the time in which [`with_backoff`](Self::with_backoff) repeats a
    /// request has passed.
    pub fn is_late(&self) -> bool {
        self.first_deadline.saturating_duration_since(Instant::now()) < self.timeout / 2
    }

    /// Returns whether the latest request's error concerns its whole server, rather than one record.
    pub fn is_outage(&self, error: &Error) -> bool {
        error.is_unavailable() || error.kind() == ErrorKind::Store && self.has_stalled.get()
    }

    /// Repeats `attempt` until the first deadline, so that no response is lost when a server
    /// restarts.
    pub fn with_backoff<T>(&self, attempt: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
        let mut backoff = MIN_BACKOFF;
        let mut previous = None;
        loop {
            let error = match attempt() {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            match error.kind() {
                ErrorKind::Store if Instant::now() + backoff < self.first_deadline => {
                    previous = Some(error);
                    thread::sleep(backoff);
                    backoff = (backoff * 2).min(MAX_BACKOFF);
                }
                // The deadline cut the last attempt short, so the previous error has the real cause.
                ErrorKind::Store if !self.has_time() => return Err(previous.unwrap_or(error)),
                // Another transaction has locked the record. For a leader, that is a store failure.
                ErrorKind::Timeout => {
                    return Err(Error::store(error.to_string()).with_source_of(&error));
                }
                _ => return Err(error),
            }
        }
    }

    /// Sends a caller's claim once it is admitted. `is_new` says that it follows no other lead.
    pub(super) fn admit<T>(
        &self,
        key: &RecordKey,
        is_new: bool,
        claim: impl Fn() -> Result<T, Error>,
    ) -> Result<T, Error> {
        if !matches!(self.purpose, Purpose::Claim { .. }) || self.calls.capabilities().in_memory {
            return claim();
        }
        // A follower's claim seldom adds a lead, and its caller has waited already.
        let server = is_new.then(|| self.calls.server_of(key));
        let admitted = self.calls.0.admission.admit(server, self.deadline.get(), claim);
        if admitted.is_err() {
            self.has_stalled.set(true);
            self.record_health(Access::Write, &admitted);
        }
        admitted?
    }

    /// Makes a request for one key, and records the store's health.
    pub(super) fn single<T>(
        &self,
        access: Access,
        request: impl Fn(&dyn Store, Instant) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let result = self.send(access, request);
        self.record_health(access, &result);
        result
    }

    /// Makes a request for many keys. Returns no results if each key needs its own request, because
    /// the store has no such operation, or because a single key might have caused the error.
    pub(super) fn batch<T>(
        &self,
        access: Access,
        request: impl Fn(&dyn Store, Instant) -> Result<Vec<T>, Error>,
    ) -> Result<Vec<T>, Error> {
        let sent_before = self.sent_at.get();
        let result = self.send(access, request);
        match &result {
            Ok(results) if results.is_empty() => self.sent_at.set(sent_before),
            Err(error) if *error == call_context::stopped() => {}
            Err(_) if !self.has_stalled.get() => return Ok(Vec::new()),
            _ => self.record_health(access, &result),
        }
        result
    }

    /// Makes a request with the call's deadline and priority.
    pub(super) fn send<T>(
        &self,
        access: Access,
        request: impl Fn(&dyn Store, Instant) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let first_started = clock::now();
        let mut started = first_started;
        loop {
            let now = Instant::now();
            let deadline = self.deadline.get();
            let priority =
                self.purpose.priority(self.first_deadline.saturating_duration_since(now));
            let (result, trace) = call_context::with_priority(priority, || {
                call_context::traced(|| request(&*self.calls.0.store, deadline))
            });
            self.record_trace(access, started, trace, result.is_ok());
            let Err(error) = &result else {
                self.restart_timeout_if_short();
                return result;
            };
            // A server that waits for its replicas times out shortly before the deadline.
            let has_stalled = now.elapsed() >= deadline.saturating_duration_since(now) / 2;
            self.has_stalled.set(has_stalled && error.kind() == ErrorKind::Store);
            let may_repeat =
                self.purpose.restarts_timeout() && self.calls.may_retry_contended(first_started);
            if !(error.is_contended() && may_repeat) {
                return result;
            }
            self.restart_timeout_if_short();
            started = clock::now();
        }
    }

    /// Gives the next request the whole timeout if less than half of it is left, and the purpose
    /// allows that.
    pub(super) fn restart_timeout_if_short(&self) {
        if self.purpose.restarts_timeout() && self.time_left() < self.timeout / 2 {
            self.deadline.set(clock::instant_after(self.timeout));
        }
    }

    pub(super) fn shows_health<T>(&self, result: &Result<T, Error>) -> bool {
        self.purpose.records_health(result.as_ref().err(), self.calls.0.store_timeout)
    }

    fn record_health<T>(&self, access: Access, result: &Result<T, Error>) {
        if self.shows_health(result) && (access == Access::Write || result.is_err()) {
            self.calls.0.health.record(result);
        }
    }

    /// Reports how long a heartbeat has waited in this process. A server that fails says nothing
    /// about that.
    pub(super) fn record_heartbeat<T>(&self, key: &RecordKey, result: &Result<T, Error>) {
        let Purpose::Heartbeat { lease: Some(lease), due } = self.purpose else { return };
        let sent_at = match result {
            Ok(_) => self.sent_at(),
            Err(error) => error.is_busy().then(clock::now),
        };
        if let Some(sent_at) = sent_at {
            let delay = Duration::from_nanos(sent_at.saturating_sub(due));
            self.calls.0.admission.record_delay(self.calls.server_of(key), delay, lease);
        }
    }

    fn record_trace(&self, access: Access, started: Timestamp, trace: Trace, has_succeeded: bool) {
        self.has_timed_out.set(self.has_timed_out.get() || trace.has_timed_out);
        let may_be_sent = has_succeeded
            || trace.queued_for.is_some()
            || !self.calls.0.capabilities.reports_unsent_requests;
        if access == Access::Write && may_be_sent && self.sent_at.get().is_none() {
            self.sent_at.set(Some(started + trace.queued_for.unwrap_or(0)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::idempotency::workers::pool::WorkerPool;
    use crate::platform::clock::{FOREVER, NEVER};
    use crate::store::MemoryStore;

    const TIMEOUT: Duration = Duration::from_secs(3600);

    /// Returns whether a call without time left has time again after a request with this result.
    fn has_time_after(purpose: Purpose, result: &Result<(), Error>) -> bool {
        let calls = Calls::new(Arc::new(MemoryStore::new()), TIMEOUT, WorkerPool::default());
        let call = calls.start(purpose);
        call.deadline.set(Instant::now());
        let _ = call.send(Access::Write, |_, _| result.clone());
        call.has_time()
    }

    /// Otherwise the six requests of a save with a stale copy could never reach a distant store.
    #[test]
    fn response_restarts_the_timeout_of_a_save() {
        let retry = Purpose::Retry { extra_time: Duration::ZERO };
        for save in [Purpose::Settlement { due: NEVER }, retry] {
            assert!(has_time_after(save, &Ok(())));
            assert!(!has_time_after(save, &Err(Error::store("it is stopped"))));
        }
        assert!(!has_time_after(Purpose::Claim { limit: FOREVER }, &Ok(())));
    }

    /// A table that is dropped gives its last releases only a few milliseconds.
    #[test]
    fn short_cleanup_that_times_out_is_no_outage() {
        for (limit, is_outage) in [(TIMEOUT / 2, false), (FOREVER, true)] {
            let calls = Calls::new(Arc::new(MemoryStore::new()), TIMEOUT, WorkerPool::default());
            let call = calls.start(Purpose::Cleanup { limit });
            let _ = call.single(Access::Write, |_, _| Err::<(), _>(Error::store("no reply")));
            assert_eq!(calls.is_failing(), is_outage);
        }
    }
}
