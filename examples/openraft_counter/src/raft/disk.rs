//! What survives the restart of a node: its vote, its log and its latest snapshot.

use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use openraft::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;

use super::{Snapshot, Types};

#[derive(Clone, Default)]
pub struct Disk(Arc<Mutex<Contents>>);

#[derive(Default)]
struct Contents {
    vote: Option<VoteOf<Types>>,
    last_purged: Option<LogIdOf<Types>>,
    log: Vec<EntryOf<Types>>,
    snapshot: Option<Snapshot>,
}

impl Disk {
    pub fn snapshot(&self) -> Option<Snapshot> {
        self.0.lock().snapshot.clone()
    }

    /// Keeps the newer snapshot, because one may be installed while another is being built.
    pub fn save_snapshot(&self, snapshot: Snapshot) {
        let saved = &mut self.0.lock().snapshot;
        if saved.as_ref().is_none_or(|old| old.meta.last_log_id < snapshot.meta.last_log_id) {
            *saved = Some(snapshot);
        }
    }
}

impl RaftLogReader<Types> for Disk {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>>
    where
        R: RangeBounds<u64> + Send,
    {
        let log = &self.0.lock().log;
        Ok(log.iter().filter(|entry| range.contains(&entry.log_id.index)).cloned().collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.0.lock().vote)
    }
}

impl RaftLogStorage<Types> for Disk {
    type LogReader = Self;

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let disk = self.0.lock();
        let last_log_id = disk.log.last().map(|entry| entry.log_id).or(disk.last_purged);
        Ok(LogState { last_purged_log_id: disk.last_purged, last_log_id })
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.0.lock().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
    {
        self.0.lock().log.extend(entries);
        flushed.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last_kept: Option<LogIdOf<Types>>) -> io::Result<()> {
        let first_removed = last_kept.map_or(0, |log_id| log_id.index + 1);
        self.0.lock().log.retain(|entry| entry.log_id.index < first_removed);
        Ok(())
    }

    async fn purge(&mut self, last_purged: LogIdOf<Types>) -> io::Result<()> {
        let mut disk = self.0.lock();
        disk.log.retain(|entry| entry.log_id.index > last_purged.index);
        disk.last_purged = Some(last_purged);
        Ok(())
    }
}
