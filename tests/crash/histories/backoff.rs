//! Slows down a caller whose calls keep failing.
//!
//! A store request that times out closes its connection. On a busy machine, callers with short
//! timeouts that retried at once would keep the server occupied with new connections indefinitely.

use std::thread;
use std::time::{Duration, Instant};

use crate::harness::Random;

/// How long a caller retries at its full rate. This exceeds the longest stall of a server.
const FULL_RATE_TIME: Duration = Duration::from_secs(10);
const MAX_PAUSE_MS: u64 = 8000;

pub struct Backoff {
    succeeded_at: Instant,
}

impl Backoff {
    pub fn new() -> Self {
        Self { succeeded_at: Instant::now() }
    }

    /// Records the end of a call, and pauses if none has succeeded for a long time.
    pub fn after_call(&mut self, has_succeeded: bool, random: &mut Random) {
        if has_succeeded {
            self.succeeded_at = Instant::now();
        } else if self.succeeded_at.elapsed() > FULL_RATE_TIME {
            thread::sleep(Duration::from_millis(random.below(MAX_PAUSE_MS)));
        }
    }
}
