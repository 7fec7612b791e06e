//! All records of one scope.

use onceflight::idempotency::Begin;
use onceflight::{ErrorKind, IdempotencyTable, Response};

use crate::harness::*;

suite!(a_scope_is_listed_and_dropped_and_no_other);

fn fill(table: &IdempotencyTable, scope: &[u8], count: usize) {
    let keys: Vec<_> = (0..count).map(|number| number.to_string()).collect();
    let requests = keys.iter().map(|key| table.request(key).scope(scope));
    let work = |places: &[usize]| Ok::<_, ()>(vec![Response::new(201, b"paid"); places.len()]);
    assert!(table.try_run_many(requests, work).unwrap().iter().all(Result::is_ok));
}

fn a_scope_is_listed_and_dropped_and_no_other(world: &World) {
    let table =
        IdempotencyTable::builder().store_timeout(PATIENCE / 2).over(world.another().0).unwrap();
    let (own, other) = (&world.scope, [&world.scope[..], b"2"].concat());
    if !world.backend.lists {
        assert_eq!(table.list_scope(own, 1).unwrap_err().kind(), ErrorKind::Unsupported);
        return assert_eq!(table.evict_scope(own).unwrap_err().kind(), ErrorKind::Unsupported);
    }
    // More than a page, where a commit for each is cheap.
    let count = if matches!(world.backend.name, "memory" | "redis") { 1100 } else { 30 };
    fill(&table, own, count);
    fill(&table, &other, 3);
    let Begin::Lead(lead) = table.request("busy").scope(own).begin().unwrap() else {
        panic!("it is new")
    };
    assert_eq!(table.list_scope(own, usize::MAX).unwrap().len(), count + 1);
    assert_eq!(table.list_scope(own, 7).unwrap().len(), 7);
    assert_eq!(table.evict_scope(own).unwrap(), count + 1);
    assert_eq!(lead.complete(Response::new(201, b"")).unwrap_err().error.kind(), ErrorKind::Stale);
    assert_eq!([own, &other].map(|scope| table.list_scope(scope, 9).unwrap().len()), [0, 3]);
}

#[cfg(feature = "redis")]
#[test]
fn with_an_index_redis_lists_a_scope_by_that_alone() {
    use onceflight::store::{self, Release};

    let (world, prefix) = (World::new(&REDIS), unique());
    let open =
        |more: &str| Client(store::open(&format!("{}?prefix={prefix}{more}", world.url)).unwrap());
    let store = open("&scopes=index");
    let mut server = ::redis::Client::open(&*world.url).unwrap().get_connection().unwrap();
    let set = [prefix.as_bytes(), b":scope:", &world.scope].concat();
    let mut ask = |command| ::redis::cmd(command).arg(&set).query::<i64>(&mut server).unwrap();
    let hours = |millis: i64| (millis + 1_800_000) / 3_600_000;

    // The index lasts as long as its last record.
    let (key, endless) = (world.key("k"), world.key("endless"));
    let held = store.lead(&key, &claim()).held;
    assert_eq!(hours(ask("PTTL")), 2);
    let _ = store.renew(&key, held, Some(4 * LONG));
    assert_eq!(hours(ask("PTTL")), 5);
    let _ = store.complete(&key, held, b"paid", 9 * LONG);
    assert_eq!(hours(ask("PTTL")), 9);
    let held = store.lead(&endless, &store::Claim { keep: None, ..claim() }).held;
    assert_eq!([ask("ZCARD"), ask("PTTL")], [2, -1]);
    let _ = store.release(&endless, held, Release::Cancel { successor: false, keep: LONG });
    assert_eq!([ask("ZCARD"), hours(ask("PTTL"))], [1, 9]);
    assert!(store.forget(&key));
    assert_eq!(ask("EXISTS"), 0);

    let table =
        IdempotencyTable::builder().store_timeout(PATIENCE / 2).over(store.0.clone()).unwrap();
    fill(&table, &world.scope, 1500);
    fill(&table, b"", 2);
    // A search of all names would find this one.
    open("").lead(&world.key("without the index"), &claim());
    assert_eq!(store.0.some(&[b"none", &world.scope, b""], 2000, soon()).unwrap().len(), 1502);
    assert_eq!(table.evict_scope(&world.scope).unwrap(), 1500);
    assert_eq!(ask("EXISTS"), 0);
}
