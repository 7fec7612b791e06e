//! The size of a SQLite file: `max_bytes`, and the reuse of expired responses' space.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use onceflight::idempotency::{Begin, Builder};
use onceflight::store::{Claim, SqliteStore};
use onceflight::{ErrorKind, IdempotencyTable, Response, Role};

use crate::harness::*;
use crate::sqlite_file::{connect, path};

const LIMIT: usize = 1 << 20;
const TILE_LEN: usize = 100_000;
/// The number of tiles that would fill the file three times.
const MANY: usize = 3 * LIMIT / TILE_LEN;

fn tile() -> Response {
    Response::new(200, &vec![7; TILE_LEN])
}

fn open(world: &World, builder: Builder) -> IdempotencyTable {
    builder.scope(&world.scope).open(&world.url).unwrap()
}

fn bounded() -> Builder {
    IdempotencyTable::builder().ttl(24 * LONG).max_bytes(LIMIT)
}

fn tile_key(number: usize) -> String {
    format!("tile {number}")
}

fn fill(cache: &IdempotencyTable) {
    for number in 0..MANY {
        cache.run(tile_key(number), tile).unwrap();
    }
}

fn has(table: &IdempotencyTable, key: &str) -> bool {
    table.look_up(key).unwrap().is_some()
}

fn count_tiles(table: &IdempotencyTable) -> usize {
    (0..MANY).filter(|number| has(table, &tile_key(*number))).count()
}

/// Returns the size that the main file has after a checkpoint.
fn file_len(world: &World) -> usize {
    let query = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size";
    let len: u32 = connect(world).query_row(query, [], |row| row.get(0)).unwrap();
    len as usize
}

fn wal_len(world: &World) -> u64 {
    fs::metadata(format!("{}-wal", path(world))).unwrap().len()
}

fn assert_within_limit(world: &World) {
    let len = file_len(world);
    assert!(len <= LIMIT + TILE_LEN / 4, "the file has {len} bytes");
}

fn expire_all(world: &World) {
    let expire = "UPDATE onceflight_records SET boot = zeroblob(16), expires = 1";
    connect(world).execute(expire, []).unwrap();
}

#[test]
fn cache_evicts_the_soonest_expiry_and_counts_it() {
    let world = World::new(&SQLITE);
    let cache = open(&world, bounded());
    cache.request("endless").ttl(Duration::MAX).run(tile).unwrap();
    cache.request("late").ttl(48 * LONG).run(tile).unwrap();
    fill(&cache);

    assert_within_limit(&world);
    assert!(has(&cache, "endless") && has(&cache, "late"));
    let kept = count_tiles(&cache);
    assert!(kept >= LIMIT / TILE_LEN - 4, "only {kept} tiles are cached");
    assert!((MANY - kept..MANY).all(|number| has(&cache, &tile_key(number))));
    assert_eq!(cache.stats().evictions, (MANY - kept) as u64);
}

#[test]
fn batch_stays_within_the_limit() {
    let world = World::new(&SQLITE);
    let cache = open(&world, bounded());
    let keys: Vec<_> = (0..MANY).map(tile_key).collect();
    let outcomes = cache.run_many(&keys, |missing| vec![tile(); missing.len()]);
    assert!(outcomes.iter().all(Result::is_ok));
    assert_within_limit(&world);
    assert_eq!(cache.stats().evictions, (MANY - count_tiles(&cache)) as u64);
}

#[test]
fn cache_evicts_only_cached_responses() {
    let world = World::new(&SQLITE);
    let small = || Response::new(200, b"first");
    // All of these records expire before the tiles, and one is older than the limit.
    let unbounded = open(&world, IdempotencyTable::builder().ttl(LONG));
    unbounded.run("older", small).unwrap();
    let cache = open(&world, bounded());
    let derived = IdempotencyTable::builder().scope(&world.scope).ttl(LONG);
    derived.over(Arc::clone(cache.store())).unwrap().run("derived", small).unwrap();
    unbounded.run("unbounded", small).unwrap();
    cache.request("paid").ttl(LONG).at_most_once().run(small).unwrap();
    let Ok(Begin::Lead(blocked)) = cache.request("blocked").at_most_once().begin() else {
        panic!("the key is new")
    };
    blocked.abandon().unwrap();
    let Ok(Begin::Lead(running)) = cache.request("running").ttl(LONG).begin() else {
        panic!("the key is new")
    };
    let mut connection = connect(&world);
    let transaction = connection.transaction().unwrap();
    let store: &dyn std::any::Any = &**cache.store();
    let store: &SqliteStore = store.downcast_ref().unwrap();
    let key = world.key("committed");
    let claim = claim();
    let held = led(&claim, store.claim_in(&transaction, &key, &claim).unwrap()).held;
    let _ = store.complete_in(&transaction, &key, held, &small(), LONG).unwrap();
    transaction.commit().unwrap();

    fill(&cache);
    assert!(!has(&cache, &tile_key(0)));
    for key in ["older", "derived", "unbounded", "paid", "blocked", "running", "committed"] {
        assert!(has(&cache, key), "{key} was evicted");
    }
    running.complete(small()).unwrap();
}

#[test]
fn recovery_of_a_blocked_key_is_never_evicted() {
    let world = World::new(&SQLITE);
    let cache = open(&world, bounded());
    let fail = || Err::<Response, _>("timed out");
    let paid = || Response::new(200, b"paid");
    for key in ["payment", "second recovery"] {
        cache.request(key).at_most_once().try_run(fail).unwrap_err();
    }
    cache.request("second recovery").recover().try_run(fail).unwrap_err();
    cache.try_run("cached", fail).unwrap_err();
    for key in ["payment", "second recovery", "cached"] {
        assert_eq!(cache.request(key).ttl(LONG).recover().run(paid).unwrap().role, Role::Led);
    }

    fill(&cache);
    assert!(!has(&cache, "cached"), "this key was never blocked");
    for key in ["payment", "second recovery"] {
        let retry = cache.request(key).at_most_once().run(paid).unwrap();
        assert_eq!(retry.role, Role::Replayed, "{key}");
    }
}

#[cfg(feature = "http")]
#[test]
fn http_responses_are_never_evicted() {
    use onceflight::http::Idempotency;

    for builder in [Idempotency::builder(), Idempotency::builder().at_most_once(false)] {
        let world = World::new(&SQLITE);
        let server = builder.over(open(&world, bounded()));
        let post = |number: usize| {
            let request = http::Request::post("/exports").header("idempotency-key", number);
            let request = request.header("authorization", "Bearer ada").body("").unwrap();
            server.handle(request, |_| http::Response::new(vec![7; TILE_LEN]))
        };
        let statuses: Vec<_> = (0..MANY).map(|number| post(number).status().as_u16()).collect();
        assert_eq!((statuses[0], statuses[MANY - 1]), (200, 503));
        assert!(post(0).headers().contains_key("idempotent-replayed"));
    }
}

#[test]
fn at_most_once_rejects_new_keys_until_responses_expire() {
    let world = World::new(&SQLITE);
    let payments = open(&world, bounded().at_most_once());
    let Ok(Begin::Lead(running)) = payments.begin("running") else { panic!("the key is new") };
    let Ok(Begin::Lead(failing)) = payments.begin("failing") else { panic!("the key is new") };
    let accepted = (0..MANY).take_while(|number| payments.run(tile_key(*number), tile).is_ok());
    let accepted = accepted.count();
    assert!(accepted.abs_diff(LIMIT / TILE_LEN) <= 1, "{accepted} keys were accepted");

    let error = payments.run("new", || panic!("the work has started")).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Overloaded);
    let outcomes = payments.run_many(["new", "tile 0"], |_| panic!("the work has started"));
    assert_eq!(outcomes[0].as_ref().unwrap_err().kind(), ErrorKind::Overloaded);
    assert_eq!(outcomes[1].as_ref().unwrap().role, Role::Replayed);
    assert_eq!(count_tiles(&payments), accepted);

    // Keys that were admitted can still be settled and recovered.
    running.complete(tile()).unwrap();
    failing.set_failure("the bank is down").unwrap();
    failing.abandon().unwrap();
    assert_eq!(payments.last_failure("failing").unwrap().as_deref(), Some("the bank is down"));
    payments.request("failing").recover().run(tile).unwrap();

    expire_all(&world);
    assert_eq!(payments.run("new", tile).unwrap().role, Role::Led);
    assert_eq!(payments.stats().evictions, 0);
}

#[test]
fn payments_displace_a_cache_in_their_file() {
    let world = World::new(&SQLITE);
    fill(&open(&world, bounded()));
    let payments = open(&world, bounded().at_most_once());
    for order in ["first", "second", "third"] {
        payments.run(order, tile).unwrap();
    }
    assert!(payments.stats().evictions > 0);
}

#[test]
fn response_that_another_process_awaits_is_not_evicted_at_once() {
    let world = World::new(&SQLITE);
    let cache = open(&world, bounded());
    fill(&cache);
    let Ok(Begin::Lead(lead)) = cache.request("awaited").ttl(LONG).begin() else {
        panic!("the key is new")
    };
    let follower = Claim { fingerprint: None, watch: true, ..claim() };
    in_progress(world.store().claim(&world.key("awaited"), &follower));
    let completed_at = Instant::now();
    lead.complete(tile()).unwrap();
    let mut number = 0;
    eventually_slow("the response is evicted", || {
        number += 1;
        cache.run(tile_key(MANY + number), tile).unwrap();
        (!has(&cache, "awaited")).then_some(())
    });
    assert!(completed_at.elapsed() > Duration::from_millis(1900));
}

/// In the order of expiry, the copies would displace every fresh response.
#[test]
fn stale_copies_are_evicted_first() {
    let world = World::new(&SQLITE);
    let cache = open(&world, bounded().stale_for(LONG * 48));
    fill(&cache);
    assert_within_limit(&world);
    let kept = count_tiles(&cache);
    assert!(kept >= LIMIT / TILE_LEN - 3, "only {kept} tiles are cached");
    assert_eq!(cache.stats().evictions, (MANY - kept) as u64);
}

#[test]
fn response_above_the_limit_evicts_nothing() {
    let world = World::new(&SQLITE);
    let cache = open(&world, bounded());
    cache.run("small", tile).unwrap();
    cache.run("huge", || Response::new(200, &vec![7; 2 * LIMIT])).unwrap();
    cache.run("later", tile).unwrap();
    assert_eq!(["small", "huge", "later"].map(|key| has(&cache, key)), [true, false, true]);
}

#[test]
fn limit_is_rejected_where_it_cannot_work() {
    let error = bounded().open("memory:").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");

    let world = World::new(&SQLITE);
    connect(&world).execute_batch("CREATE TABLE photos (data)").unwrap();
    let error = bounded().open(&world.url).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    assert!(error.to_string().contains("a file of its own"), "{error}");
    open(&world, bounded().at_most_once()).run("paid", tile).unwrap();
}

#[test]
fn emptied_file_of_a_cache_opens() {
    let world = World::new(&SQLITE);
    drop(open(&world, bounded()));
    let copy = format!("{}.copy", path(&world));
    let original = connect(&world);
    original.execute_batch("DELETE FROM onceflight_meta").unwrap();
    original.execute("VACUUM INTO ?1", [&copy]).unwrap();
    bounded().open(&format!("sqlite:{copy}")).unwrap().run("tile", tile).unwrap();
}

#[test]
fn long_wal_is_truncated_unless_a_reader_needs_it() {
    const WAL_LEN: usize = 4 << 20;
    const WRITES: u32 = 100;
    let world = World::new(&SQLITE);
    let cache = open(&world, bounded().max_bytes(2 * WAL_LEN));
    let small = || Response::new(200, b"small");
    let backup = connect(&world);
    backup.execute_batch("BEGIN; SELECT count(*) FROM onceflight_records").unwrap();
    cache.run("large", || Response::new(200, &vec![7; WAL_LEN])).unwrap();

    // If each write waited for the reader, it would take a quarter of a second.
    let started = Instant::now();
    for number in 0..WRITES {
        cache.run(number.to_string(), small).unwrap();
    }
    assert!(started.elapsed() < Duration::from_millis(200) * WRITES);
    assert!(wal_len(&world) > WAL_LEN as u64);

    drop(backup);
    let mut number = WRITES;
    eventually("the WAL is truncated", || {
        number += 1;
        cache.run(number.to_string(), small).unwrap();
        (wal_len(&world) < WAL_LEN as u64).then_some(())
    });
}

fn store_tiles(world: &World, name: &str) {
    for number in 0..5 {
        let key = world.key(&format!("{name} {number}"));
        let held = world.store().lead(&key, &claim()).held;
        let _ = world.store().respond(&key, held, &tile(), LONG);
    }
}

#[test]
fn large_responses_reuse_the_space_of_expired_ones() {
    let world = World::new(&SQLITE);
    store_tiles(&world, "first");
    expire_all(&world);
    let len = file_len(&world);
    store_tiles(&world, "second");
    assert!(file_len(&world) < len + TILE_LEN);
}

#[test]
fn expired_record_that_the_application_references_fails_no_write() {
    let world = World::new(&SQLITE);
    store_tiles(&world, "first");
    expire_all(&world);
    let reference = "CREATE TABLE orders (epoch REFERENCES onceflight_records);
        INSERT INTO orders SELECT epoch FROM onceflight_records";
    connect(&world).execute_batch(reference).unwrap();
    store_tiles(&world, "second");
}
