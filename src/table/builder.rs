//! How a table behaves: its options, their defaults, and what each is for.

use std::fmt;
use std::hash::{BuildHasher, Hash};
use std::sync::Arc;
use std::time::Duration;

use super::config::{TableConfig, config_options, stale_options};
use super::policy::{OnCancel, OnLeaseExpired};
use super::values::{Hooks, ValueTable};
use super::{DedupTable, Key, Value};
use crate::hash::RandomState;

/// The options of a [`DedupTable`].
///
/// | option | default |
/// |-|-|
/// | [`completed_ttl`](Self::completed_ttl) | 0: only callers that wait share a value |
/// | [`stale_for`](Self::stale_for), [`renew_before`](Self::renew_before) | 0 |
/// | [`lease`](Self::lease) | none |
/// | [`heartbeat`](Self::heartbeat), [`max_lead`](Self::max_lead) | off, no limit |
/// | [`offer`](Self::offer) | 5 s |
/// | [`log_wait_after`](Self::log_wait_after) | 30 s |
/// | [`max_in_flight`](Self::max_in_flight) | 1,048,576 keys |
/// | [`max_waiters`](Self::max_waiters) | 16,384 for each key |
/// | [`max_completed`](Self::max_completed) | 1,048,576 values |
/// | [`max_bytes`](Self::max_bytes) | 256 MiB, as the weigher counts them |
/// | [`max_weight`](Self::max_weight) | none |
/// | [`on_cancel`](Self::on_cancel) | [`OnCancel::Promote`] |
/// | [`on_lease_expired`](Self::on_lease_expired), [`at_most_once`](Self::at_most_once) | [`OnLeaseExpired::TakeOver`] |
///
/// ```
/// use onceflight::DedupTable;
/// use std::time::Duration;
///
/// let table = DedupTable::<String, Vec<u8>>::builder()
///     .completed_ttl(Duration::from_secs(60))
///     .weigher(|key, page| key.len() + page.len())
///     .max_bytes(64 << 20) // of all pages together
///     .build();
/// assert_eq!(table.run("page", || vec![42])?.value, [42]);
/// # Ok::<(), onceflight::Error>(())
/// ```
#[must_use = "a builder does nothing until it is built"]
pub struct Builder<K, V, S = RandomState> {
    config: TableConfig,
    hooks: Hooks<K, V>,
    hasher: S,
}

impl<K, V> Builder<K, V> {
    pub(crate) fn new() -> Self {
        Self { config: TableConfig::default(), hooks: Hooks::default(), hasher: RandomState::new() }
    }
}

impl<K, V, S> Builder<K, V, S> {
    config_options! {
        /// How long a value is kept. With zero, only callers that wait get it.
        completed_ttl(ttl: Duration) = ttl;

        /// How long a leader may take before another caller takes over. With `Duration::MAX` there is no limit.
        lease(lease: Duration) = lease;

        /// Whether leases are renewed by themselves while the process lives, or until [`max_lead`](Self::max_lead).
        heartbeat(on: bool) = heartbeat;

        /// How long a heartbeat renews a lease.
        max_lead(max: Duration) = max_lead;

        /// After how long a wait is logged, with its leader. With `Duration::MAX` none is.
        log_wait_after(time: Duration) = log_wait_after;

        /// How many keys can be in flight. More get [`Overloaded`](crate::ErrorKind::Overloaded).
        ///
        /// The limit is never exceeded. It is exact below 65,536. Above that, the last sixteenth may be refused early.
        max_in_flight(max: usize) = max_in_flight;

        /// How many followers a key can have. More get [`Overloaded`](crate::ErrorKind::Overloaded).
        max_waiters(max: usize) = max_waiters;

        /// How many values are kept. To make room, the table compares 16 of them, and drops the one that would expire soonest.
        max_completed(max: usize) = max_completed;

        /// The maximum total weight of the cached values: the results of the
        /// [`weigher`](Self::weigher) plus the sizes of the fingerprints. A value that exceeds it
        /// alone is shared with its followers but not cached; with
        /// [`at_most_once`](Self::at_most_once), later callers then get
        /// [`NotKept`](crate::ErrorKind::NotKept).
        max_bytes(max: usize) = max_bytes;

        /// How much one value may weigh. A heavier one is refused with [`TooLarge`](crate::ErrorKind::TooLarge), and its lead can
        /// still be settled. [`run`](DedupTable::run) returns it to its own caller, and each follower does the work itself.
        /// With [`at_most_once`](Self::at_most_once), all other callers get
        /// [`NotKept`](crate::ErrorKind::NotKept) instead.
        max_weight(max: usize) = max_weight;

        /// What happens to the followers when a leader cancels.
        on_cancel(policy: OnCancel) = on_cancel;

        /// What happens after a leader was lost.
        on_lease_expired(policy: OnLeaseExpired) = on_lease_expired;
    }

    stale_options!(self => self.config.staleness);

    /// How long a follower that doesn't block has to accept the lead. Then the next one gets it. At least a millisecond.
    pub fn offer(mut self, offer: Duration) -> Self {
        self.config.offer = offer.max(Duration::from_millis(1));
        self
    }

    /// Returns the weight of a value, for [`max_bytes`](Self::max_bytes) and [`max_weight`](Self::max_weight). It is called on
    /// the leader's thread, without a lock.
    pub fn weigher(mut self, weigh: impl Fn(&K, &V) -> usize + Send + Sync + 'static) -> Self {
        self.hooks.weigher = Some(Arc::new(weigh));
        self
    }

    /// Decides whether a value is kept. One that isn't is still shared with callers that wait. It is called on the leader's
    /// thread, without a lock.
    pub fn retain(mut self, keep: impl Fn(&V) -> bool + Send + Sync + 'static) -> Self {
        self.hooks.retain = Some(Arc::new(keep));
        self
    }

    /// Never repeats work that may have happened: for payments, orders and whatever else costs money. After a leader was
    /// lost, or has abandoned its key, callers get [`Unknown`](crate::ErrorKind::Unknown) until somebody has decided: the
    /// old leader completes after all, a request with [`recover`](super::Request::recover) does, or the key is forgotten.
    /// Until then the key counts for [`max_in_flight`](Self::max_in_flight). This is
    /// `on_lease_expired(OnLeaseExpired::Hold)`.
    ///
    /// Set [`completed_ttl`](Self::completed_ttl) too: without it, the table forgets a success
    /// immediately, and logs a warning when it is built.
    pub fn at_most_once(self) -> Self {
        self.on_lease_expired(OnLeaseExpired::Hold)
    }

    /// Uses another hasher. The default, [`RandomState`](crate::RandomState), is safe if somebody can choose the keys. A faster
    /// one may not be.
    pub fn hasher<T>(self, hasher: T) -> Builder<K, V, T> {
        Builder { config: self.config, hooks: self.hooks, hasher }
    }

    /// Makes the table.
    ///
    /// # Panics
    /// If it has [`at_most_once`](Self::at_most_once), and `stale_for` or `renew_before`.
    pub fn build(self) -> DedupTable<K, V, S>
    where
        K: Hash + Key,
        V: Value,
        S: BuildHasher,
    {
        self.config.check().unwrap_or_else(|error| panic!("{error}"));
        DedupTable { table: ValueTable::new(self.config), hooks: self.hooks, hasher: self.hasher }
    }
}

impl<K, V, S> fmt::Debug for Builder<K, V, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("completed_ttl", &self.config.ttl)
            .field("lease", &self.config.lease)
            .finish_non_exhaustive()
    }
}
