//! Serving stale values while they are refreshed.

use std::sync::mpsc::channel;
use std::time::Duration;

use onceflight::{Begin, ErrorKind, Outcome, Role};

use crate::logs;
use crate::support::*;

const MIN_TTL: Duration = Duration::from_nanos(1);

/// Returns one table with `stale_for` and one with `renew_before`.
fn stale_tables() -> [Table; 2] {
    let builder = Table::builder;
    let tables = [
        builder().completed_ttl(MIN_TTL).stale_for(LONG).build(),
        builder().completed_ttl(LONG).renew_before(LONG).build(),
    ];
    for table in &tables {
        table.run("k", || 1).unwrap();
    }
    pass(MIN_TTL);
    tables
}

#[test]
fn one_caller_refreshes_while_others_get_stale_value() {
    for table in stale_tables() {
        let lead = table.begin("k").lead();
        assert_eq!(table.begin_timeout("k", Duration::ZERO).replayed(), 1);
        assert_eq!((lead.stale(), table.begin("k").replayed()), (Some(1), 1));
        lead.complete_for(2, 2 * LONG).unwrap();
        assert_eq!(table.begin("k").replayed(), 2);
        let stats = table.stats();
        assert_eq!((stats.completed, stats.in_flight, stats.timeouts), (1, 0, 0));
    }
}

#[test]
fn stale_value_survives_failed_refreshes() {
    for table in stale_tables() {
        let renew = || {
            let lead = table.begin("k").lead();
            assert_eq!((lead.stale(), table.begin("k").replayed()), (Some(1), 1));
            lead
        };
        renew().cancel().unwrap();
        renew().decline().unwrap();
        renew().complete_for(2, Duration::ZERO).unwrap();
        drop(renew());
        renew().complete(3).unwrap();
        assert_eq!((table.begin("k").lead().stale(), table.stats().completed), (Some(3), 1));
    }
}

#[test]
fn stale_value_expires_during_refresh() {
    let table = Table::builder().completed_ttl(MIN_TTL).stale_for(SHORT).build();
    table.run("k", || 1).unwrap();
    pass(MIN_TTL);
    let lead = table.begin("k").lead();
    pass(2 * SHORT);
    assert_eq!(lead.stale(), None);
    assert_eq!(kind(table.begin_timeout("k", Duration::ZERO)), ErrorKind::Timeout);
    wait_until("its capacity is released", || table.stats().completed == 0);
}

#[test]
fn forget_drops_stale_value_and_detaches_refresh() {
    for table in stale_tables() {
        let lead = table.begin("k").lead();
        assert_eq!(table.forget("k"), Ok(true));
        lead.complete(2).unwrap();
        assert_eq!((table.begin("k").lead().stale(), table.stats().completed), (None, 0));
    }
    for table in stale_tables() {
        assert_eq!((table.forget("k"), table.forget("k")), (Ok(true), Ok(false)));
    }
}

#[test]
fn stale_value_requires_opt_in() {
    let table = Table::new();
    let request = || table.request("k").ttl(MIN_TTL).stale_for(LONG);
    request().run(|| 1).unwrap();
    pass(MIN_TTL);
    let plain = table.request("k").ttl(LONG).begin().lead();
    assert_eq!((plain.stale(), request().begin().replayed()), (None, 1));
    assert_eq!(kind(table.begin_timeout("k", Duration::ZERO)), ErrorKind::Timeout);
    plain.complete(2).unwrap();
    assert_eq!((request().begin().replayed(), table.stats().completed), (2, 1));
}

#[test]
fn stale_value_requires_matching_fingerprint() {
    let table = Table::builder().stale_for(LONG).build();
    let request = |payload: &'static str| table.request("k").fingerprint(payload.as_bytes());
    request("tea").ttl(MIN_TTL).run(|| 1).unwrap();
    pass(MIN_TTL);
    let lead = request("coffee").ttl(LONG).begin().lead();
    assert_eq!(lead.stale(), None);
    assert_eq!(kind(request("coffee").timeout(Duration::ZERO).begin()), ErrorKind::Timeout);
    lead.complete(2).unwrap();
    assert_eq!(kind(request("tea").begin()), ErrorKind::Mismatch);
}

#[test]
fn refreshing_caller_need_not_wait() {
    for table in stale_tables() {
        let (go, gate) = channel();
        let outcome = table.request("k").run_detached(move || gate.recv().unwrap());
        assert_eq!(outcome, Ok(Outcome { value: 1, role: Role::Replayed }));
        assert_eq!(table.request("k").run_detached(|| unreachable!()).unwrap().value, 1);
        go.send(2).unwrap();
        wait_until("the renewal", || table.stats().in_flight == 0);
        assert_eq!(table.begin("k").lead().stale(), Some(2));
    }
}

#[cfg(feature = "tokio")]
#[test]
fn refresh_runs_as_tokio_task() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
    for table in stale_tables() {
        let (go, gate) = channel();
        let outcome = runtime.block_on(table.run_async("k", async move { gate.recv().unwrap() }));
        assert_eq!(outcome, Ok(Outcome { value: 1, role: Role::Replayed }));
        go.send(2).unwrap();
        wait_until("the renewal", || table.stats().in_flight == 0);
        let without_runtime = pollster::block_on(table.run_async("k", async { 3 }));
        assert_eq!(without_runtime, Ok(Outcome { value: 3, role: Role::Led }));
    }
}

#[test]
fn at_most_once_rejects_stale_options() {
    let table = Table::builder().at_most_once().completed_ttl(LONG).build();
    let refused = table.request("k").stale_for(LONG).begin().unwrap_err();
    assert!(refused.kind() == ErrorKind::Invalid && refused.to_string().contains("at_most_once"));
    assert!(matches!(table.begin("k"), Ok(Begin::Lead(_))));
    let build =
        || drop(Table::builder().at_most_once().completed_ttl(LONG).stale_for(LONG).build());
    assert!(std::panic::catch_unwind(build).is_err());
}

#[test]
fn run_backs_off_after_three_failed_refreshes_and_begin_does_not() {
    for table in stale_tables() {
        assert!((0..3).all(|_| tries_refresh(&table)));
        // Further failures raise the delay to its maximum, which even a slow test does not outlast.
        (0..10).for_each(|_| drop(table.begin("k").lead()));
        assert!(!tries_refresh(&table));

        table.begin("k").lead().complete(2).unwrap();
        pass(MIN_TTL);
        assert!(tries_refresh(&table), "a success resets the backoff");
    }
}

/// Calls `try_run` with work that fails, and returns whether the work was called.
fn tries_refresh(table: &Table) -> bool {
    let mut has_run = false;
    _ = table.try_run("k", || {
        has_run = true;
        Err("the source is down")
    });
    has_run
}

#[test]
fn uncached_result_is_not_a_failed_refresh() {
    let builder = Table::builder().completed_ttl(LONG).renew_before(LONG);
    let table = builder.retain(|value| *value != 0).build();
    table.insert("k", 1).unwrap();
    let warnings = logs::count_during("", || {
        for _ in 0..20 {
            assert_eq!(table.run("k", || 0).unwrap().value, 0);
        }
        for _ in 0..20 {
            assert_eq!(table.request("k").ttl(Duration::ZERO).run(|| 2).unwrap().value, 2);
        }
    });
    assert_eq!(warnings, 0);

    (0..10).for_each(|_| drop(table.begin("k").lead()));
    table.begin("k").lead().complete(0).unwrap();
    assert!(tries_refresh(&table), "an uncached success resets the backoff");
}

#[test]
fn oversized_result_is_a_failed_refresh() {
    let builder = Table::builder().completed_ttl(LONG).renew_before(LONG).max_bytes(10);
    let table = builder.weigher(|_, value| usize::try_from(*value).unwrap()).build();
    table.insert("k", 1).unwrap();
    let refresh = || (0..10).for_each(|_| table.begin("k").lead().complete(11).unwrap());
    assert_eq!(logs::count_during("the old result stays", refresh), 10);
    assert!(!tries_refresh(&table));
}

#[test]
fn failed_early_refresh_returns_the_valid_value() {
    type FailingCall = fn(&Table) -> Option<Outcome<u64>>;
    let old = Outcome { value: 1, role: Role::Replayed };
    let ways: [FailingCall; 3] = [
        |table| table.try_run("k", || Err("down")).ok(),
        |table| pollster::block_on(table.try_run_async("k", async { Err("down") })).ok(),
        |table| table.try_run_many([table.request("k")], |_| Err("down")).ok()?.pop()?.ok(),
    ];
    for refresh in ways {
        let [with_stale_for, with_renew_before] = stale_tables();
        assert_eq!(refresh(&with_stale_for), None);
        let call = || assert_eq!(refresh(&with_renew_before), Some(old));
        assert_eq!(logs::count_during("the old result stays", call), 1);

        let builder = Table::builder().completed_ttl(LONG).renew_before(LONG);
        let with_both = builder.stale_for(LONG).build();
        with_both.insert("k", 1).unwrap();
        assert_eq!(refresh(&with_both), None);
    }
}

#[test]
fn failed_early_refresh_returns_the_error_once_the_value_is_invalid() {
    let fails_after = |table: &Table, event: &dyn Fn()| {
        let work = || {
            event();
            Err("down")
        };
        table.request("k").stale_for(Duration::ZERO).try_run(work).is_err()
    };
    let table = Table::builder().completed_ttl(LONG).renew_before(LONG).build();
    table.insert("k", 1).unwrap();
    assert!(fails_after(&table, &|| _ = table.forget_if("k", &1)));

    for stale_for in [Duration::ZERO, LONG] {
        table.request("k").ttl(SHORT).stale_for(stale_for).run(|| 1).unwrap();
        assert!(fails_after(&table, &|| pass(SHORT)));
    }
}

#[test]
fn batch_fails_unless_every_key_has_a_valid_value() {
    let [_, table] = stale_tables();
    let requests = ["k", "new"].map(|key| table.request(key));
    assert_eq!(table.try_run_many(requests, |_| Err("down")), Err("down"));
}

#[test]
fn promoted_follower_leads_with_its_own_staleness() {
    let table = Table::builder().completed_ttl(MIN_TTL).build();
    for (key, leader, successor) in [("a", Duration::ZERO, LONG), ("b", LONG, Duration::ZERO)] {
        let lead = table.request(key).stale_for(leader).begin().lead();
        let waiting = follower(table.request(key).stale_for(successor).try_begin());
        lead.cancel().unwrap();
        waiting.wait().lead().complete(1).unwrap();
        pass(SHORT);
        let stale = table.request(key).stale_for(LONG).begin().lead().stale();
        assert_eq!(stale, (successor == LONG).then_some(1));
    }
}

#[test]
fn background_refreshes_are_limited() {
    let table = Table::builder().completed_ttl(LONG).renew_before(LONG).build();
    let gate = std::sync::Arc::new(parking_lot::RwLock::new(()));
    let closed = gate.write();
    for key in (0..200).map(|key| key.to_string()) {
        table.insert(&key, 1).unwrap();
        let gate = gate.clone();
        let refresh = move || {
            drop(gate.read());
            2
        };
        assert_eq!(table.request(&key).run_detached(refresh).unwrap().value, 1);
    }
    assert_eq!(table.stats().in_flight, 64);
    drop(closed);
    let refreshed = || table.request("199").run_detached(|| 2).unwrap().value == 2;
    wait_until("capacity for another refresh", refreshed);
}

#[cfg(feature = "tokio")]
#[test]
fn refresh_on_an_idle_runtime_is_polled_by_later_callers() {
    let [table, _] = stale_tables();
    let idle = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let entered = idle.enter();
    assert_eq!(pollster::block_on(table.run_async("k", async { 2 })).unwrap().value, 1);
    drop(entered);
    let fresh_only = table.request("k").stale_for(Duration::ZERO).timeout(MAX_WAIT);
    let outcome = pollster::block_on(fresh_only.run_async(async { 3 })).unwrap();
    assert_eq!(outcome, Outcome { value: 2, role: Role::Shared });
}
