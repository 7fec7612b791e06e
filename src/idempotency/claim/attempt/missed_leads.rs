//! Requests and reads a copy for a follower that has missed a lead. See
//! `auxiliary/missed_responses.rs`.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use crate::error::Error;
use crate::idempotency::auxiliary::missed_responses::Records;
use crate::idempotency::calls::block;
use crate::idempotency::claim_request::ClaimRequest;
use crate::idempotency::group::{SeenLead, Sequence};
use crate::idempotency::table::StoreTable;
use crate::idempotency::workers::pool::Lane;
use crate::platform::clock::{self, Timestamp, from_now};
use crate::platform::sync::Mutex;
use crate::store::Response;
use crate::table::internal::Waker;

/// The minimum time between two attempts of a follower to make or renew its request.
const REQUEST_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 0 } else { 750 });

/// One caller's search for a copy. At most one of its checks is queued or running.
pub(super) struct MissedLeads {
    records: Records,
    state: Mutex<State>,
}

enum State {
    Idle(Search),
    Checking,
    Found(Forwarded),
}

/// A response that is valid for the callers that began before `sequence`.
#[derive(Clone)]
pub(super) struct Forwarded {
    pub response: Response,
    pub sequence: Sequence,
}

#[derive(Default)]
struct Search {
    /// The ticket, and the lead that was in progress when the follower made its request.
    ticket: Option<(u64, SeenLead)>,
    next_request: Timestamp,
    /// Whether the request has needed a renewal. The leads may have no responses to copy, so the
    /// follower then looks for its copy only with each renewal.
    is_unanswered: bool,
    /// The last lead that turned out not to have replaced a response.
    ignored_epoch: Option<u64>,
}

impl MissedLeads {
    pub fn new(table: &StoreTable, request: &ClaimRequest) -> Arc<Self> {
        let records = Records {
            calls: table.calls.clone(),
            key: Arc::clone(&request.key),
            fingerprint: request.fingerprint.clone(),
        };
        let state = Mutex::new(State::Idle(Search::default()));
        Arc::new(Self { records, state })
    }

    /// Starts a check for a group that waits for `awaited`, and has found `current` instead. Calls
    /// `waker` if the check finds a response.
    pub fn check(self: &Arc<Self>, awaited: SeenLead, current: SeenLead, waker: Arc<dyn Waker>) {
        let mut state = self.state.lock();
        let mut search = match &mut *state {
            State::Idle(search) if search.is_due(current) => mem::take(search),
            _ => return,
        };
        *state = State::Checking;
        drop(state);
        let caller = Arc::downgrade(self);
        self.records.calls.in_background(Lane::Forward, move |_| {
            let Some(caller) = caller.upgrade() else { return };
            if let Ok(Some(forwarded)) = search.advance(&caller.records, awaited, current) {
                *caller.state.lock() = State::Found(forwarded);
                waker.wake();
            } else {
                *caller.state.lock() = State::Idle(search);
            }
        });
    }

    pub fn found(&self) -> Option<Forwarded> {
        match &*self.state.lock() {
            State::Found(forwarded) => Some(forwarded.clone()),
            State::Idle(_) | State::Checking => None,
        }
    }
}

impl Search {
    fn is_due(&self, current: SeenLead) -> bool {
        let may_request = clock::passed(self.next_request);
        match self.ticket {
            Some(_) => may_request || !self.is_unanswered,
            None => may_request && self.ignored_epoch != Some(current.epoch),
        }
    }

    fn advance(
        &mut self,
        records: &Records,
        awaited: SeenLead,
        current: SeenLead,
    ) -> Result<Option<Forwarded>, Error> {
        if let Some((ticket, requested_during)) = self.ticket {
            // The renewal comes first, because a leader writes the copy before it ends the request.
            let is_open = self.renew_if_due(records, ticket)?;
            match records.read_copy(ticket)? {
                Some((epoch, response)) => {
                    // The latest lead comes first, because it makes the copy valid for most callers.
                    let leads = [current, requested_during, awaited];
                    if let Some(lead) = leads.iter().find(|lead| lead.epoch <= epoch) {
                        return Ok(Some(Forwarded { response, sequence: lead.seen_at }));
                    }
                }
                None if is_open => return Ok(None),
                None => {}
            }
            self.ticket = None;
        }
        self.request(records, awaited, current).map(|()| None)
    }

    /// Returns `false` if the request is known to have ended.
    fn renew_if_due(&mut self, records: &Records, ticket: u64) -> Result<bool, Error> {
        if !clock::passed(self.next_request) {
            return Ok(true);
        }
        self.next_request = from_now(REQUEST_INTERVAL);
        self.is_unanswered = true;
        records.renew(ticket)
    }

    fn request(
        &mut self,
        records: &Records,
        awaited: SeenLead,
        current: SeenLead,
    ) -> Result<(), Error> {
        self.next_request = from_now(REQUEST_INTERVAL);
        // The store also reports a later epoch after a `forget` of the awaited lead, and for a
        // further attempt. Neither has replaced a response.
        let record = block(records.call().read(&records.key))?;
        if record.is_some_and(|record| record.epoch == awaited.epoch || record.attempt > 1) {
            self.ignored_epoch = Some(current.epoch);
        } else if let Some(ticket) = records.request()? {
            self.ticket = Some((ticket, current));
            self.is_unanswered = false;
            // Another follower may have made the request long ago.
            records.renew(ticket)?;
        }
        Ok(())
    }
}
