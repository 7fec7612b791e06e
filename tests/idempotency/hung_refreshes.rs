//! Background refreshes that hang count towards a limit, and must not stop all others in silence.

use std::sync::Arc;

use onceflight::idempotency::Builder;
use parking_lot::RwLock;

use crate::logs::count_during;
use crate::support::*;

const SKIPPED: &str = "a refresh was skipped";

/// Returns a process with 70 stale keys.
fn with_stale_keys(setup: fn(Builder) -> Builder) -> (Process, Vec<String>) {
    let [one] = processes(|table| setup(table).ttl(LONG).renew_before(LONG));
    let keys: Vec<_> = (0..70).map(|number| number.to_string()).collect();
    for key in &keys {
        one.request(key).lease(LONG).run(|| response(1)).unwrap();
    }
    (one, keys)
}

#[test]
fn skipped_refresh_is_logged_once() {
    let (one, keys) = with_stale_keys(|table| table.lease(LONG).log_wait_after(SHORT));
    let gate = Arc::new(RwLock::new(()));
    let _closed = gate.write();
    let hang = |key: &String| {
        let gate = Arc::clone(&gate);
        let refresh = move || {
            drop(gate.read());
            response(2)
        };
        assert_eq!(one.request(key).run_detached(refresh).unwrap().value, response(1));
    };
    keys[..64].iter().for_each(hang);
    pass(SHORT);
    assert_eq!(count_during(SKIPPED, || hang(&keys[0])), 0, "its refresh runs");
    assert_eq!(count_during(SKIPPED, || keys[64..].iter().for_each(hang)), 1);
    assert_eq!(one.stats().in_flight, 64);
}

#[cfg(feature = "tokio")]
#[test]
fn task_stops_counting_when_its_lease_ends_but_not_while_a_heartbeat_renews_it() {
    use test_support::polled::work;

    let limited: fn(Builder) -> Builder = |table| table.lease(SHORT).max_lead(SHORT);
    let renewed: fn(Builder) -> Builder = |table| table.lease(SHORT);
    for (setup, recovers) in [(limited, true), (short_lease, true), (renewed, false)] {
        let (one, keys) = with_stale_keys(setup);
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let hang = |key: &String| {
            let (remote, work) = work();
            assert_eq!(runtime.block_on(one.run_async(key, work)).unwrap().value, response(1));
            remote
        };
        let running: Vec<_> = keys[..64].iter().map(hang).collect();
        pass(2 * SHORT);
        assert_eq!(!hang(&keys[64]).is_dropped(), recovers);
        assert!(running.iter().all(|remote| !remote.is_dropped()), "none is skipped or cancelled");
    }
}
