//! The size of a benchmark run.

use std::time::Duration;

pub struct Plan {
    pub rounds: usize,
    /// Makes measurements shorter and reports noisy rounds too, as a smoke test.
    pub quick: bool,
    /// The keys of each recorded trace, in the order of their requests.
    pub traces: Vec<Vec<u32>>,
}

impl Plan {
    /// Returns a measuring time, which is shorter in a quick run.
    pub fn time(&self, ms: u64) -> Duration {
        Duration::from_millis(if self.quick { ms.div_ceil(4) } else { ms })
    }
}

pub fn threads(count: usize) -> String {
    format!("{count} thread{}", if count == 1 { "" } else { "s" })
}
