//! Who waits for records that others settle.

use std::time::Instant;

use super::MemoryStore;
use super::state::{MemoryRecords, after};
use crate::error::{Error, ErrorKind};
use crate::platform::clock;
use crate::platform::fork;
use crate::store::{Heard, News, RecordId};

pub(super) struct MemoryListener {
    pub store: MemoryStore,
    /// The number of the next news.
    pub read: u64,
}

impl News for MemoryListener {
    fn wait(&mut self, until: Instant, heard: &mut dyn FnMut(Heard)) -> Result<(), Error> {
        let shared = &self.store.shared;
        if fork::generation() != shared.generation {
            return Err(ErrorKind::Forked.into());
        }
        let until = after(Some(until.saturating_duration_since(Instant::now())));
        let mut state = shared.state.lock();
        let end = |state: &MemoryRecords| state.news_from + state.news.len() as u64;
        while self.read == end(&state) && !clock::passed(until) {
            state = shared.settled.wait(state, until);
        }
        let from = usize::try_from(self.read.saturating_sub(state.news_from)).unwrap_or(usize::MAX);
        let news: Vec<RecordId> = state.news.iter().skip(from).copied().collect();
        let missed = self.read < state.news_from;
        self.read = end(&state);
        drop(state);
        if missed {
            heard(Heard::Any);
        }
        news.into_iter().map(Heard::Record).for_each(heard);
        Ok(())
    }
}
