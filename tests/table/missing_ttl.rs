//! The warning of a table that has a cache's options but no TTL.

use std::time::Duration;

use onceflight::Builder;

use crate::logs::count_during;
use crate::support::*;

const WARNING: &str = "no TTL";

fn caches() -> [Builder<String, u64>; 3] {
    let builder = Table::builder;
    [builder().evict_by_popularity(), builder().stale_for(LONG), builder().renew_before(LONG)]
}

fn warnings_of_runs(table: &Table) -> usize {
    count_during(WARNING, || {
        (0..3).for_each(|_| assert_eq!(table.run("k", || 1).unwrap().value, 1));
    })
}

#[test]
fn first_dropped_result_is_logged() {
    for builder in caches() {
        assert_eq!(warnings_of_runs(&builder.build()), 1);
    }
    for builder in caches() {
        let table = builder.build();
        let lead = table.begin("k").lead();
        let _follower = follower(table.try_begin("k"));
        assert_eq!(count_during(WARNING, || lead.complete(1).unwrap()), 1);
    }
}

#[test]
fn table_with_an_explicit_ttl_of_zero_or_without_cache_options_is_silent() {
    let zero = caches().map(|builder| builder.completed_ttl(Duration::ZERO));
    let derived = caches().map(|builder| builder.ttl_from(|_, _| Duration::ZERO));
    let rejecting = caches().map(|builder| builder.retain(|_| false));
    let plain = [Table::builder().max_completed(10)];
    for builder in zero.into_iter().chain(derived).chain(rejecting).chain(plain) {
        assert_eq!(warnings_of_runs(&builder.build()), 0);
    }
}

#[test]
fn requests_and_results_with_their_own_ttl_are_silent() {
    for builder in caches() {
        let warnings = count_during(WARNING, || {
            let table = builder.build();
            for ttl in [Duration::ZERO, LONG] {
                table.request("request").ttl(ttl).run(|| 1).unwrap();
                table.begin("result").lead().complete_for(1, ttl).unwrap();
            }
            table.begin("cancelled").lead().cancel().unwrap();
        });
        assert_eq!(warnings, 0);
    }
}
