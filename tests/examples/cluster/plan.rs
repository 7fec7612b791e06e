//! The parameters of a run, derived from its seed.

use test_support::random::Random;

/// The cluster size, workload and network faults of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub nodes: u64,
    pub clients: usize,
    /// Number of calls per client.
    pub calls: u32,
    pub window: u32,
    pub max_sessions: u32,
    pub session_timeout_ms: u64,
    /// Number of entries between snapshots.
    pub compact_after: u64,
    /// Percentage of messages that are lost. `doubled` and `late` are percentages too.
    pub lost: u64,
    pub doubled: u64,
    /// Messages delayed long enough to be reordered.
    pub late: u64,
}

impl Plan {
    pub fn new(random: &mut Random) -> Self {
        let clients = random.within(2..6);
        Self {
            nodes: [3, 5][random.index(2)],
            clients: usize::try_from(clients).expect("a few"),
            calls: 30,
            window: [1, 2, 4, 8][random.index(4)],
            // Occasionally allow one session too few, to force evictions.
            max_sessions: u32::try_from(clients).expect("a few") - u32::from(random.one_in(8)),
            session_timeout_ms: [1_500, 4_000, 20_000][random.index(3)],
            compact_after: [5, 20, 60][random.index(3)],
            lost: random.within(0..15),
            doubled: random.within(0..20),
            late: random.within(0..10),
        }
    }
}
