//! Plans that Postgres has made for an empty table stay fast while the table grows.

use std::sync::Arc;
use std::time::Duration;

use onceflight::Response;
use onceflight::store::{Claim, Completion, RecordKey, Release, Settled};
use postgres::Client as Sql;

use crate::harness::*;
use crate::postgres_server::Schema;

const PAGES_READ: &str = "SELECT heap_blks_read + heap_blks_hit + idx_blks_read + idx_blks_hit
    FROM pg_statio_user_tables WHERE relid = 'onceflight_records'::regclass";

const TABLE_PAGES: &str = "SELECT pg_relation_size('onceflight_records') / 8192";

#[test]
fn plans_for_an_empty_table_read_few_pages_of_a_large_one() {
    let schema = Schema::new();
    drop(schema.open());
    schema.run("ALTER TABLE onceflight_records SET (autovacuum_enabled = off)");
    // The statistics describe a page without rows, so the first records don't change the estimates.
    schema.run(&format!("{}; DELETE FROM onceflight_records", insert_expired(1)));
    schema.run("ANALYZE onceflight_records");
    let store = Client(Arc::new(schema.open().with_max_connections(1)));
    make_every_call(&store, "quiet");

    let mut observer = schema.connect();
    schema.run(&insert_expired(30_000));
    let before = pages_read(&mut observer, &schema, 1);
    make_every_call(&store, "burst");
    assert_eq!(store.purge(2), 2);
    drop(store);
    let read = pages_read(&mut observer, &schema, 0) - before;
    let table_pages: i64 = observer.query_one(TABLE_PAGES, &[]).unwrap().get(0);
    // One scan of the scope index would exceed this bound.
    assert!(read < table_pages * 3 / 4, "{read} pages were read, and the table has {table_pages}");
}

/// Returns SQL that inserts expired records. Their long scope gives the table and its scope index
/// many pages.
fn insert_expired(count: usize) -> String {
    format!("INSERT INTO onceflight_records
        (id, scope, key, state, token, epoch, attempt, taken_over, lease_until, expires_at, watched, created_at)
    SELECT id, repeat('s', 450)::bytea, id, 3, id, 1, 1, false, now(), now() - interval '1 hour', false, now()
    FROM (SELECT decode(md5(n::text), 'hex') AS id FROM generate_series(1, {count}) AS n ORDER BY id) AS ids")
}

/// Returns the number of pages read so far, once only `sessions` other sessions remain. A session
/// reports its counts at the latest when it ends.
fn pages_read(observer: &mut Sql, schema: &Schema, sessions: i64) -> i64 {
    let count = "SELECT count(*) - 1 FROM pg_stat_activity WHERE application_name = $1";
    eventually_slow("the end of the other sessions", || {
        let others: i64 = observer.query_one(count, &[&schema.name]).unwrap().get(0);
        (others == sessions).then_some(())
    });
    observer.query_one(PAGES_READ, &[]).unwrap().get(0)
}

pub fn make_every_call(store: &Client, scope: &str) {
    let keys = ["one", "other"].map(|name| RecordKey::new(scope, name).unwrap());
    store.purge(1);
    make_single_calls(store, &keys[0]);
    make_batch_calls(store, &keys);
}

fn make_single_calls(store: &Client, key: &RecordKey) {
    let held = store.lead(key, &claim()).held;
    in_progress(store.claim(key, &Claim { watch: true, following: Some(held.epoch), ..claim() }));
    assert_eq!(store.renew(key, held, Some(LONG)), Settled::Done);
    assert_eq!(store.checkpoint(key, held, b"half"), Settled::Done);
    assert_eq!(store.release(key, held, Release::Abandon), Settled::Done);
    let held = store.lead(key, &claim()).held;
    store.withdraw(key, held.token);
    let held = store.lead(key, &claim()).held;
    assert_eq!(store.complete(key, held, b"done", LONG), Settled::Done);
    store.record(key);
    assert!(store.forget(key));
    let held = store.lead(key, &claim()).held;
    assert_eq!(store.release(key, held, CANCEL_FOR_SUCCESSOR), Settled::Done);
    assert!(store.evict(key));
}

fn make_batch_calls(store: &Client, keys: &[RecordKey; 2]) {
    let response = &Response::new(200, b"done");
    let lead_all = || -> Vec<_> {
        let claims = keys.each_ref().map(|key| (key, claim()));
        let results = store.0.claim_many(&claims, soon()).unwrap();
        let leads = claims.iter().zip(results);
        leads.map(|((key, claim), result)| (*key, led(claim, result.unwrap()).held)).collect()
    };
    // Each later round claims the records that the previous one has left.
    for how in [CANCEL, Release::Abandon] {
        let releases: Vec<_> = lead_all().into_iter().map(|(key, held)| (key, held, how)).collect();
        assert_eq!(store.0.release_many(&releases, soon()).unwrap(), [true; 2]);
    }
    for ttl in [Duration::ZERO, LONG] {
        let leads = lead_all();
        assert_eq!(store.0.renew_many(&leads, Some(LONG), soon()).unwrap(), [true; 2]);
        let completions = leads.iter().map(|&(key, held)| Completion { key, held, response, ttl });
        let completions: Vec<_> = completions.collect();
        assert_eq!(store.0.complete_many(&completions, soon()).unwrap(), [true; 2]);
    }
    assert!(store.0.read_many(&keys.each_ref(), soon()).unwrap().iter().all(Option::is_some));
    assert_eq!(store.0.evict_many(&keys.each_ref(), soon()).unwrap(), [true; 2]);
}
