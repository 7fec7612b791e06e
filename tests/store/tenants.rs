//! Listing and deleting all records of one scope.

use onceflight::idempotency::Begin;
use onceflight::{ErrorKind, IdempotencyTable, Response};

use crate::harness::*;

suite!(alone: listing_and_eviction_affect_one_scope);

#[cfg(all(feature = "mysql", feature = "postgres", feature = "redis"))]
mod round_trips {
    use onceflight::IdempotencyTable;
    use test_support::proxy::Proxy;

    use super::fill;
    use crate::harness::*;
    use crate::redis_servers::Server;

    const KEYS: usize = 1000;

    /// Returns a table whose scope has [`KEYS`] records, and whose requests the proxy counts.
    fn filled(url: &str, scope: &[u8]) -> (IdempotencyTable, Proxy) {
        let open =
            |url: &str| IdempotencyTable::builder().store_timeout(MAX_WAIT).open(url).unwrap();
        fill(&open(url), scope, KEYS);
        let (mut proxies, url) = Proxy::for_url(url);
        (open(&url), proxies.remove(0))
    }

    /// Checks that `call` handles all records without a request for each. The limit is generous,
    /// because the proxy reads a large request in several parts.
    #[track_caller]
    fn assert_few_requests(proxy: &Proxy, call: impl FnOnce() -> usize) {
        let before = proxy.messages_received();
        assert_eq!(call(), KEYS);
        let parts = proxy.messages_received() - before;
        assert!(parts < 300, "{parts}");
    }

    #[test]
    fn redis_lists_and_evicts_by_pages_after_one_scan() {
        let server = Server::start(&[]);
        let (table, proxy) = filled(&server.url(), b"ada");
        let take_scan_steps = || {
            let stats: String = server.query("INFO commandstats");
            server.query::<()>("CONFIG RESETSTAT");
            let (_, calls) = stats.split_once("cmdstat_scan:calls=").expect("a scan");
            calls.split_once(',').expect("more fields").0.parse::<u32>().expect("a number")
        };
        assert_few_requests(&proxy, || table.list_scope("ada", usize::MAX).unwrap().len());
        let one_scan = take_scan_steps();
        assert_few_requests(&proxy, || table.evict_scope("ada").unwrap());
        assert_eq!(take_scan_steps(), one_scan);
    }

    #[test]
    fn sql_servers_evict_by_pages() {
        for world in [World::new(&POSTGRES), World::new(&MYSQL)] {
            let (table, proxy) = filled(&world.url, &world.scope);
            assert_few_requests(&proxy, || table.evict_scope(&world.scope).unwrap());
        }
    }
}

#[cfg(feature = "redis")]
mod indexed {
    use super::indexed_listing_does_not_scan;
    use crate::harness::suite;

    suite!(@redis, REDIS, "redis": alone: indexed_listing_does_not_scan);
    suite!(@redis_cluster, REDIS_CLUSTER, "redis": alone: indexed_listing_does_not_scan);
}

fn fill(table: &IdempotencyTable, scope: &[u8], count: usize) {
    let keys: Vec<_> = (0..count).map(|number| number.to_string()).collect();
    let requests = keys.iter().map(|key| table.request(key).scope(scope));
    let work = |places: &[usize]| Ok::<_, ()>(vec![Response::new(201, b"paid"); places.len()]);
    assert!(table.try_run_many(requests, work).unwrap().iter().all(Result::is_ok));
}

fn listing_and_eviction_affect_one_scope(world: &World) {
    let table =
        IdempotencyTable::builder().store_timeout(MAX_WAIT / 2).over(world.another().0).unwrap();
    let (own, other) = (&world.scope, [&world.scope[..], b"2"].concat());
    if !world.backend.lists {
        assert_eq!(table.list_scope(own, 1).unwrap_err().kind(), ErrorKind::Unsupported);
        return assert_eq!(table.evict_scope(own).unwrap_err().kind(), ErrorKind::Unsupported);
    }
    // Use more than one page where commits are cheap.
    let count = if world.backend.name == "memory" { 1100 } else { 30 };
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
fn redis_index_expires_with_last_record() {
    use onceflight::store::{self, Release};

    let (world, prefix) = (World::new(&REDIS), unique());
    let store =
        Client(store::open(&format!("{}?prefix={prefix}&scopes=index", world.url)).unwrap());
    let mut server = ::redis::Client::open(&*world.url).unwrap().get_connection().unwrap();
    let set = [prefix.as_bytes(), b":scope:", &world.scope].concat();
    let mut ask = |command| ::redis::cmd(command).arg(&set).query::<i64>(&mut server).unwrap();
    let hours = |millis: i64| (millis + 1_800_000) / 3_600_000;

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
}

#[cfg(feature = "redis")]
fn indexed_listing_does_not_scan(world: &World) {
    let url = format!("{}?prefix={}", world.url, unique());
    let open = |more: &str| Client(onceflight::store::open(&format!("{url}{more}")).unwrap());
    let store = open("&scopes=index");
    let table =
        IdempotencyTable::builder().store_timeout(MAX_WAIT / 2).over(store.0.clone()).unwrap();
    // Use more than one ZSCAN step. A cluster divides the records among 256 sets.
    let count = if world.backend.name == "redis" { 1100 } else { 30 };
    fill(&table, &world.scope, count);
    fill(&table, b"", 2);
    // A scan of all keys would find this record.
    open("").lead(&world.key("without the index"), &claim());
    assert_eq!(store.0.some(&[b"none", &world.scope, b""], 2000, soon()).unwrap().len(), count + 2);
    assert_eq!(table.evict_scope(&world.scope).unwrap(), count);
    assert!(table.list_scope(&world.scope, 1).unwrap().is_empty());
}
