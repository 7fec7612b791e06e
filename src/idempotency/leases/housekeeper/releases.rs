//! The releases that must reach the store although their callers have gone, by server.
//!
//! No release of a claim or a lead is dropped while the table is open. A server with too many of
//! them gets no new claims instead.

use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use crate::idempotency::calls::{Batch, Calls, Purpose, caught};
use crate::idempotency::leases::cleanup::Cleanup;
use crate::platform::clock::{self, NEVER, Timestamp, from_now};
use crate::store::RecordKey;

/// The number of queued releases at which a server gets no new claims.
pub(super) const MAX_QUEUED: usize = 4096;

/// A leftover note blocks no key, so its deletion is dropped if the queue is this long.
const MAX_QUEUED_BEFORE_NOTE: usize = MAX_QUEUED / 4;

/// Maximum number of releases that are sent together. A new one may have to wait for all of them.
const MAX_BATCH: usize = 500;

/// Delay before a server's queue is tried again after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct PendingRelease {
    pub key: Arc<RecordKey>,
    cleanup: Cleanup,
    /// The time from which the release is unnecessary, because the lease's expiry has the same effect.
    expires_at: Timestamp,
    rank: Rank,
}

/// The order in which releases are sent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Untried,
    /// A failed release may already have taken effect: a primary server whose replicas are down
    /// applies every release immediately, but never confirms it.
    Tried,
    /// The deletion of an operator note (see `notes.rs`).
    Note,
}

/// An unavailable server doesn't delay the others, because each has its own queue.
#[derive(Default)]
pub(super) struct ReleaseQueues(HashMap<u64, ServerQueue>);

#[derive(Default)]
struct ServerQueue {
    queue: VecDeque<PendingRelease>,
    /// When the next batch is due.
    at: Timestamp,
}

/// Releases for one server.
pub(super) struct ReleaseBatch {
    server: u64,
    releases: Vec<PendingRelease>,
}

/// The releases of a batch that the store hasn't confirmed.
pub(super) struct FailedBatch {
    pub batch: ReleaseBatch,
    /// Whether the server was unreachable, rather than slow.
    pub is_unavailable: bool,
}

/// How sending a release has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    Confirmed,
    /// The release wasn't sent, because an earlier one had failed.
    Skipped,
    Unconfirmed,
    Unavailable,
}

impl PendingRelease {
    pub fn new(
        key: &Arc<RecordKey>,
        cleanup: Cleanup,
        at_most_once: bool,
        lease_until: Timestamp,
    ) -> Self {
        // An expired lead counts as abandoned, which blocks an `at_most_once` key. A release that
        // would unblock such a key is therefore retried indefinitely.
        let blocks_key = at_most_once && !cleanup.abandons();
        let expires_at = if blocks_key { NEVER } else { lease_until };
        Self { key: Arc::clone(key), cleanup, expires_at, rank: Rank::Untried }
    }

    pub fn for_note(key: RecordKey, cleanup: Cleanup) -> Self {
        Self { key: Arc::new(key), cleanup, expires_at: NEVER, rank: Rank::Note }
    }

    /// Returns whether this releases a key whose work never ran.
    fn frees_key(&self) -> bool {
        self.rank != Rank::Note && !self.cleanup.abandons()
    }

    async fn send(&self, calls: &Calls, limit: Duration) -> Delivery {
        let call = calls.start(Purpose::Cleanup { limit });
        match caught(pin!(self.cleanup.send(&call, &self.key))).await {
            Some(Ok(())) => Delivery::Confirmed,
            Some(Err(_)) if call.was_skipped() => Delivery::Skipped,
            Some(Err(error)) if !error.is_unavailable() => Delivery::Unconfirmed,
            _ => Delivery::Unavailable,
        }
    }
}

impl ReleaseBatch {
    pub fn is_retry(&self) -> bool {
        self.releases.iter().all(|release| release.rank != Rank::Untried)
    }

    pub fn frees_keys(&self) -> bool {
        self.releases.iter().any(PendingRelease::frees_key)
    }

    /// Sends the releases, each with the time `limit`, and none after `until`.
    pub fn send(self, calls: &Calls, limit: Duration, until: Timestamp) -> Option<FailedBatch> {
        let mut deliveries = vec![Delivery::Skipped; self.releases.len()];
        let operations = self.releases.iter().zip(&mut deliveries);
        let deadline = clock::instant_after(clock::left_until(until));
        Batch::new(calls).with_deadline(deadline).finish(operations.map(
            |(release, delivery)| async move {
                *delivery = release.send(calls, limit).await;
            },
        ));
        let is_unavailable = deliveries.contains(&Delivery::Unavailable);
        let remaining =
            self.releases.into_iter().zip(deliveries).filter_map(|(release, delivery)| {
                let rank = match delivery {
                    Delivery::Confirmed => return None,
                    Delivery::Skipped => release.rank,
                    Delivery::Unconfirmed | Delivery::Unavailable => release.rank.max(Rank::Tried),
                };
                Some(PendingRelease { rank, ..release })
            });
        let batch = Self { server: self.server, releases: remaining.collect() };
        (!batch.releases.is_empty()).then_some(FailedBatch { batch, is_unavailable })
    }
}

impl ReleaseQueues {
    pub fn push(&mut self, server: u64, release: PendingRelease) {
        let pending = self.0.entry(server).or_default();
        if pending.queue.is_empty() {
            pending.at = clock::now();
        }
        if release.rank != Rank::Note || pending.queue.len() < MAX_QUEUED_BEFORE_NOTE {
            pending.insert(release);
        }
    }

    pub fn len(&self, server: u64) -> usize {
        self.0.get(&server).map_or(0, |pending| pending.queue.len())
    }

    pub fn longest(&self) -> usize {
        self.0.values().map(|pending| pending.queue.len()).max().unwrap_or(0)
    }

    pub fn frees_keys(&self) -> bool {
        self.0.values().flat_map(|pending| &pending.queue).any(PendingRelease::frees_key)
    }

    /// Returns when the next batch is due.
    pub fn next_at(&self) -> Timestamp {
        let waiting = self.0.values().filter(|pending| !pending.queue.is_empty());
        waiting.map(|pending| pending.at).min().unwrap_or(NEVER)
    }

    pub fn make_due(&mut self) {
        self.0.values_mut().for_each(|pending| pending.at = clock::now());
    }

    /// Takes a batch of the server that has waited longest. Otherwise servers that hang could starve
    /// the others.
    pub fn take_due(&mut self) -> Option<ReleaseBatch> {
        let waiting = self.0.iter_mut().filter(|(_, pending)| !pending.queue.is_empty());
        let (server, pending) = waiting.min_by_key(|(_, pending)| pending.at)?;
        clock::passed(pending.at).then(|| pending.take_batch(*server))
    }

    pub fn take_untried(&mut self) -> Option<ReleaseBatch> {
        let (server, pending) = self.0.iter_mut().find(|(_, pending)| pending.has_untried())?;
        Some(pending.take_batch(*server))
    }

    pub fn put_back(&mut self, batch: ReleaseBatch) {
        let pending = self.0.entry(batch.server).or_default();
        batch.releases.into_iter().for_each(|release| pending.insert(release));
    }

    /// Requeues a failed batch, and delays its server. After a final attempt, the server's claims
    /// and leads are given up instead, and stay in the store until their leases expire.
    pub fn requeue(&mut self, failed: FailedBatch, is_final: bool, is_closed: bool) {
        let server = failed.batch.server;
        self.put_back(failed.batch);
        let pending = self.0.entry(server).or_default();
        // A reachable server may apply the untried releases, although it confirms none.
        if pending.has_untried() && !failed.is_unavailable {
            return;
        }
        pending.queue.retain(|release| !is_final && !clock::passed(release.expires_at));
        pending.at = from_now(if is_closed { Duration::ZERO } else { RETRY_INTERVAL });
    }
}

impl ServerQueue {
    /// Inserts a release behind all others of the same rank.
    fn insert(&mut self, new: PendingRelease) {
        let index = self.queue.partition_point(|release| release.rank <= new.rank);
        self.queue.insert(index, new);
    }

    fn has_untried(&self) -> bool {
        self.queue.front().is_some_and(|release| release.rank == Rank::Untried)
    }

    /// Takes the first releases that have the same rank.
    fn take_batch(&mut self, server: u64) -> ReleaseBatch {
        let rank = self.queue.front().map(|release| release.rank);
        let count = self.queue.partition_point(|release| Some(release.rank) == rank);
        ReleaseBatch { server, releases: self.queue.drain(..count.min(MAX_BATCH)).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Token;

    fn release(name: &str, expires_at: Timestamp) -> PendingRelease {
        let key = Arc::new(RecordKey::new("", name).unwrap());
        PendingRelease::new(&key, Cleanup::Withdraw(Token::NOBODY), false, expires_at)
    }

    fn fail(queues: &mut ReleaseQueues, batch: ReleaseBatch) {
        queues.requeue(FailedBatch { batch, is_unavailable: true }, false, false);
    }

    #[test]
    fn unavailable_server_does_not_delay_the_others() {
        let mut queues = ReleaseQueues::default();
        for server in [1, 2] {
            (0..=MAX_BATCH).for_each(|_| queues.push(server, release("k", NEVER)));
        }
        let mut next = || {
            let batch = queues.take_due()?;
            let server = batch.server;
            if server == 1 {
                fail(&mut queues, batch);
            }
            Some(server)
        };
        let mut tried = [next(), next(), next(), next()];
        tried.sort();
        assert_eq!([None, Some(1), Some(2), Some(2)], tried);
    }

    #[test]
    fn hanging_servers_are_tried_round_robin() {
        let mut queues = ReleaseQueues::default();
        for server in 0..20 {
            // The first release of every second server has already expired.
            let queue = [release("k", server % 2 * NEVER), release("k", NEVER)].into();
            queues.0.insert(server, ServerQueue { queue, at: server });
        }
        for server in 0..20 {
            let batch = queues.take_due().expect("all are due");
            assert_eq!(server, batch.server);
            fail(&mut queues, batch);
        }
        assert!(queues.take_due().is_none());
    }

    #[test]
    fn retried_claim_stays_ahead_of_notes() {
        let mut queues = ReleaseQueues::default();
        for (name, rank) in [("note", Rank::Note), ("tried", Rank::Tried), ("new", Rank::Untried)] {
            queues.push(0, PendingRelease { rank, ..release(name, NEVER) });
        }
        for name in ["new", "tried", "note"] {
            let batch = queues.take_due().unwrap();
            let names: Vec<_> = batch.releases.iter().map(|release| release.key.key()).collect();
            assert_eq!(names, [name.as_bytes()]);
        }
    }

    #[test]
    fn full_queue_drops_only_notes() {
        let mut queues = ReleaseQueues::default();
        (0..=MAX_QUEUED).for_each(|_| queues.push(0, release("k", NEVER)));
        let note = RecordKey::new("", "note").unwrap();
        queues.push(0, PendingRelease::for_note(note, Cleanup::Evict));
        assert_eq!(MAX_QUEUED + 1, queues.len(0));
    }
}
