//! The size of a benchmark run.

use std::time::Duration;

pub struct Plan {
    pub rounds: usize,
    /// Shorter measurements with fewer keys, as a smoke test.
    pub quick: bool,
    /// Also measure 10^7 keys, which takes about 10 GB.
    pub huge: bool,
}

impl Plan {
    /// Returns the measuring time per contestant and round.
    pub fn time(&self, ms: u64) -> Duration {
        Duration::from_millis(if self.quick { ms.div_ceil(4) } else { ms })
    }
}

pub fn threads(count: usize) -> String {
    format!("{count} thread{}", if count == 1 { "" } else { "s" })
}
