//! Runs many workers, kills each in turn, and replaces it with a new one.
//!
//! Every second worker kills itself at one of the test's crash points. The others are killed from
//! outside at a random time. `ONCEFLIGHT_KILLS` sets the number of workers.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::harness::{Fixture, Random, env_number};
use crate::worker::{self, CrashPlan, Worker};

const WORKERS: usize = 4;
const WINDOW: u64 = 8;

/// A worker's task: request the keys starting at `from`, and report its progress.
#[derive(Serialize, Deserialize)]
pub struct Task<P> {
    pub seed: u64,
    pub from: u64,
    /// The crash point, and the pass at which the worker dies there. `None` if the test kills it.
    pub dies: Option<(P, u64)>,
}

impl<P: Copy + PartialEq> Task<P> {
    pub fn crash_plan(&self) -> CrashPlan<P> {
        self.dies.map_or(CrashPlan::none(), |(point, times)| CrashPlan::new(point, times))
    }

    /// Requests keys until the process dies, in windows of eight and in random order. Each key is
    /// repeated until `request_key` returns `true`.
    pub fn request_keys(
        &self,
        random: &mut Random,
        mut request_key: impl FnMut(u64, &mut Random) -> bool,
    ) -> ! {
        let mut window = self.from..self.from + WINDOW;
        loop {
            let mut keys: Vec<u64> = window.clone().collect();
            while !keys.is_empty() {
                let key = *random.of(&keys);
                if request_key(key, random) {
                    keys.retain(|other| *other != key);
                }
            }
            window = window.end..window.end + WINDOW;
            worker::send_report(window.start);
        }
    }
}

/// Runs and kills the workers, and returns their number.
pub fn kill_many<P: Copy + Serialize + Sync>(fixture: &Fixture, seed: u64, points: &[P]) -> usize {
    let kills = env_number("ONCEFLIGHT_KILLS", 18);
    let (next, reached) = (AtomicUsize::new(0), AtomicU64::new(0));
    let take = || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|number| *number < kills);
    thread::scope(|scope| {
        for _ in 0..WORKERS {
            scope.spawn(|| {
                while let Some(number) = take() {
                    let mut random = Random(seed.wrapping_add(number as u64));
                    let point = points[number / 2 % points.len()];
                    let dies = (number % 2 == 0).then(|| (point, random.within(1..6)));
                    let from = reached.load(Ordering::Relaxed);
                    let kills_itself = dies.is_some();
                    let mut worker =
                        Worker::start(fixture, Task { seed: random.next(), from, dies });
                    if !kills_itself {
                        // The kill should come at a random time, so there is no event to wait for.
                        thread::sleep(Duration::from_millis(random.within(0..150)));
                        worker.kill();
                    }
                    while let Some(key) = worker.try_receive() {
                        reached.fetch_max(key, Ordering::Relaxed);
                    }
                    worker.expect_killed();
                }
            });
        }
    });
    kills
}
