//! A table with `at_most_once` needs a TTL, and rejects new keys instead of evicting.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use onceflight::{Builder, ErrorKind, Role};

use crate::support::*;

fn builder() -> Builder<String, u64> {
    Table::builder().at_most_once().completed_ttl(LONG)
}

#[test]
#[should_panic(expected = "set a completed_ttl")]
fn ttl_is_required() {
    drop(Table::builder().at_most_once().build());
}

#[test]
fn full_table_rejects_new_keys_and_replays_the_others() {
    for builder in [builder().max_completed(3), builder().max_bytes(30).weigher(|_, _| 10)] {
        let table = builder.build();
        let keys = ["a", "b", "c"];
        for key in keys {
            table.run(key, || 1).unwrap();
        }
        let error = table.run("d", || unreachable!("its result would not fit")).unwrap_err();
        assert!(error.kind() == ErrorKind::Overloaded && error.to_string().contains("is full"));
        assert_eq!(kind(table.insert("d", 1)), ErrorKind::Overloaded);
        table.insert("a", 2).unwrap();
        for key in keys {
            assert_eq!(table.run(key, || unreachable!()).unwrap().role, Role::Replayed);
        }
        table.forget("a").unwrap();
        assert_eq!(table.run("d", || 1).unwrap().role, Role::Led);
        assert_eq!(table.stats().evictions, 0);
    }
}

#[test]
fn running_and_blocked_keys_count_as_results() {
    let table = builder().max_completed(2).build();
    drop(table.begin("blocked").lead());
    let running = table.begin("running").lead();
    assert_eq!(kind(table.begin("new")), ErrorKind::Overloaded);
    table.request("blocked").recover().begin().lead().complete(1).unwrap();
    running.cancel().unwrap();
    table.begin("new").lead().complete(2).unwrap();
    assert_eq!(table.stats().completed, 2);
}

#[test]
fn admitted_work_keeps_its_result_above_the_byte_limit() {
    let table = builder().max_bytes(10).weigher(|_, _| 8).build();
    let keys = ["a", "b", "c"];
    for lead in keys.map(|key| table.begin(key).lead()) {
        lead.complete(1).unwrap();
    }
    assert_eq!(keys.map(|key| table.get(key).unwrap()), [Some(1); 3]);
    assert_eq!(kind(table.begin("d")), ErrorKind::Overloaded);
}

#[test]
fn expired_result_makes_room() {
    let table = builder().max_completed(1).build();
    table.begin("old").lead().complete_for(1, Duration::from_millis(1)).unwrap();
    test_support::polling::eventually("room", || table.run("new", || 2).ok());
    assert_eq!(table.get("new").unwrap(), Some(2));
}

#[test]
fn full_table_still_grants_locks() {
    let table = builder().max_completed(1).build();
    table.run("paid", || 1).unwrap();
    table.request("lock").ttl(Duration::ZERO).recover().begin().lead().cancel().unwrap();
}

#[test]
fn concurrent_callers_fill_the_table_without_repeating_work() {
    const CAPACITY: usize = 500;
    let table = builder().max_completed(CAPACITY).build();
    let executions = AtomicUsize::new(0);
    let request_all = || {
        for key in 0..2 * CAPACITY {
            let _ =
                table.run(&key.to_string(), || executions.fetch_add(1, Ordering::Relaxed) as u64);
        }
    };
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(request_all);
        }
    });
    request_all();
    assert_eq!(executions.into_inner(), CAPACITY);
}
