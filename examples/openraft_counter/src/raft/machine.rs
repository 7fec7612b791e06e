//! Passes openraft's committed entries and snapshots to the counter.

use std::io;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt};
use openraft::alias::{EntryOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, StoredMembership};
use parking_lot::Mutex;

use super::disk::Disk;
use super::{Snapshot, Types};
use crate::counter::{Command, Counter, CounterSnapshot, Proposal, Reply};

type Meta = SnapshotMetaOf<Types>;

pub struct Machine {
    counter: Arc<Mutex<Counter>>,
    /// The last applied entry and membership.
    applied: Meta,
    disk: Disk,
    use_sessions: bool,
}

impl Machine {
    pub fn new(counter: Arc<Mutex<Counter>>, disk: Disk, use_sessions: bool) -> Self {
        Self { counter, applied: Meta::default(), disk, use_sessions }
    }

    fn apply_entry(&mut self, entry: EntryOf<Types>) -> Option<Reply> {
        self.applied.last_log_id = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Normal(proposal) => Some(self.apply_proposal(&proposal)),
            EntryPayload::Membership(members) => {
                self.applied.last_membership = StoredMembership::new(Some(entry.log_id), members);
                None
            }
            EntryPayload::Blank => None,
        }
    }

    fn apply_proposal(&self, proposal: &Proposal) -> Reply {
        let mut counter = self.counter.lock();
        // This branch exists only to show what goes wrong without sessions.
        if !self.use_sessions && matches!(proposal.command, Command::Increment { .. }) {
            counter.value += 1;
            return Ok(counter.value);
        }
        counter.apply(proposal)
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = CounterSnapshot;
    type SnapshotBuilder = SnapshotWriter;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.applied.last_log_id, self.applied.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, proposer)) = entries.try_next().await? {
            let reply = self.apply_entry(entry);
            if let Some(proposer) = proposer {
                proposer.send(reply);
            }
        }
        Ok(())
    }

    /// The state is captured here, because `build_snapshot` runs while later entries are applied.
    async fn get_snapshot_builder(&mut self) -> SnapshotWriter {
        let state = self.counter.lock().snapshot().expect("no entry is being applied");
        let snapshot = Snapshot { meta: self.applied.clone(), snapshot: state };
        SnapshotWriter { snapshot, disk: self.disk.clone() }
    }

    async fn install_snapshot(&mut self, meta: &Meta, state: CounterSnapshot) -> io::Result<()> {
        *self.counter.lock() = Counter::restore(&state).map_err(io::Error::other)?;
        self.applied = meta.clone();
        self.disk.save_snapshot(Snapshot { meta: meta.clone(), snapshot: state });
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.disk.snapshot())
    }
}

pub struct SnapshotWriter {
    snapshot: Snapshot,
    disk: Disk,
}

impl RaftSnapshotBuilder<Types> for SnapshotWriter {
    type SnapshotData = CounterSnapshot;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        self.disk.save_snapshot(self.snapshot.clone());
        Ok(self.snapshot.clone())
    }
}
