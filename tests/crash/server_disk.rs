//! A server's disk is full. Calls fail in time, nothing is lost, and the store recovers once space
//! is freed.

use std::fs;
use std::path::Path;
use std::time::Duration;

use onceflight::{Error, ErrorKind, IdempotencyTable};

use crate::disk::{self, User};
use crate::harness::{BeginExt, Fixture, on_every_store, response};
#[cfg(feature = "postgres")]
use crate::harness::{Random, seed};
use test_support::servers::Servers;

on_every_store!(@postgres, "postgres": full_disk_loses_nothing);
on_every_store!(@mysql, "mysql": full_disk_is_an_error);

/// MariaDB may exit when a table cannot grow, and then fail to restart. Only a timely error is
/// therefore guaranteed.
#[cfg(feature = "mysql")]
fn full_disk_is_an_error(fixture: &Fixture) {
    let Some(disk) = disk::small(fixture, "4m", User::Nobody) else { return };
    let servers = Servers::start("mysql", &[]);
    let fixture = fixture.at(mysql_on(&disk, &servers.url));
    let table = fixture.table(|table| table.store_timeout(Duration::from_secs(5)));
    let mut done = Vec::new();
    assert!(fs::write(disk.join("filler"), vec![0; 8 << 20]).is_err(), "a disk of four megabytes");
    let refused = loop {
        let key = format!("{} {}", done.len(), "long ".repeat(2_000));
        if let Err(refused) = complete(&table, &key, &mut done) {
            break refused;
        }
        assert!(done.len() < 10_000, "the disk never filled up");
    };
    assert_eq!(refused.kind(), ErrorKind::Store, "{refused}");
}

/// Only the tables are on the small disk. A server that cannot write its WAL stops, which `outages`
/// covers.
#[cfg(feature = "postgres")]
fn full_disk_loses_nothing(fixture: &Fixture) {
    let Some(disk) = disk::small(fixture, "4m", User::Nobody) else { return };
    let servers = Servers::start("postgres", &[]);
    let fixture = fixture.at(postgres_on(&disk, &servers.url));
    let table = fixture.table(|table| table.store_timeout(Duration::from_secs(5)));
    let mut random = Random(seed());
    let large: Vec<u8> = (0..8 << 10).flat_map(|_| random.next().to_le_bytes()).collect();
    let mut done = Vec::new();
    complete(&table, "before", &mut done).unwrap();

    for crashes in [false, true] {
        let during = format!("during; crashes: {crashes}");
        let lead = table.begin(&during).lead();
        let filler = disk.join("filler");
        assert!(fs::write(&filler, vec![0; 8 << 20]).is_err(), "a disk of four megabytes");
        // The pages that the tables already have contain some free space.
        let refused = loop {
            let key = format!("key {}", done.len());
            if let Err(refused) = complete(&table, &key, &mut done) {
                break refused;
            }
            assert!(done.len() < 10_000, "the disk never filled up");
        };
        assert_disk_full(&refused);
        assert_disk_full(&table.begin(&large).expect_err("no space for a long key"));
        let refused = lead.complete(response(&large)).unwrap_err();
        assert_disk_full(&refused.error);
        let lead = refused.lead.expect("a failed completion leaves the lead live");
        assert_replays(&table, &done);

        if crashes {
            servers.control("postgres", "kill");
        }
        fs::remove_file(&filler).unwrap();
        servers.control("postgres", "start"); // Recovery needs free space too.
        lead.complete(response(&large)).expect("space was freed");
        assert_eq!(table.begin(&during).response().data(), large);
        let first = table.begin(&large).lead();
        assert_eq!(first.attempt(), 1, "nobody led it");
        first.cancel().unwrap();
        complete(&table, &format!("after; crashed: {crashes}"), &mut done).unwrap();
        assert_replays(&table, &done);
    }
}

/// Creates a tablespace on `disk`, and returns a URL that puts the tables there.
#[cfg(feature = "postgres")]
fn postgres_on(disk: &Path, url: &str) -> String {
    let on_disk = format!("CREATE TABLESPACE small LOCATION '{}'", disk.display());
    let mut client = ::postgres::Client::connect(url, ::postgres::NoTls).unwrap();
    client.batch_execute(&on_disk).unwrap();
    format!("{url}?options=-cdefault_tablespace%3Dsmall")
}

/// Recreates the records table on `disk`, and returns the URL.
#[cfg(feature = "mysql")]
fn mysql_on(disk: &Path, url: &str) -> String {
    use ::mysql::prelude::Queryable;
    drop(onceflight::store::open(url).unwrap());
    let mut client = ::mysql::Conn::new(::mysql::Opts::from_url(url).unwrap()).unwrap();
    let made = client.query_first("SHOW CREATE TABLE onceflight_records").unwrap();
    let (_, table): (String, String) = made.expect("a table");
    client.query_drop("DROP TABLE onceflight_records").unwrap();
    client.query_drop(format!("{table} DATA DIRECTORY = '{}'", disk.display())).unwrap();
    url.into()
}

/// Leads and completes a key, and adds it to `done`.
fn complete(table: &IdempotencyTable, key: &str, done: &mut Vec<String>) -> Result<(), Error> {
    Ok(table.begin(key)?).lead().complete(response(key))?;
    done.push(key.into());
    Ok(())
}

fn assert_replays(table: &IdempotencyTable, keys: &[String]) {
    for key in keys {
        assert_eq!(table.begin(key).response().data(), key.as_bytes());
    }
}

#[cfg(feature = "postgres")]
#[track_caller]
fn assert_disk_full(refused: &Error) {
    assert_eq!(refused.kind(), ErrorKind::Store, "{refused}");
    assert!(refused.to_string().contains("free disk space"), "{refused}");
}
