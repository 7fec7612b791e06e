//! Faults of a SQLite file. Each causes an error and loses nothing, and the store recovers if the
//! fault is repaired.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use onceflight::idempotency::{Begin, Builder};
use onceflight::{ErrorKind, IdempotencyTable};
use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use crate::disk::{self, User};
use crate::harness::{BeginExt, Fixture, MAX_WAIT, Random, eventually, on_sqlite, response, seed};
use crate::worker::{self, Worker};

on_sqlite!(
    foreign_write_lock_blocks_only_writes,
    full_disk_loses_nothing,
    read_only_file_system_fails_to_open,
    moved_file_fails_until_restored,
    replaced_file_grants_no_lead,
    corrupt_page_never_causes_second_lead,
);

/// How long a call that times out may take on a busy machine.
const MAX_CALL_TIME: Duration = Duration::from_secs(5);

fn long_timeout(table: Builder) -> Builder {
    table.store_timeout(MAX_WAIT)
}

fn short_timeout(table: Builder) -> Builder {
    table.store_timeout(Duration::from_secs(2)) // This suffices on a busy machine.
}

fn complete(table: &IdempotencyTable, key: &str) {
    table.begin(key).lead().complete(response(key)).unwrap();
}

fn assert_replays(table: &IdempotencyTable, key: &str) {
    assert_eq!(table.begin(key).response().data(), key.as_bytes());
}

/// Asserts that beginning a new key fails in time with a store error.
#[track_caller]
fn assert_fails(table: &IdempotencyTable, key: &str) {
    let began = Instant::now();
    let error = table.begin(key).expect_err("the store fails");
    assert_eq!(error.kind(), ErrorKind::Store, "{error}");
    assert!(began.elapsed() < MAX_CALL_TIME, "{:?}", began.elapsed());
}

fn foreign_write_lock_blocks_only_writes(fixture: &Fixture) {
    if worker::task::<()>().is_some() {
        let connection = Connection::open(fixture.file()).unwrap();
        connection.execute_batch("BEGIN IMMEDIATE").unwrap();
        worker::send_report(());
        worker::wait_for_message();
        return connection.execute_batch("ROLLBACK").unwrap();
    }
    let (table, short_table) = (fixture.table(long_timeout), fixture.table(short_timeout));
    complete(&table, "before");
    let lead = table.begin("during").lead();
    let mut worker = Worker::start(fixture, ());
    worker.receive::<()>();
    assert_fails(&short_table, "new");
    assert_replays(&short_table, "before"); // Readers never wait for a writer.
    thread::scope(|scope| {
        let completion = scope.spawn(|| lead.complete(response("during")));
        let follower = scope.spawn(|| table.begin("during").response());
        worker.send("unlock");
        completion.join().unwrap().expect("the lock was released in time");
        assert_eq!(follower.join().unwrap().data(), b"during");
    });
    worker.expect_success();
    complete(&short_table, "new");
}

fn full_disk_loses_nothing(fixture: &Fixture) {
    let Some(disk) = disk::small(fixture, "1m", User::Root) else { return };
    let url = format!("sqlite:{}", disk.join("records.db").display());
    let table = short_timeout(IdempotencyTable::builder()).open(&url).unwrap();
    complete(&table, "before");
    let (lead, dropped) = (table.begin("during").lead(), table.begin("dropped").lead());
    let filler = disk.join("filler");
    assert!(fs::write(&filler, vec![0; 2 << 20]).is_err(), "a disk of a megabyte");
    // The pages that SQLite has already allocated have some free space.
    let mut done = vec!["before".to_string()];
    loop {
        let key = format!("key {}", done.len());
        let begun = table.begin(&key);
        if begun.is_err() || begun.lead().complete(response(&key)).is_err() {
            break;
        }
        done.push(key);
        assert!(done.len() < 10_000, "the disk never filled up");
    }
    assert_fails(&table, "new");
    let refused = lead.complete(response(vec![0; 64 << 10])).unwrap_err();
    assert_eq!(refused.error.kind(), ErrorKind::Store, "{}", refused.error);
    assert!(refused.error.to_string().contains("free some disk space"), "{}", refused.error);
    let lead = refused.lead.expect("a failed completion leaves the lead live");
    for key in &done {
        assert_replays(&table, key);
    }
    // This leader ignores the error and drops its lead, so the table must save the response later.
    let large = vec![1; 64 << 10];
    drop(dropped.complete(response(&large)).unwrap_err());
    assert_eq!(table.begin("dropped").response().data(), large, "a retry executes it again");

    fs::remove_file(&filler).unwrap();
    lead.complete(response("during")).expect("space was freed");
    let another = short_timeout(IdempotencyTable::builder()).open(&url).unwrap();
    assert_eq!(another.begin("dropped").response().data(), large, "it was never stored");
    complete(&table, "after");
    done.iter().map(String::as_str).chain(["during", "after"]).for_each(|key| {
        assert_replays(&table, key);
    });
}

fn read_only_file_system_fails_to_open(fixture: &Fixture) {
    let Some(disk) = disk::small(fixture, "1m", User::Root) else { return };
    let url = format!("sqlite:{}", disk.join("records.db").display());
    complete(&IdempotencyTable::open(&url).unwrap(), "before");
    let remount = |options: &str| {
        // The file is closed shortly after its table is dropped, and the mount is busy until then.
        eventually("the disk is remounted", || {
            // Given no source, `mount` would repeat the old options, whose user ID is valid only
            // outside the namespace.
            let mount = Command::new("mount").args(["-o", options, "none"]).arg(&disk).status();
            mount.unwrap().success().then_some(())
        });
    };
    remount("remount,ro");
    let error = IdempotencyTable::open(&url).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Store, "{error}");
    remount("remount,rw");
    let table = IdempotencyTable::open(&url).unwrap();
    assert_replays(&table, "before");
    complete(&table, "after");
}

fn moved_file_fails_until_restored(fixture: &Fixture) {
    let table = fixture.table(short_timeout);
    complete(&table, "before");
    let lead = table.begin("during").lead();
    let moved = fixture.file().with_extension("moved");
    fs::rename(fixture.file(), &moved).unwrap();
    assert_fails(&table, "new");
    let refused = lead.complete(response("during")).unwrap_err();
    assert_eq!(refused.error.kind(), ErrorKind::Store);
    fs::rename(&moved, fixture.file()).unwrap();
    refused.lead.expect("a live lead").complete(response("during")).expect("it is there again");
    complete(&table, "new");
    for key in ["before", "during", "new"] {
        assert_replays(&table, key);
    }
}

/// The file is replaced by an older copy that lacks recent completions. Neither file may grant a
/// lead.
fn replaced_file_grants_no_lead(fixture: &Fixture) {
    let copy = fixture.file().with_extension("copy");
    drop(fixture.table(short_timeout));
    fs::copy(fixture.file(), &copy).unwrap();
    let table = fixture.table(short_timeout);
    complete(&table, "before");
    let lead = table.begin("during").lead();
    fs::rename(&copy, fixture.file()).unwrap();
    assert_fails(&table, "new");
    let refused = lead.complete(response("during")).unwrap_err();
    assert_eq!(refused.error.kind(), ErrorKind::Store, "no other process would see the response");
}

/// Whichever page is corrupt, a completed key is replayed unchanged or fails. It is never led
/// again.
fn corrupt_page_never_causes_second_lead(fixture: &Fixture) {
    const KEYS: usize = 60;
    const PAGE: usize = 4096;
    let keys: Vec<String> = (0..KEYS).map(|key| format!("{key:->100}")).collect();
    if let Some(task) = worker::task() {
        let table = IdempotencyTable::builder().scope(&fixture.scope).open(&fixture.url);
        return match task {
            Task::Fill => keys.iter().for_each(|key| complete(table.as_ref().unwrap(), key)),
            Task::Read => {
                worker::send_report(table.map_or(KEYS, |table| count_failures(&table, &keys)));
            }
        };
    }
    // Each step runs in its own process, so that the file is closed while it is modified.
    Worker::start(fixture, Task::Fill).expect_success();
    let log = Connection::open(fixture.file()).unwrap();
    log.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |_| Ok(())).unwrap();
    drop(log);
    let intact = fs::read(fixture.file()).unwrap();
    let mut random = Random(seed());
    let mut failures = 0;
    // Skip the first page, which holds the schema and is needed to open the file.
    for page in 1..intact.len() / PAGE {
        let mut garbled = intact.clone();
        garbled[page * PAGE..][..PAGE].fill_with(|| random.next().to_le_bytes()[0]);
        restore(fixture.file(), &garbled);
        let mut worker = Worker::start(fixture, Task::Read);
        failures += worker.receive::<usize>();
        worker.expect_success();
    }
    assert!(failures >= KEYS, "every record was on a page: {failures}");
    restore(fixture.file(), &intact);
    let table = fixture.table(long_timeout);
    assert_eq!(count_failures(&table, &keys), 0);
    complete(&table, "new");
}

#[derive(Serialize, Deserialize)]
enum Task {
    Fill,
    Read,
}

/// Returns the number of keys that fail, and asserts that the others are replayed.
fn count_failures(table: &IdempotencyTable, keys: &[String]) -> usize {
    let fails = |key: &&String| match table.begin_timeout(key, Duration::ZERO) {
        Ok(Begin::Replayed(response)) => {
            assert_eq!(response.data(), key.as_bytes());
            false
        }
        Ok(other) => panic!("a completed key: {other:?}"),
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::Store, "{error}");
            true
        }
    };
    keys.iter().filter(fails).count()
}

fn restore(file: &Path, bytes: &[u8]) {
    for suffix in ["-wal", "-shm"] {
        let mut path = file.as_os_str().to_owned();
        path.push(suffix);
        let _ = fs::remove_file(PathBuf::from(path));
    }
    fs::write(file, bytes).unwrap();
}
