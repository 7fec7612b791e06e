//! `at_most_once` retains a response without expiry unless a TTL is set explicitly.

use std::time::Duration;

use onceflight::IdempotencyTable;
use onceflight::store::Response;

use crate::harness::*;

suite!(alone: at_most_once_expires_only_with_explicit_ttl);

const DAY: Duration = Duration::from_hours(24);

fn at_most_once_expires_only_with_explicit_ttl(world: &World) {
    let usual = || IdempotencyTable::builder().scope(&world.scope);
    // Each case: the table, whether the request sets `at_most_once`, its TTL, and the expected
    // retention in days.
    let cases = [
        (usual(), false, None, 1),
        (usual().at_most_once(), false, None, 500 * 365),
        (usual(), true, None, 500 * 365),
        (usual().ttl(DAY).at_most_once(), false, None, 1),
        (usual().ttl(3 * DAY), true, None, 3),
        (usual().at_most_once(), false, Some(2 * DAY), 2),
    ];
    for (number, (table, at_most_once, ttl, days)) in cases.into_iter().enumerate() {
        let (table, key) = (table.over(world.another().0).expect("a table"), number.to_string());
        let request = table.request(&key);
        let request = if at_most_once { request.at_most_once() } else { request };
        let request = if let Some(ttl) = ttl { request.ttl(ttl) } else { request };
        request.run(|| Response::new(201, b"paid")).expect("a payment");
        let left = world.store().record(&world.key(&key)).expires_in.expect("a ttl");
        assert!(left.abs_diff(days * DAY) < LONG, "case {number}: {left:?}");
    }
}
