//! Background refreshes that hang count towards a limit, and must not stop all others in silence.

use std::sync::Arc;
use std::time::Duration;

use onceflight::Builder;
use parking_lot::RwLock;

use crate::logs::count_during;
use crate::support::*;

const SKIPPED: &str = "a refresh was skipped";

/// Returns a table with 300 stale keys, which are named by their numbers.
fn with_stale_keys(builder: Builder<String, u64>) -> Table {
    let table = builder.completed_ttl(LONG).renew_before(LONG).build();
    (0..300).for_each(|key| table.insert(&key.to_string(), 1).unwrap());
    table
}

/// Starts a refresh that hangs on its thread for as long as the gate is locked for writing.
fn hang_on_thread(table: &Table, key: usize, gate: &Arc<RwLock<()>>) {
    let gate = Arc::clone(gate);
    let refresh = move || {
        drop(gate.read());
        2
    };
    assert_eq!(table.request(&key.to_string()).run_detached(refresh).unwrap().value, 1);
}

#[test]
fn threads_keep_their_limit_after_their_leases_and_a_skip_is_logged_once() {
    let table = with_stale_keys(Table::builder().lease(SHORT).log_wait_after(SHORT));
    let gate = Arc::new(RwLock::new(()));
    let _closed = gate.write();
    (0..64).for_each(|key| hang_on_thread(&table, key, &gate));
    pass(SHORT);
    assert_eq!(count_during(SKIPPED, || hang_on_thread(&table, 0, &gate)), 0, "its refresh runs");
    assert_eq!(
        count_during(SKIPPED, || (64..70).for_each(|key| hang_on_thread(&table, key, &gate))),
        1
    );
    assert_eq!(table.stats().leads, 64);
}

#[test]
fn burst_of_refreshes_after_an_idle_period_is_not_logged() {
    let log_wait_after = Duration::from_millis(500);
    let table = with_stale_keys(Table::builder().log_wait_after(log_wait_after));
    let gate = Arc::new(RwLock::new(()));
    hang_on_thread(&table, 0, &gate);
    wait_until("the first refresh", || table.stats().in_flight == 0);
    pass(log_wait_after);
    let _closed = gate.write();
    let start = std::time::Instant::now();
    let lines =
        count_during(SKIPPED, || (1..70).for_each(|key| hang_on_thread(&table, key, &gate)));
    assert!(lines == 0 || start.elapsed() >= log_wait_after);
}

#[cfg(feature = "tokio")]
mod tasks {
    use test_support::polled::{Remote, work};
    use tokio::runtime::Runtime;

    use super::*;

    fn runtime() -> Runtime {
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap()
    }

    fn hang(runtime: &Runtime, table: &Table, key: usize) -> Remote<u64> {
        let (remote, work) = work();
        assert_eq!(runtime.block_on(table.run_async(&key.to_string(), work)).unwrap().value, 1);
        remote
    }

    #[test]
    fn tasks_without_a_lease_stop_other_refreshes_and_are_logged_once() {
        let (runtime, table) = (runtime(), with_stale_keys(Table::builder().log_wait_after(SHORT)));
        let _hung: Vec<_> = (0..64).map(|key| hang(&runtime, &table, key)).collect();
        pass(SHORT);
        let skip = || assert!((64..70).all(|key| hang(&runtime, &table, key).is_dropped()));
        assert_eq!(count_during(SKIPPED, skip), 1);
    }

    #[test]
    fn tasks_whose_lease_has_ended_count_only_towards_a_total_of_256() {
        let (runtime, table) = (runtime(), with_stale_keys(Table::builder().lease(SHORT)));
        let mut hung = Vec::new();
        for first in (0..256).step_by(64) {
            hung.extend((first..first + 64).map(|key| hang(&runtime, &table, key)));
            pass(SHORT);
        }
        assert!(hung.iter().all(|remote| !remote.is_dropped()), "none is skipped or cancelled");
        assert!(hang(&runtime, &table, 256).is_dropped());

        hung[0].end(2);
        let call = || runtime.block_on(table.run_async("256", async { 3 })).unwrap().value;
        wait_until("another refresh", || call() == 3);
    }
}
