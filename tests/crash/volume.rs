//! A SQLite store on a full volume recovers without an operator.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use onceflight::store::{Claim, Claimed, Held, RecordKey, SqliteStore, Store, Token};
use onceflight::{Error, Response};
use rusqlite::Connection;

use crate::disk::{self, User};
use crate::harness::{Fixture, MAX_WAIT, on_sqlite};

on_sqlite!(filled_volume_accepts_keys_after_expiry, purge_fits_a_nearly_full_volume);

const HOUR: Duration = Duration::from_hours(1);

fn deadline() -> Instant {
    Instant::now() + MAX_WAIT
}

fn open(file: &Path) -> SqliteStore {
    SqliteStore::open(&format!("sqlite:{}", file.display())).unwrap()
}

fn key(name: &str, number: usize) -> RecordKey {
    RecordKey::new(name, number.to_string()).unwrap()
}

/// Stores a response of `len` bytes, without a table's retries.
fn put(store: &SqliteStore, key: &RecordKey, len: usize) -> Result<(), Error> {
    let claim = Claim {
        token: Token::draw()?,
        fingerprint: None,
        lease: Some(HOUR),
        keep: Some(HOUR),
        take_over: true,
        watch: false,
        following: None,
    };
    let Claimed::Lead(grant) = store.claim(key, &claim, deadline())? else {
        panic!("the key is new")
    };
    let held = Held { token: claim.token, epoch: grant.epoch };
    store.complete(key, held, &Response::new(200, &vec![7; len]), HOUR, deadline()).map(drop)
}

fn filled_volume_accepts_keys_after_expiry(fixture: &Fixture) {
    const VOLUME_LEN: usize = 9 << 20;
    /// This keeps the size of each row, so that it changes few pages.
    const EXPIRE_ALL: &str = "UPDATE onceflight_records
        SET boot = zeroblob(16), expires = expires - 86400000 WHERE state = 2";
    let Some(disk) = disk::small(fixture, &VOLUME_LEN.to_string(), User::Root) else { return };
    // A response of the second size exceeds SQLite's page cache.
    for len in [100_000, 2_500_000] {
        let directory = disk.join(len.to_string());
        fs::create_dir(&directory).unwrap();
        let file = directory.join("records.db");
        let store = open(&file);
        let results = (0..=VOLUME_LEN / len).map(|number| put(&store, &key("burst", number), len));
        let (stored, error) = results
            .enumerate()
            .find_map(|(number, result)| Some((number, result.err()?)))
            .expect("the volume has filled up");
        assert!(error.to_string().contains("disk is full"), "{error}");
        assert!(stored * len > VOLUME_LEN / 2, "only {stored} responses fit");
        assert!(store.read(&key("burst", 0), deadline()).unwrap().is_some());
        drop(store);

        Connection::open(&file).unwrap().execute(EXPIRE_ALL, []).unwrap();
        let restarted = open(&file);
        for number in 0..stored - 1 {
            put(&restarted, &key("later", number), len).unwrap();
        }
        drop(restarted);
        fs::remove_dir_all(&directory).unwrap();
    }
}

/// The deletion of a whole batch would need more space in the WAL than the volume has.
fn purge_fits_a_nearly_full_volume(fixture: &Fixture) {
    const FREE_LEN: usize = 256 << 10;
    const EXPIRED_RESPONSES_AND_LEADS: &str = "
        WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 2000)
        INSERT INTO onceflight_records
            (id, scope, key, state, token, attempt, boot, lease_until, keep, expires, status, body)
        SELECT randomblob(16), x'', zeroblob(400), 1 + n % 2, zeroblob(16), 1, zeroblob(16), 0, 0, n,
            iif(n % 2, 200, NULL), iif(n % 2, x'', NULL) FROM numbers";
    let Some(disk) = disk::small(fixture, "4m", User::Root) else { return };
    let file = disk.join("records.db");
    drop(open(&file));
    Connection::open(&file).unwrap().execute(EXPIRED_RESPONSES_AND_LEADS, []).unwrap();
    fs::write(disk.join("free"), vec![0; FREE_LEN]).unwrap();
    fs::write(disk.join("filler"), vec![0; 4 << 20]).unwrap_err();
    fs::remove_file(disk.join("free")).unwrap();

    let store = open(&file);
    store.purge(4000, deadline()).unwrap();
    assert!(store.is_empty(deadline()).unwrap());
}
