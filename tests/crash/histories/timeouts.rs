//! Chooses the timeouts of the workers' calls.
//!
//! Short timeouts make callers leave in the middle of faults. They also shorten store requests, so
//! a busy machine may never finish a request that needs a new connection. The test therefore
//! extends the timeouts if the workers make no progress.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::caller::STORE_TIMEOUT;
use crate::harness::{Random, eventually};

const MAX_SHORT_TIMEOUT_MS: u64 = 100;
/// How long the test waits for workers that have short timeouts.
const EXTEND_AFTER: Duration = Duration::from_secs(20);

pub struct Timeouts {
    /// This file exists while the timeouts are extended, so that all workers can tell.
    marker: PathBuf,
}

impl Timeouts {
    pub fn open(dir: &Path) -> Self {
        Self { marker: dir.join("extended-timeouts") }
    }

    /// Returns the timeout for the next call.
    pub fn choose(&self, random: &mut Random) -> Duration {
        let short = Duration::from_millis(random.within(0..MAX_SHORT_TIMEOUT_MS));
        if self.are_extended() { STORE_TIMEOUT } else { short }
    }

    /// Like [`eventually`], but extends the workers' timeouts for the rest of a long wait.
    #[track_caller]
    pub fn wait_for<T>(&self, what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
        let start = Instant::now();
        let value = eventually(what, || {
            if start.elapsed() > EXTEND_AFTER && !self.are_extended() {
                fs::write(&self.marker, "").expect("a file");
            }
            poll()
        });
        if self.are_extended() {
            println!("waited {:?} for {what}, with extended timeouts", start.elapsed());
            fs::remove_file(&self.marker).expect("a removable file");
        }
        value
    }

    fn are_extended(&self) -> bool {
        self.marker.exists()
    }
}
