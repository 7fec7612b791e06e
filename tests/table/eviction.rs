//! The choice of victims in a full table, and the warnings about its limits.

use std::ops::Range;

use onceflight::{Builder, DedupTable, Role};
use test_support::random::Random;

use crate::logs;
use crate::support::*;

/// A table of this capacity is large enough to evict by a threshold.
const CAPACITY: u64 = 2_000;

fn builder(capacity: u64) -> Builder<String, u64> {
    DedupTable::builder().completed_ttl(LONG).max_completed(capacity.try_into().unwrap())
}

/// Requests each key once, and returns the number of hits.
fn request(table: &Table, keys: Range<u64>) -> usize {
    keys.filter(|key| table.run(&key.to_string(), || *key).unwrap().role == Role::Replayed).count()
}

fn count_cached(table: &Table, keys: Range<u64>) -> usize {
    keys.filter(|key| table.get(&key.to_string()).unwrap().is_some()).count()
}

#[test]
fn default_policy_keeps_recent_results_however_popular_older_ones_are() {
    let table = builder(CAPACITY).build();
    for start in (100..5 * CAPACITY).step_by(100) {
        request(&table, 0..10);
        request(&table, start..start + 100);
        let retried = start.saturating_sub(CAPACITY / 4).max(100);
        assert_eq!(count_cached(&table, retried..retried + 100), 100);
    }
    let stats = table.stats();
    assert_eq!((stats.completed, stats.evictions), (CAPACITY, stats.leads - CAPACITY));
    let distinct_keys = 10 + (5 * CAPACITY - 100);
    assert!(stats.leads > distinct_keys, "the popular keys were evicted and computed again");
}

#[test]
fn default_policy_evicts_short_ttls_first() {
    let table = builder(CAPACITY).build();
    for key in 0..CAPACITY / 4 {
        table.request(&key.to_string()).ttl(2 * LONG).run(|| key).unwrap();
    }
    request(&table, CAPACITY..4 * CAPACITY);
    assert_eq!(count_cached(&table, 0..CAPACITY / 4), 500);
}

/// The shards are large enough that a search may see only long TTLs. Victims are sampled, so a few
/// long TTLs may be lost.
#[test]
fn default_policy_keeps_long_ttls_that_fill_most_of_the_table() {
    const LONG_LIVED: u64 = 7_000;
    let table = builder(10_000).build();
    for key in 0..LONG_LIVED {
        table.request(&key.to_string()).ttl(24 * LONG).run(|| key).unwrap();
    }
    request(&table, LONG_LIVED..30_000);
    let kept = count_cached(&table, 0..LONG_LIVED);
    assert!(kept > 6_600, "only {kept} are left");
}

#[test]
fn popular_keys_survive_a_scan() {
    for capacity in [10, 100, CAPACITY] {
        let table = builder(capacity).evict_by_popularity().build();
        let popular = 0..capacity / 10;
        // The hits precede the first eviction.
        request(&table, 0..capacity);
        request(&table, popular.clone());
        request(&table, capacity..3 * capacity);
        assert_eq!(count_cached(&table, popular.clone()), popular.count(), "of {capacity}");
        assert_eq!(table.stats().completed, capacity);
    }
}

/// Each order's page is new, and is looked up again a little later. Three of four requests are for
/// products, whose popularity follows Zipf's law.
#[test]
fn small_cache_keeps_recent_results_beside_popular_ones() {
    const PRODUCTS: u32 = 1_000;
    const WARM_UP: u64 = 3_000;
    const REVISITS: u64 = 1_000;
    const ORDERS_PER_REVISIT: u64 = 10;
    const DELAY: u64 = 100;

    let table = builder(PRODUCTS.into()).evict_by_popularity().build();
    let is_miss = |key: String| table.run(&key, || 0).unwrap().role == Role::Led;
    let mut random = Random(1);
    let mut misses = 0;
    for order in 0..WARM_UP + REVISITS * ORDERS_PER_REVISIT {
        assert!(is_miss(format!("order {order}")));
        for _ in 0..3 {
            let numerator = u32::try_from(random.below(u32::MAX.into())).unwrap();
            let exponent = f64::from(numerator) / f64::from(u32::MAX);
            is_miss(format!("product {:.0}", f64::from(PRODUCTS).powf(exponent)));
        }
        if order >= WARM_UP && order % ORDERS_PER_REVISIT == 0 {
            misses += u64::from(is_miss(format!("order {}", order - DELAY)));
        }
    }
    assert!(misses < REVISITS / 10, "{misses} of {REVISITS} recent results were evicted");
}

#[test]
fn popular_keys_are_evicted_once_they_are_unused() {
    let table = builder(100).evict_by_popularity().build();
    request(&table, 0..10);
    request(&table, 0..10);
    request(&table, 100..3_000);
    assert_eq!(count_cached(&table, 0..10), 0);
}

#[test]
fn refresh_and_insert_keep_popularity() {
    // Every value is stale as soon as it is cached, so each `run` refreshes.
    let table = builder(10).evict_by_popularity().renew_before(LONG).build();
    for key in ["refreshed", "inserted"] {
        table.insert(key, 1).unwrap();
        assert_eq!(table.get(key), Ok(Some(1)));
    }
    assert_eq!(table.run("refreshed", || 2).unwrap().role, Role::Led);
    table.insert("inserted", 2).unwrap();
    request(&table, 0..30);
    assert_eq!((table.get("refreshed"), table.get("inserted")), (Ok(Some(2)), Ok(Some(2))));
}

#[test]
fn refresh_in_a_full_table_evicts_nothing() {
    let table = builder(10).renew_before(LONG).build();
    request(&table, 0..10);
    assert_eq!(table.run("9", || 1).unwrap().role, Role::Led);
    assert_eq!((count_cached(&table, 0..10), table.stats().evictions), (10, 0));
}

#[test]
fn full_table_reuses_the_capacity_of_forgotten_keys() {
    let table = builder(CAPACITY).build();
    request(&table, 0..2 * CAPACITY);
    for key in 2 * CAPACITY - 100..2 * CAPACITY {
        assert_eq!(table.forget(&key.to_string()), Ok(true));
    }
    request(&table, 2 * CAPACITY..2 * CAPACITY + 100);
    assert_eq!((table.stats().completed, table.stats().evictions), (CAPACITY, CAPACITY));
}

#[test]
fn byte_limit_holds_when_victims_have_other_weights() {
    const MAX_BYTES: u64 = 10 * CAPACITY;
    let weight = |value: u64| 1 + value % 19;
    for builder in [builder(u32::MAX.into()), builder(u32::MAX.into()).evict_by_popularity()] {
        let builder = builder.weigher(move |_, value| weight(*value).try_into().unwrap());
        let table = builder.max_bytes(MAX_BYTES.try_into().unwrap()).build();
        for key in 0..3 * CAPACITY {
            request(&table, key..key + 1);
            assert!(table.stats().completed_bytes <= MAX_BYTES);
        }
        let cached = (0..3 * CAPACITY).filter_map(|key| table.get(&key.to_string()).unwrap());
        assert_eq!(table.stats().completed_bytes, cached.map(weight).sum::<u64>());
    }
}

#[test]
#[should_panic(expected = "evict_by_popularity")]
fn at_most_once_rejects_eviction_by_popularity() {
    drop(builder(10).at_most_once().evict_by_popularity().build());
}

#[test]
fn max_bytes_without_a_weigher_warns() {
    let warnings = |builder: Builder<_, _>| logs::count_during("weigher", || drop(builder.build()));
    assert_eq!(warnings(builder(10).max_bytes(1 << 20)), 1);
    assert_eq!(warnings(builder(10).max_bytes(1 << 20).weigher(|_, _| 1)), 0);
    assert_eq!(warnings(builder(10)), 0);
}
