//! Decides what a follower gets at its deadline.
//!
//! `Timeout` says that somebody works on the key, whereas `Store` lets the caller fall back to doing
//! the work itself. While the group's claim has no reply, neither is known to be true. The follower
//! therefore gives the store as much extra time as a request of its own would get.

use std::time::Duration;

use super::{ClaimAttempt, ClaimState, MIN_STORE_TIMEOUT, Next, Transition};
use crate::error::ErrorKind;
use crate::idempotency::calls::no_response;
use crate::platform::clock::{self, Timestamp};
use crate::table::internal::BytesQuery;

/// The first pause of a late follower. Nothing wakes it when a leader becomes known, so it checks
/// again after pauses that double.
const MIN_PAUSE: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum GroupStatus {
    /// The key has a leader, in this process or in another.
    HasLeader,
    /// The holder of the permit waits for the store.
    Claiming,
    Ended,
}

impl ClaimAttempt {
    pub(super) fn group_status(&self) -> GroupStatus {
        let query = BytesQuery { key: &self.group_key, hash: self.hash };
        match self.shared.groups.flights.lead_of(query) {
            None => GroupStatus::Ended,
            Some((_, true)) => GroupStatus::HasLeader,
            Some((Some(lead), _)) if self.shared.driver.is_live(lead.get()) => {
                GroupStatus::HasLeader
            }
            Some(_) => GroupStatus::Claiming,
        }
    }

    /// Returns when the caller's next wait in its group ends.
    pub(super) fn follow_until(&self) -> Timestamp {
        let Some(late_since) = self.late_since else { return self.deadline };
        let now = clock::now();
        let pause = now.saturating_sub(late_since).max(clock::span(MIN_PAUSE));
        (now + pause).min(late_since + clock::span(MIN_STORE_TIMEOUT))
    }

    /// Handles a follower that has left its group, because its wait has ended.
    pub(super) fn on_follow_timeout(&mut self) -> Transition {
        let late_since = *self.late_since.get_or_insert_with(clock::now);
        let has_time = !clock::passed(late_since + clock::span(MIN_STORE_TIMEOUT));
        match self.group_status() {
            GroupStatus::HasLeader => Err(ErrorKind::Timeout.into()),
            GroupStatus::Claiming if !has_time => Err(no_response()),
            GroupStatus::Claiming | GroupStatus::Ended => Ok(Next::Continue(ClaimState::Joining)),
        }
    }

    /// Handles a follower that can't use its group's outcome. A late one has only waited for a
    /// reply of the store, and could otherwise keep missing the leaders of a busy key.
    pub(super) fn rejoin(&self) -> Transition {
        if self.late_since.is_some() {
            return Err(ErrorKind::Timeout.into());
        }
        Ok(Next::Continue(ClaimState::Joining))
    }
}
