//! Many records are listed and purged in pages while other callers claim keys.
//!
//! `ONCEFLIGHT_RECORDS` sets the number of records.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{mem, thread};

use onceflight::IdempotencyTable;
use test_support::grace;

use crate::harness::{
    BeginExt, Fixture, MAX_WAIT, SetOnDrop, env_number, on_every_store, response,
};

on_every_store!(many_records_are_listed_and_purged);
on_every_store!(memory: many_records_are_listed_and_purged);

const PAGE: usize = 500;
const LED: usize = 100;
const LONG: Duration = Duration::from_hours(24);
const SHORT_TTL: Duration = Duration::from_millis(1);
/// If purges find nothing for longer than the grace period, all expired records are gone.
const IDLE: Duration = grace::TIME.saturating_add(Duration::from_secs(2));

fn many_records_are_listed_and_purged(fixture: &Fixture) {
    grace::with_short_period(fixture.test, || match fixture.store {
        #[cfg(feature = "postgres")]
        "postgres" => list_and_purge(&in_own_schema(fixture)),
        #[cfg(feature = "mysql")]
        "mysql" => list_and_purge(&in_own_database(fixture)),
        _ => list_and_purge(fixture),
    });
}

#[cfg(feature = "mysql")]
fn in_own_database(fixture: &Fixture) -> Fixture {
    use ::mysql::prelude::Queryable;
    let mut client = ::mysql::Conn::new(::mysql::Opts::from_url(&fixture.url).expect("a URL"))
        .expect("a server");
    let database = fixture.scope.replace('-', "_");
    client.query_drop(format!("CREATE DATABASE {database}")).expect("a database");
    fixture.at(format!("{}/{database}", fixture.url.rsplit_once('/').expect("a database").0))
}

/// A purge covers all scopes, so a separate schema protects the records of other tests.
#[cfg(feature = "postgres")]
fn in_own_schema(fixture: &Fixture) -> Fixture {
    let mut client =
        ::postgres::Client::connect(&fixture.url, ::postgres::NoTls).expect("a server");
    let schema = fixture.scope.replace('-', "_");
    client.batch_execute(&format!("CREATE SCHEMA {schema}")).expect("a schema");
    fixture.at(format!("{}?options=-csearch_path%3D{schema}", fixture.url))
}

fn list_and_purge(fixture: &Fixture) {
    let count = env_number("ONCEFLIGHT_RECORDS", 1_000);
    let table = fixture.table(|table| table.ttl(LONG).max_lead(LONG).store_timeout(MAX_WAIT));
    // In-progress records must survive a purge, however short their TTL.
    let mut leads: Vec<_> =
        (0..LED).map(|key| table.request(&led(key)).ttl(SHORT_TTL).begin().lead()).collect();
    let mut since = Instant::now();
    let mut lap = || mem::replace(&mut since, Instant::now()).elapsed();
    let add = |key: &str, ttl| {
        table.request(key).ttl(ttl).begin().lead().complete(response(key)).expect("the store");
    };
    // Every second record expires immediately.
    for_each(count, |number| match number % 2 {
        0 => add(&kept(number), LONG),
        _ => add(&format!("gone {number}"), SHORT_TTL),
    });
    let filled = lap();
    // Redis has no index, so a listing scans all of its keys. Use few pages.
    let page = if fixture.store.starts_with("redis") { count.div_ceil(4) } else { PAGE };
    let mut expected: BTreeSet<String> = (0..LED).map(led).collect();
    expected.extend((0..count).step_by(2).map(kept));
    assert_listed(&table, fixture, page, &expected);
    let listed = lap();

    // Add more expired records, because the table may already have purged the others.
    for_each(PAGE, |number| add(&format!("gone late {number}"), SHORT_TTL));
    let is_done = AtomicBool::new(false);
    let (purged, new) = thread::scope(|scope| {
        let end = SetOnDrop(&is_done);
        let claims = scope.spawn(|| {
            let new = (0..count).map(|number| format!("new {number}"));
            let new = new.take_while(|_| !is_done.load(Ordering::Relaxed));
            new.inspect(|key| add(key, LONG)).collect::<Vec<_>>()
        });
        let purged = purge(&table, fixture, count / 2 + PAGE);
        drop(end);
        (purged, claims.join().expect("leads"))
    });
    let (purging, claimed) = (lap(), new.len());
    expected.extend(new);
    assert_listed(&table, fixture, page, &expected);
    if fixture.store == "sqlite" {
        assert_eq!(rows(fixture), expected.len(), "the file has unlisted records");
    }
    for_each(count.div_ceil(2), |half| {
        let key = kept(2 * half);
        assert_eq!(table.begin(&key).response().data(), key.as_bytes());
    });
    leads.drain(..).for_each(|lead| lead.complete(response("led")).expect("it was spared"));
    println!(
        "{}: {count} records in {filled:.1?}, listed in {listed:.1?}; {purged} purged and {claimed} \
         claimed in {purging:.1?}; all replayed in {:.1?}",
        fixture.store,
        lap()
    );
}

fn led(number: usize) -> String {
    format!("led {number}")
}

fn kept(number: usize) -> String {
    format!("kept {number}")
}

/// Calls `act` for each number on several threads, since the calls mostly wait for the store.
fn for_each(count: usize, act: impl Fn(usize) + Sync) {
    let next = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..16 {
            scope.spawn(|| {
                let numbers = || Some(next.fetch_add(1, Ordering::Relaxed));
                std::iter::from_fn(numbers).take_while(|number| *number < count).for_each(&act);
            });
        }
    });
}

/// Asserts that listing the scope page by page yields exactly the `expected` keys.
fn assert_listed(
    table: &IdempotencyTable,
    fixture: &Fixture,
    page: usize,
    expected: &BTreeSet<String>,
) {
    if fixture.store == "memcached" {
        return; // Memcached cannot list records.
    }
    let (mut after, mut listed) = (None, BTreeSet::new());
    loop {
        let page = table.list(after, page).expect("a page");
        assert!(page.is_sorted_by_key(|record| record.key.id()));
        let Some(last) = page.last() else { break };
        assert!(after < Some(last.key.id()));
        after = Some(last.key.id());
        for record in page {
            let key = String::from_utf8(record.key.key().to_vec()).expect("a key of ours");
            // The newest short-lived records may not have expired yet.
            if !key.starts_with("gone") {
                assert!(listed.insert(key), "listed twice");
            }
        }
    }
    assert_eq!(listed.len(), expected.len());
    assert!(listed == *expected, "the wrong keys are listed");
}

/// Purges until all expired records are gone, and returns the number that these calls deleted. The
/// table, another test or the server may delete the rest.
fn purge(table: &IdempotencyTable, fixture: &Fixture, expired: usize) -> usize {
    if fixture.store.starts_with("redis") || fixture.store == "memcached" {
        assert_eq!(table.purge(PAGE).expect("a purge"), 0, "the server expires records");
        return 0;
    }
    let (mut purged, mut last) = (0, Instant::now());
    while purged < expired && last.elapsed() < IDLE {
        let batch = table.purge(PAGE).expect("a purge");
        assert!(batch <= PAGE);
        purged += batch;
        if batch > 0 {
            last = Instant::now();
        } else {
            thread::sleep(Duration::from_millis(5)); // Wait for more grace periods to end.
        }
    }
    assert!(purged > 0, "nothing was purged");
    purged
}

/// Counts the records in the SQLite file, including expired ones.
fn rows(fixture: &Fixture) -> usize {
    let file = rusqlite::Connection::open(fixture.file()).expect("a file");
    let count = "SELECT count(*) FROM onceflight_records";
    file.query_row(count, [], |row| row.get::<_, u32>(0)).expect("a number") as usize
}
