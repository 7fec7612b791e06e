//! The disk under a server is full: an error in time, nothing lost, and it works again once
//! there is room.

use std::fs;
use std::path::Path;
use std::time::Duration;

use onceflight::{Error, ErrorKind, IdempotencyTable};

use crate::disk::{self, User};
use crate::harness::{Found, Place, on_every_store, response};
#[cfg(feature = "postgres")]
use crate::harness::{Random, seed};
use crate::servers::Servers;

on_every_store!(@postgres, "postgres": the_disk_is_full);
on_every_store!(@mysql, "mysql": a_full_disk_is_an_error);

/// MariaDB may end itself when a table finds no room, and then not start again. So nobody is promised more than an error in time.
#[cfg(feature = "mysql")]
fn a_full_disk_is_an_error(place: &Place) {
    let Some(disk) = disk::small(place, "4m", User::Nobody) else { return };
    let servers = Servers::start("mysql", &[]);
    let place = place.at(mysql_on(&disk, &servers.url));
    let table = place.table(|table| table.store_timeout(Duration::from_secs(5)));
    let mut done = Vec::new();
    assert!(fs::write(disk.join("filler"), vec![0; 8 << 20]).is_err(), "a disk of four megabytes");
    let refused = loop {
        let key = format!("{} {}", done.len(), "long ".repeat(2_000));
        if let Err(refused) = complete(&table, &key, &mut done) {
            break refused;
        }
        assert!(done.len() < 10_000, "a full disk has no end");
    };
    assert_eq!(refused.kind(), ErrorKind::Store, "{refused}");
}

/// The tables are on a small disk, and the server's log of what it writes is not: a server that has no
/// room for that stops, which is the matter of `outages`.
#[cfg(feature = "postgres")]
fn the_disk_is_full(place: &Place) {
    let Some(disk) = disk::small(place, "4m", User::Nobody) else { return };
    let servers = Servers::start("postgres", &[]);
    let place = place.at(postgres_on(&disk, &servers.url));
    let table = place.table(|table| table.store_timeout(Duration::from_secs(5)));
    let mut random = Random(seed());
    let large: Vec<u8> = (0..8 << 10).flat_map(|_| random.next().to_le_bytes()).collect();
    let mut done = Vec::new();
    complete(&table, "before", &mut done).unwrap();

    for crashes in [false, true] {
        let during = format!("during; crashes: {crashes}");
        let lead = table.begin(&during).lead();
        let filler = disk.join("filler");
        assert!(fs::write(&filler, vec![0; 8 << 20]).is_err(), "a disk of four megabytes");
        // Some room is left in the pages that the tables have.
        let refused = loop {
            let key = format!("key {}", done.len());
            if let Err(refused) = complete(&table, &key, &mut done) {
                break refused;
            }
            assert!(done.len() < 10_000, "a full disk has no end");
        };
        assert_says_so(&refused);
        assert_says_so(&table.begin(&large).expect_err("no room for so long a key"));
        let refused = lead.complete(response(&large)).unwrap_err();
        assert_says_so(&refused.error);
        let lead = refused.lead.expect("what the store doesn't take leaves the lead live");
        assert_replays(&table, &done);

        if crashes {
            servers.order("postgres", "kill");
        }
        fs::remove_file(&filler).unwrap();
        servers.order("postgres", "start"); // which wants some room, too
        lead.complete(response(&large)).expect("there is room again");
        assert_eq!(table.begin(&during).response().data(), large);
        let first = table.begin(&large).lead();
        assert_eq!(first.attempt(), 1, "nobody led it");
        first.cancel().unwrap();
        complete(&table, &format!("after; crashed: {crashes}"), &mut done).unwrap();
        assert_replays(&table, &done);
    }
}

/// Has the tables made on a disk, and answers by which URL.
#[cfg(feature = "postgres")]
fn postgres_on(disk: &Path, url: &str) -> String {
    let on_disk = format!("CREATE TABLESPACE small LOCATION '{}'", disk.display());
    let mut client = ::postgres::Client::connect(url, ::postgres::NoTls).unwrap();
    client.batch_execute(&on_disk).unwrap();
    format!("{url}?options=-cdefault_tablespace%3Dsmall")
}

/// The table of records is made anew there.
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

/// Notes what is done.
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
fn assert_says_so(refused: &Error) {
    assert_eq!(refused.kind(), ErrorKind::Store, "{refused}");
    assert!(refused.to_string().contains("free disk space"), "{refused}");
}
