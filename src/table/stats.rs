//! Table statistics.

/// A snapshot of a table's cumulative counters and current size.
///
/// The counters are exact while no call is in progress. Otherwise they may miss concurrent updates.
///
/// ```
/// use onceflight::DedupTable;
///
/// let table: DedupTable<String, u64> = DedupTable::new();
/// table.run("answer", || 42)?;
/// assert_eq!((table.stats().leads, table.stats().in_flight), (1, 0));
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Callers that became leaders.
    pub leads: u64,
    /// Followers that received the leader's value.
    pub shared: u64,
    /// Callers that received a cached value.
    pub replayed: u64,
    /// Followers whose leader declined to share.
    pub bypassed: u64,
    /// Callers that timed out, including those with a zero timeout.
    pub timeouts: u64,
    /// Leads that were cancelled.
    pub cancels: u64,
    /// Followers that became leaders because a leader cancelled.
    pub promotions: u64,
    /// Callers that became leaders because a leader was lost.
    pub takeovers: u64,
    /// Operations that were rejected because another leader had taken over.
    pub stale: u64,
    /// Values that were evicted before they expired.
    pub evictions: u64,
    /// Keys that are currently in flight. If a key's leader was lost, the key is counted only while
    /// it has a checkpoint or `at_most_once` blocks it.
    pub in_flight: u64,
    /// Followers that are currently waiting.
    pub waiting: u64,
    /// Values that are currently cached.
    pub completed: u64,
    /// The total weight of the cached values, including the size of their fingerprints. In Rust,
    /// the weigher determines the weight of a value. In C, the weight is the size of the key and
    /// the data.
    pub completed_bytes: u64,
}
