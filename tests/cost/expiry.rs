//! The workload of expiry, whose cost falls on the library's background threads.

use std::thread;
use std::time::Duration;

use onceflight::{Begin, DedupTable};

use crate::meter::{FastHasher, allocations_in};
use crate::{Workload, workload};

pub const WORKLOADS: &[Workload] = &[workload("background_expiry", idle_table)];

/// The number of cached responses. A sweep that read them all would take 1.4 million instructions.
const KEYS: u64 = 100_000;

/// Each expiry waits for a timer, so there is only one per this many rounds. `scripts/cost.sh` uses
/// the same number.
const ROUNDS_PER_EXPIRY: usize = 100;

/// Lets one response at a time expire in a large table that is otherwise idle.
fn idle_table(rounds: usize) -> usize {
    let table: DedupTable<u64, u64, FastHasher> =
        DedupTable::builder().hasher(FastHasher::default()).build();
    let insert = |key, ttl| {
        let Ok(Begin::Lead(lead)) = table.begin(&key) else { panic!("expected a lead") };
        lead.complete_for(key, ttl).unwrap();
    };
    (0..KEYS).for_each(|key| insert(key, Duration::from_secs(3600)));
    let expire = || {
        insert(KEYS, Duration::from_millis(1));
        // A notification from the value's destructor would let the next insertion race with the
        // rest of the sweep, so this loop polls.
        while table.stats().completed > KEYS {
            thread::sleep(Duration::from_millis(15));
        }
    };
    expire();
    allocations_in(|| (0..rounds / ROUNDS_PER_EXPIRY).for_each(|_| expire()))
}
