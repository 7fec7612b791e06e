//! Runs a call as a leader, as a follower, or without coalescing.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ureq::Body;
use ureq::http::Response;

use super::call::Call;
use super::event::EventKind;
use super::exchange::Exchange;
use super::incremental::IncrementalBodies;
use super::outcome::{self, ReceivedResponse, SharedOutcome, TableEntry};
use super::{identity, options, policy, reader};
use crate::asynchronous::{OwnedBegin, OwnedLead};
use crate::error::{Error, ErrorKind};
use crate::table::{Begin, TryBegin};

type HttpResult = Result<Response<Body>, ureq::Error>;

impl Call {
    pub fn run(
        mut self,
        incremental: &IncrementalBodies,
        send: impl FnOnce() -> HttpResult,
    ) -> HttpResult {
        // A request that is not safe to repeat waits indefinitely unless the user has changed the
        // default `wait`.
        let wait = Some(self.options.wait)
            .filter(|wait| self.repeatable || *wait != options::DEFAULT_WAIT);
        let caller_timeout = self
            .settings
            .shortest_timeout()
            .filter(|(time, _)| wait.is_none_or(|wait| *time < wait));
        match self.begin(incremental, caller_timeout.map(|(time, _)| time).or(wait)) {
            Ok(OwnedBegin::Lead(lead)) => {
                let old = lead
                    .stale()
                    .filter(|old| old.generation >= self.generation && self.may_read(old));
                let settings = self.settings;
                let result = Exchange { lead, call: self }.settle(incremental, send());
                match old {
                    Some(old) if has_failed(&result) => old.outcome.to_response(&settings),
                    _ => result,
                }
            }
            Ok(OwnedBegin::Shared(entry)) => {
                self.emit(EventKind::Shared, 0);
                entry.outcome.to_response(&self.settings)
            }
            Ok(OwnedBegin::Replayed(entry)) => {
                self.emit(EventKind::Replayed, 0);
                entry.outcome.to_response(&self.settings)
            }
            Ok(OwnedBegin::Bypass) => self.settings.apply(send()?),
            // Waiting would deadlock: this thread is already leading an identical request, either
            // in an outer middleware or while reading its response.
            Err(error) if error.kind() == ErrorKind::WouldDeadlock => self.settings.apply(send()?),
            Err(error) if error.kind() == ErrorKind::Timeout => {
                self.emit(EventKind::TimedOut, 0);
                match caller_timeout {
                    Some((_, which)) => Err(ureq::Error::Timeout(which)),
                    None if self.repeatable => self.settings.apply(send()?),
                    None => Err(ureq::Error::Other(error.into())),
                }
            }
            Err(error) => Err(ureq::Error::Other(error.into())),
        }
    }

    fn begin(
        &mut self,
        incremental: &IncrementalBodies,
        limit: Option<Duration>,
    ) -> Result<OwnedBegin<Vec<u8>, Arc<TableEntry>>, Error> {
        let start = self.start;
        let remaining =
            || limit.map_or(Duration::MAX, |limit| limit.saturating_sub(start.elapsed()));
        let mut has_private_key = false;
        loop {
            let mut request =
                self.client.table.request(&self.key).ttl(self.options.ttl).same_thread();
            if !(self.stale_for.is_zero() && self.renew_before.is_zero()) {
                request = request.stale_for(self.stale_for).renew_before(self.renew_before);
            }
            let begin_lock = self.client.begin_lock.read();
            let role = request.try_begin();
            drop(begin_lock);
            let role = match role? {
                TryBegin::Lead(lead) => Begin::Lead(lead),
                // A cached stream is still in progress, so report it as shared.
                TryBegin::Replayed(entry) if matches!(entry.outcome, SharedOutcome::Stream(_)) => {
                    Begin::Shared(entry)
                }
                TryBegin::Replayed(entry) => Begin::Replayed(entry),
                TryBegin::Follower(mut follower) => {
                    if incremental.read_ahead(self.hash()) {
                        // A background thread is reading the response. This thread waits on the
                        // follower's channel first, because it may also be the leader's thread, and
                        // `wait_within` would then report a deadlock.
                        let _ = follower.receiver().recv_timeout(remaining());
                    }
                    follower.wait_within(remaining())?
                }
            };
            match role {
                Begin::Lead(lead) => {
                    let lead = OwnedLead::new(Arc::clone(&self.client.table), lead.into_parts());
                    return Ok(OwnedBegin::Lead(lead));
                }
                // The response is private to another caller. This caller's identical requests can
                // still share one response, under a key of their own.
                Begin::Shared(entry) | Begin::Replayed(entry) if !self.may_read(&entry) => {
                    if !self.client.has_warned.swap(true, Ordering::Relaxed) {
                        log::warn!(target: "onceflight", "{}", reader::WARNING);
                    }
                    let caller = self.reader.as_ref().and_then(|reader| reader.caller.as_deref());
                    if has_private_key || caller.is_none() && self.options.ttl.is_zero() {
                        return Ok(OwnedBegin::Bypass);
                    }
                    self.key = identity::private_key(&self.key, caller);
                    has_private_key = true;
                }
                Begin::Shared(old) if self.retries_stream(&old) => {
                    self.client.invalidate(&self.key, &old)?;
                }
                Begin::Shared(entry) if entry.generation >= self.generation || !self.reads => {
                    return Ok(OwnedBegin::Shared(entry));
                }
                Begin::Replayed(entry) if entry.generation >= self.generation => {
                    return Ok(OwnedBegin::Replayed(entry));
                }
                // A later write has invalidated this response.
                Begin::Shared(old) | Begin::Replayed(old) => {
                    self.client.invalidate(&self.key, &old)?;
                }
                Begin::Bypass => return Ok(OwnedBegin::Bypass),
            }
        }
    }
}

impl Exchange {
    /// Settles the lead with the server's response, and returns that response to the leader.
    fn settle(self, incremental: &IncrementalBodies, result: HttpResult) -> HttpResult {
        let settings = self.call.settings;
        match outcome::receive(result, self.call.options.max_response, self.call.consumer) {
            ReceivedResponse::Buffered(outcome) if outcome.is_timeout() && self.call.repeatable => {
                self.pass_on();
                outcome.to_response(&settings)
            }
            ReceivedResponse::Buffered(outcome) => {
                self.complete(outcome).outcome.to_response(&settings)
            }
            ReceivedResponse::Failed(outcome, error) => {
                match (outcome.is_timeout(), self.call.repeatable) {
                    (true, true) => self.pass_on(),
                    (true, false) => drop(self.complete(SharedOutcome::unknown())),
                    (false, _) => drop(self.complete(outcome)),
                }
                Err(error)
            }
            ReceivedResponse::TooLong(response) => {
                self.decline();
                settings.apply(response)
            }
            ReceivedResponse::Stream(head, source) => {
                let stream = self.call.stream(head, source);
                // Add the leader's reader first, because a stream closes as soon as it has no
                // readers.
                let response = stream.respond();
                self.complete(SharedOutcome::Stream(stream));
                settings.apply(response)
            }
            ReceivedResponse::Incremental(head, reader) => {
                Ok(incremental.respond(self, head, reader))
            }
        }
    }
}

/// Returns `true` for a transport error, a 5xx or a retryable status.
fn has_failed(result: &HttpResult) -> bool {
    let status = match result {
        Ok(response) => response.status().as_u16(),
        Err(ureq::Error::StatusCode(status)) => *status,
        Err(_) => return true,
    };
    status >= 500 || policy::is_retryable(status)
}
