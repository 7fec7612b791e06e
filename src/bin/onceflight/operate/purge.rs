//! The `purge` command, which deletes expired records in batches, so that other clients are not
//! blocked for long.

use std::any::Any;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use onceflight::Error;
use onceflight::store::SqliteStore;

use super::BATCH;
use super::args::PurgeArgs;
use super::selection::{Operation, REQUEST_TIMEOUT, Selection};
use crate::command::CommandError;

pub fn purge(args: PurgeArgs) -> Result<ExitCode, CommandError> {
    let selection = Selection::new(args.records, Operation::Purge)?;
    let max = selection.max.unwrap_or(usize::MAX);
    // The SQLite store divides a purge into batches internally, so it gets no batch limit.
    let store: &dyn Any = &*selection.store;
    let limit = if store.is::<SqliteStore>() { usize::MAX } else { BATCH };
    let purge_batch = |left: usize, deadline| selection.store.purge(limit.min(left), deadline);
    let dropped = purge_all(max, REQUEST_TIMEOUT, purge_batch)?;
    writeln!(io::stdout(), "{dropped} dropped")?;
    Ok(ExitCode::SUCCESS)
}

/// Calls `purge_batch` until it has deleted `max` records or none remain, and returns their number.
fn purge_all(
    max: usize,
    mut timeout: Duration,
    mut purge_batch: impl FnMut(usize, Instant) -> Result<usize, Error>,
) -> Result<usize, Error> {
    let mut dropped = 0;
    while dropped < max {
        let left = max - dropped;
        let started = Instant::now();
        let count = purge_batch(left, started + timeout)?;
        dropped += count;
        if count >= BATCH.min(left) {
            continue;
        }
        // A short batch does not prove that no records remain, because a store may stop its search
        // after half of the time. Doubling the timeout ensures that some search ends before then.
        if started.elapsed() < timeout / 2 {
            break;
        }
        timeout *= 2;
    }
    Ok(dropped)
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(2);

    #[test]
    fn purge_continues_after_a_search_that_ran_out_of_time() {
        let mut calls = 0;
        let dropped = purge_all(usize::MAX, TIMEOUT, |_, deadline| {
            calls += 1;
            if calls == 1 {
                thread::sleep(deadline.saturating_duration_since(Instant::now()) / 2);
            }
            Ok(usize::from(calls == 2))
        });
        assert_eq!(dropped, Ok(1));
    }

    #[test]
    fn purge_ends_although_every_search_is_slow() {
        let mut calls = 0;
        let dropped = purge_all(usize::MAX, TIMEOUT, |_, _| {
            calls += 1;
            assert!(calls < 30, "the purge does not end");
            thread::sleep(TIMEOUT);
            Ok(0)
        });
        assert_eq!(dropped, Ok(0));
    }
}
