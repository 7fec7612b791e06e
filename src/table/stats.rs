//! What a table has done, in numbers that add up.

/// Counters since the table was made, and its present size.
///
/// The counters are exact while no call is in progress. Otherwise they may miss what happens while they are read.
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
    /// Callers that led.
    pub leads: u64,
    /// Followers that got the leader's value.
    pub shared: u64,
    /// Callers that got a value that was kept.
    pub replayed: u64,
    /// Followers whose leader declined to share.
    pub bypassed: u64,
    /// Callers whose time was up, with those that didn't want to wait.
    pub timeouts: u64,
    /// Leads cancelled.
    pub cancels: u64,
    /// Followers that led because a leader cancelled.
    pub promotions: u64,
    /// Callers that led because a leader was lost.
    pub takeovers: u64,
    /// Settles that were refused, because another leader had taken over.
    pub stale: u64,
    /// Values that were dropped early to make room.
    pub evictions: u64,
    /// Keys in flight now. A key whose leader was lost counts only while it is blocked by
    /// `at_most_once` or has a checkpoint.
    pub in_flight: u64,
    /// Followers that wait now.
    pub waiting: u64,
    /// Values that are kept now.
    pub completed: u64,
    /// The weight of the cached values: the weigher's result, or in C the size of keys and data,
    /// plus the size of their fingerprints.
    pub completed_bytes: u64,
}
