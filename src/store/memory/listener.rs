//! Notifications of settled records in a memory store.

use std::time::Instant;

use super::MemoryStore;
use super::state::{MemoryRecords, after};
use crate::error::{Error, ErrorKind};
use crate::platform::clock;
use crate::platform::fork;
use crate::store::{Heard, News, RecordId};

pub(super) struct MemoryListener {
    pub store: MemoryStore,
    /// The sequence number of the next notification to read.
    pub position: u64,
}

impl News for MemoryListener {
    fn wait(&mut self, until: Instant, notify: &mut dyn FnMut(Heard)) -> Result<(), Error> {
        let shared = &self.store.shared;
        if fork::generation() != shared.generation {
            return Err(ErrorKind::Forked.into());
        }
        let until = after(Some(until.saturating_duration_since(Instant::now())));
        let mut state = shared.state.lock();
        let end =
            |state: &MemoryRecords| state.first_notification + state.notifications.len() as u64;
        while self.position == end(&state) && !clock::passed(until) {
            state = shared.settled.wait(state, until);
        }
        let from = usize::try_from(self.position.saturating_sub(state.first_notification))
            .unwrap_or(usize::MAX);
        let notifications: Vec<RecordId> = state.notifications.iter().skip(from).copied().collect();
        let missed = self.position < state.first_notification;
        self.position = end(&state);
        drop(state);
        if missed {
            notify(Heard::Any);
        }
        notifications.into_iter().map(Heard::Record).for_each(notify);
        Ok(())
    }
}
