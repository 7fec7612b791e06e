//! Values that carry their own TTL, and `forget_if`.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use onceflight::{Builder, DedupTable, ErrorKind, Role};

use crate::support::*;

/// Returns a builder for values that are their own TTL in hours.
fn builder() -> Builder<String, u64> {
    Table::builder().ttl_from(|_, hours| LONG * u32::try_from(*hours).unwrap())
}

fn is_cached(table: &Table, key: &str) -> bool {
    table.get(key).unwrap().is_some()
}

#[test]
fn hook_sets_the_ttl_for_every_way_to_run() {
    let ways: [fn(&Table, u64); 8] = [
        |table, hours| _ = table.run("k", || hours).unwrap(),
        |table, hours| _ = table.try_run("k", || Ok::<_, ()>(hours)).unwrap(),
        |table, hours| _ = pollster::block_on(table.run_async("k", async move { hours })).unwrap(),
        |table, hours| _ = table.request("k").run_detached(move || hours).unwrap(),
        |table, hours| _ = table.request("k").timeout(LONG).run(|| hours).unwrap(),
        |table, hours| _ = table.run_many(["k"], |_| vec![hours]),
        |table, hours| table.begin("k").lead().complete(hours).unwrap(),
        |table, hours| table.insert("k", hours).unwrap(),
    ];
    for (way, run) in ways.into_iter().enumerate() {
        for table in [builder().build(), builder().completed_ttl(LONG).build()] {
            run(&table, 0);
            assert!(!is_cached(&table, "k"), "way {way}");
            run(&table, 1);
            assert!(is_cached(&table, "k"), "way {way}");
        }
    }
}

#[test]
fn hook_receives_the_key_and_its_ttl_ends() {
    let ttl = |key: &String, _: &u64| if key == "short" { SHORT } else { LONG };
    let table = Table::builder().ttl_from(ttl).build();
    table.run("short", || 1).unwrap();
    table.run("long", || 1).unwrap();
    pass(SHORT);
    assert_eq!((is_cached(&table, "short"), is_cached(&table, "long")), (false, true));
}

#[test]
fn refresh_with_a_derived_ttl_of_zero_removes_the_stale_value() {
    const REVOKED: u64 = 0;
    let ways: [fn(&Table); 4] = [
        |table| _ = table.run("k", || REVOKED).unwrap(),
        |table| _ = pollster::block_on(table.run_async("k", async { REVOKED })).unwrap(),
        |table| _ = table.run_many(["k"], |_| vec![REVOKED]),
        |table| table.begin("k").lead().complete(REVOKED).unwrap(),
    ];
    for (way, refresh) in ways.into_iter().enumerate() {
        let table = builder().stale_for(LONG).build();
        table.begin("k").lead().complete_for(1, SHORT).unwrap();
        pass(SHORT);
        // An explicit TTL of zero may belong to a failure, so the stale value stays.
        table.begin("k").lead().complete_for(REVOKED, Duration::ZERO).unwrap();
        assert!(is_cached(&table, "k"), "way {way}");
        refresh(&table);
        assert!(!is_cached(&table, "k"), "way {way}");
    }
}

#[test]
fn explicit_ttl_overrides_the_hook() {
    let table = builder().completed_ttl(LONG).build();
    table.request("request").ttl(LONG).run(|| 0).unwrap();
    table.begin("lead").lead().complete_for(0, LONG).unwrap();
    table.request("uncached").ttl(Duration::ZERO).run(|| 1).unwrap();
    let cached = ["request", "lead", "uncached"].map(|key| is_cached(&table, key));
    assert_eq!(cached, [true, true, false]);
}

#[test]
fn insert_with_a_zero_ttl_removes_the_old_value() {
    let table = builder().build();
    table.insert("k", 1).unwrap();
    table.insert("k", 0).unwrap();
    assert!(!is_cached(&table, "k"));
    table.close();
    assert_eq!(kind(table.insert("k", 0)), ErrorKind::Closed);
}

#[test]
fn hook_sets_the_ttl_of_an_oversized_value_with_at_most_once() {
    let table = builder().at_most_once().weigher(|_, _| 2).max_weight(1).build();
    assert_eq!(table.run("k", || 1).unwrap().role, Role::NotKept);
    assert_eq!(kind(table.run("k", || 1)), ErrorKind::NotKept);
}

#[test]
fn hook_may_call_the_table() {
    let table = Arc::new_cyclic(|table: &Weak<Table>| {
        let table = Weak::clone(table);
        let ttl = move |key: &String, _: &u64| {
            table.upgrade().unwrap().get(key).unwrap();
            LONG
        };
        Table::builder().ttl_from(ttl).build()
    });
    within(MAX_WAIT, move || {
        table.run("k", || 1).unwrap();
        table.insert("k", 2).unwrap();
    });
}

#[test]
fn short_own_ttl_is_refreshed_after_half_of_it() {
    let table = builder().renew_before(LONG).build();
    table.run("run", || 1).unwrap();
    table.insert("insert", 1).unwrap();
    table.begin("complete_for").lead().complete_for(1, LONG).unwrap();
    for key in ["run", "insert", "complete_for"] {
        assert_eq!(table.begin(key).replayed(), 1, "{key}");
    }

    // The value is stale after 20 ms. `stale_for` keeps it cached on a slow machine.
    let table = Table::builder().renew_before(LONG).stale_for(LONG).build();
    table.begin("k").lead().complete_for(1, 2 * SHORT).unwrap();
    pass(SHORT);
    assert_eq!(table.begin("k").lead().stale(), Some(1));
}

#[test]
fn ttl_of_a_request_is_not_halved() {
    let table = builder().renew_before(LONG).build();
    table.request("k").ttl(LONG).run(|| 1).unwrap();
    assert_eq!(table.begin("k").lead().stale(), Some(1));
}

#[test]
fn forget_if_removes_only_the_seen_value() {
    let table = builder().build();
    assert_eq!(table.forget_if("k", &1), Ok(false));
    table.insert("k", 1).unwrap();
    assert_eq!((table.forget_if("k", &2), table.forget_if("k", &1)), (Ok(false), Ok(true)));
    assert_eq!((table.stats().completed, table.stats().replayed), (0, 0));
}

#[test]
fn forget_if_leaves_a_running_refresh_alone() {
    let table = Table::builder().completed_ttl(LONG).renew_before(LONG).build();
    table.insert("k", 1).unwrap();
    let refresh = table.begin("k").lead();
    assert_eq!((table.forget_if("k", &1), table.forget_if("k", &1)), (Ok(true), Ok(false)));
    let waiting = follower(table.try_begin("k"));
    refresh.complete(2).unwrap();
    assert_eq!((waiting.wait().shared(), table.get("k")), (2, Ok(Some(2))));
}

/// A token whose first comparison replaces the cached token, as a concurrent caller might.
#[derive(Clone, Debug)]
struct Replacing(u64);

static TOKENS: OnceLock<DedupTable<String, Replacing>> = OnceLock::new();

impl PartialEq for Replacing {
    fn eq(&self, other: &Self) -> bool {
        if self.0 == 1 {
            TOKENS.get().unwrap().insert("k", Self(2)).unwrap();
        }
        self.0 == other.0
    }
}

#[test]
fn forget_if_keeps_a_value_that_arrives_during_the_comparison() {
    let table = TOKENS.get_or_init(|| DedupTable::builder().completed_ttl(LONG).build());
    table.insert("k", Replacing(1)).unwrap();
    assert_eq!(within(MAX_WAIT, || table.forget_if("k", &Replacing(1))), Ok(false));
    assert_eq!(table.get("k").unwrap().map(|token| token.0), Some(2));
}
