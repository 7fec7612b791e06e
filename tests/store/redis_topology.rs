//! Redis Cluster: slot migration and failover.

use std::collections::HashSet;
use std::time::{Duration, Instant};
use std::{iter, thread};

use onceflight::idempotency::Begin;
use onceflight::store::{self, Claim, RecordKey, Release, Settled};
use onceflight::{ErrorKind, IdempotencyTable};
use test_support::proxy::listen;

use crate::harness::*;
use crate::orders::{Orders, options};
use crate::redis_servers::{Server, cluster, free_port};

fn open(url: &str) -> Client {
    Client(store::open(url).expect("a store"))
}

fn key(number: usize) -> RecordKey {
    RecordKey::new("scope", number.to_string()).expect("short")
}

/// Returns the keys of a record and of its epoch counter, and their slot.
fn names(members: &[Server], key: &RecordKey) -> (String, String, u16) {
    let id = key.id().to_string();
    let names = |last: &str| format!("onceflight:{{{}}}:{last}", &id[..2]);
    let slot = members[0].query(&format!("CLUSTER KEYSLOT {}", names(&id)));
    (names(&id), names("epoch"), slot)
}

/// Returns the port of a slot's primary, according to one node.
fn owner(seen_by: &Server, slot: u16) -> u16 {
    let ranges: Vec<(u16, u16, (String, u16))> = seen_by
        .query::<Vec<Vec<redis::Value>>>("CLUSTER SLOTS")
        .into_iter()
        .map(|mut range| {
            range.truncate(3);
            if let redis::Value::Array(primary) = &mut range[2] {
                primary.truncate(2);
            }
            redis::from_redis_value(redis::Value::Array(range)).expect("a range")
        })
        .collect();
    let range = ranges.iter().find(|(first, last, _)| (*first..=*last).contains(&slot));
    range.expect("all slots have an owner").2.1
}

/// The migration of a slot from one primary to another.
struct Migration<'a> {
    slot: u16,
    from: &'a Server,
    to: &'a Server,
}

impl<'a> Migration<'a> {
    fn begin(members: &'a [Server], slot: u16) -> Self {
        let port = owner(&members[0], slot);
        let from = members.iter().find(|member| member.port == port).expect("one of them");
        let to = members.iter().find(|member| member.port != port).expect("another");
        let () = to.query(&format!(
            "CLUSTER SETSLOT {slot} IMPORTING {}",
            from.query::<String>("CLUSTER MYID")
        ));
        let () = from.query(&format!(
            "CLUSTER SETSLOT {slot} MIGRATING {}",
            to.query::<String>("CLUSTER MYID")
        ));
        Self { slot, from, to }
    }

    /// Migrates one key. Fails if the target already has it.
    fn migrate_key(&self, name: &str) {
        let () = self.from.query(&format!("MIGRATE 127.0.0.1 {} {name} 0 5000", self.to.port));
    }

    fn end(&self, members: &[Server]) {
        let owner: String = self.to.query("CLUSTER MYID");
        for member in [self.to, self.from].into_iter().chain(members) {
            let () = member.query(&format!("CLUSTER SETSLOT {} NODE {owner}", self.slot));
        }
    }
}

/// No record may be missing from listings, and a set on both servers would block the migration.
#[test]
fn index_migrates_with_its_partition() {
    let (members, url) = cluster(3, 0);
    let (store, old) = (open(&format!("{url}?scopes=index")), key(0));
    store.lead(&old, &claim());
    let new = (1..100_000).map(key).find(|key| key.id().0[0] == old.id().0[0]).expect("another");

    let (record, counter, slot) = names(&members, &old);
    let migration = Migration::begin(&members, slot);
    migration.migrate_key(&record);
    migration.migrate_key(&counter);
    failed(store.0.claim(&new, &claim(), Instant::now() + Duration::from_secs(1)));
    migration.migrate_key(&format!("onceflight:scope:{{{:02x}}}:scope", old.id().0[0]));
    migration.end(&members);
    store.lead(&new, &claim());
    assert_eq!(store.0.list(b"scope", None, 10, soon()).expect("a list").len(), 2);
}

/// Heartbeats and completions must not wait for a migration that outlasts the lease.
#[test]
fn leader_does_not_wait_for_migrating_index() {
    let (members, url) = cluster(3, 0);
    let (store, key) = (open(&format!("{url}?scopes=index")), key(0));
    let held = store.lead(&key, &claim()).held;
    let (record, _, slot) = names(&members, &key);
    let migration = Migration::begin(&members, slot);
    migration.migrate_key(&record);

    let set = format!("onceflight:scope:{{{:02x}}}:scope", key.id().0[0]);
    let hours = || (migration.from.query::<i64>(&format!("PTTL {set}")) + 1_800_000) / 3_600_000;
    let renewed = store.0.renew(&key, held, Some(4 * LONG), soon()).ok();
    assert_eq!((renewed, hours()), (Some(Settled::Done), 5));
    assert_eq!((store.complete(&key, held, b"paid", 9 * LONG), hours()), (Settled::Done, 9));
    assert_eq!(store.0.list(b"scope", None, 10, soon()).expect("a list").len(), 1);
}

#[test]
fn partition_can_migrate_while_in_use() {
    let (members, url) = cluster(3, 0);
    let (store, key) = (open(&url), key(0));
    let led = store.lead(&key, &claim());

    let (record, counter, slot) = names(&members, &key);
    let migration = Migration::begin(&members, slot);
    assert_eq!(store.renew(&key, led.held, Some(LONG)), Settled::Done);

    // With only the record migrated, single-key scripts proceed and two-key scripts wait.
    migration.migrate_key(&record);
    assert_eq!(store.checkpoint(&key, led.held, b"half"), Settled::Done);
    assert_eq!(store.release(&key, led.held, Release::Abandon), Settled::Done);
    failed(store.0.claim(&key, &claim(), Instant::now() + SHORT));
    thread::scope(|scope| {
        let claims = scope.spawn(|| store.lead(&key, &claim()));
        migration.migrate_key(&counter);
        let next = claims.join().expect("a lead");
        assert_eq!((next.grant.attempt, next.grant.checkpoint.as_deref()), (2, Some(&b"half"[..])));
        assert!(next.held.epoch > led.held.epoch);

        migration.end(&members);
        assert_eq!(store.complete(&key, next.held, b"done", LONG), Settled::Done);
        assert_eq!(completed(open(&url).claim(&key, &claim())).data(), b"done");
        assert_eq!(store.0.list(b"scope", None, 10, soon()).expect("a list").len(), 1);
    });
}

/// Calls must not wait for the whole migration, which takes long with a million records.
#[test]
fn keys_of_migrating_partition_are_claimed_and_replayed() {
    let (members, url) = cluster(3, 0);
    let (store, old) = (open(&url), key(0));
    let led = store.lead(&old, &claim());
    assert_eq!(store.complete(&old, led.held, b"old", LONG), Settled::Done);

    let (record, counter, slot) = names(&members, &old);
    let migration = Migration::begin(&members, slot);
    migration.migrate_key(&record);
    assert_eq!(completed(store.claim(&old, &claim())).data(), b"old");

    let is_new = |key: &RecordKey| key.id().0[0] == old.id().0[0];
    let new = (1..100_000).map(key).find(is_new).expect("another of that partition");
    let first = store.lead(&new, &claim());
    assert!(first.held.epoch > led.held.epoch);
    assert_eq!(in_progress(store.claim(&new, &claim())).0, first.held.epoch);
    assert_eq!(store.release(&new, first.held, Release::Abandon), Settled::Done);
    let second = store.lead(&new, &claim());
    assert_eq!((second.grant.attempt, second.held.epoch > first.held.epoch), (2, true));
    migration.migrate_key(&counter);
    assert_eq!(store.complete(&new, second.held, b"new", LONG), Settled::Done);
    assert_eq!(completed(open(&url).claim(&new, &claim())).data(), b"new");
}

/// Each member of a batch follows its own redirection.
#[test]
fn batches_survive_a_migration() {
    let (members, url) = cluster(3, 0);
    let partition = key(0).id().0[0];
    let (.., slot) = names(&members, &key(0));
    let is_in_partition = |name: &String| RecordKey::new("", name).unwrap().id().0[0] == partition;
    let new_key = || iter::repeat_with(unique).find(is_in_partition).unwrap();
    let orders = Orders::new(&url, options());
    let errors = orders.assert_survive_with_keys(new_key, || {
        let migration = Migration::begin(&members, slot);
        orders.wait_for_successes();
        let remaining = format!("CLUSTER GETKEYSINSLOT {slot} 1");
        while let Some(name) = migration.from.query::<Vec<String>>(&remaining).pop() {
            migration.migrate_key(&name);
        }
        migration.end(&members);
    });
    assert_eq!(errors, []);
}

#[test]
fn frozen_server_blocks_only_its_partitions() {
    let (members, url) = cluster(3, 0);
    let store = open(&url);
    let frozen = &members[0];
    let keys: Vec<_> = (0..40).map(key).collect();
    let (its, others): (Vec<_>, Vec<_>) =
        keys.iter().partition(|key| owner(&members[1], names(&members[1..], key).2) == frozen.port);
    assert!(!its.is_empty() && !others.is_empty());
    for key in &keys {
        store.lead(key, &claim());
    }
    frozen.freeze();
    for key in &its {
        let deadline = Instant::now() + SHORT;
        failed(store.0.read(key, deadline));
        assert!(deadline.elapsed() < MAX_WAIT / 2, "{:?} late", deadline.elapsed());
    }
    // A new store gets the slot map from the other nodes. It may ask the frozen one first, for a
    // third of the call's time.
    let late = open(&url);
    for key in others {
        store.record(key);
        let record = late.0.read(key, Instant::now() + MAX_WAIT / 10).expect("a reply");
        assert!(record.is_some());
    }
    frozen.thaw();
    for key in its {
        // The cluster had marked the node as failed, and readmits it after a while.
        eventually_slow("its return", || late.0.read(key, soon()).ok().flatten());
        eventually_slow("its return", || store.0.read(key, soon()).ok().flatten());
    }
}

#[test]
fn promoted_replica_keeps_replicated_records() {
    let (mut members, url) = cluster(3, 3);
    let (store, key) = (open(&url), key(0));
    let led = store.lead(&key, &claim());
    in_progress(store.claim(&key, &Claim { watch: true, ..claim() }));
    assert_eq!(store.checkpoint(&key, led.held, b"half"), Settled::Done);

    let (.., slot) = names(&members, &key);
    let port = owner(&members[0], slot);
    let primary = members.iter().position(|member| member.port == port).expect("one of them");
    eventually_slow("its replica", || {
        let info: String = members[primary].query("INFO replication");
        let offset = info.split("master_repl_offset:").nth(1)?.split('\r').next()?.to_owned();
        info.contains(&format!("state=online,offset={offset},")).then_some(())
    });
    let mut listeners: Vec<_> = (0..8).map(|_| store.listen()).collect();
    let outdated = open(&url);
    outdated.record(&key);
    members[primary].kill();
    let next = eventually_slow("its successor", || {
        // Calls fail until the failover is complete, after which the lead is unchanged.
        let _ = store.0.release(&key, led.held, Release::Abandon, soon()).ok()?;
        Some(store.lead(&key, &claim()))
    });
    assert_eq!((next.grant.attempt, next.grant.checkpoint.as_deref()), (2, Some(&b"half"[..])));
    assert!(next.held.epoch > led.held.epoch);
    // A store with the old slot map is redirected once all nodes know of the failover.
    let record =
        eventually_slow("the redirection", || outdated.0.read(&key, soon()).ok().flatten());
    assert_eq!(record.epoch, next.held.epoch);

    // Listeners on surviving nodes get the notification, and the others get an error.
    for listener in &mut listeners {
        let mut notification = None;
        let lost = listener.wait(soon(), &mut |it| notification = Some(it)).is_err();
        assert!(lost || notification == Some(store::Heard::Record(key.id())));
    }
    in_progress(store.claim(&key, &Claim { watch: true, ..claim() }));
    let mut listener = store.listen();
    assert_eq!(store.complete(&key, next.held, b"done", LONG), Settled::Done);
    let mut notification = None;
    listener.wait(soon(), &mut |it| notification = Some(it)).expect("a notification");
    assert_eq!(notification, Some(store::Heard::Record(key.id())));
}

/// Tables group heartbeats and batches by this number, so that a frozen node delays only its keys.
#[test]
fn each_primary_has_its_own_server_number() {
    let world = World::new(&REDIS_CLUSTER);
    let store = world.store();
    store.read(&world.key("k")); // This call fetches the slot map.
    let servers: HashSet<_> = (0..100).map(|number| store.0.server_of(&key(number))).collect();
    assert_eq!(servers.len(), world.url.split(',').count());
}

#[test]
fn missing_cluster_database_is_reported() {
    let url = std::env::var("ONCEFLIGHT_TEST_REDIS_CLUSTER").expect("`scripts/servers.sh run`");
    let error = onceflight::store::open(&format!("{url}/1")).expect_err("Redis has only one there");
    assert!(error.to_string().contains("has no database 1"), "{error}");
}

/// An application's container may start before the Redis container.
#[test]
fn open_waits_for_starting_server() {
    let port = free_port();
    let url = format!("redis://127.0.0.1:{port}");
    let no_wait = || IdempotencyTable::builder().open_timeout(Duration::ZERO);
    assert_eq!(no_wait().open(&url).expect_err("nobody is there").kind(), ErrorKind::Store);
    let late = no_wait().open_late(&url).expect("a table");
    assert_eq!(late.begin("k").expect_err("nobody is there").kind(), ErrorKind::Store);

    let waiting = thread::spawn(move || {
        IdempotencyTable::builder().open_timeout(MAX_WAIT).open(&url).map(drop)
    });
    let _server = Server::start_at(port, Vec::new()).expect("the port was free");
    waiting.join().expect("no panic").expect("a table");
    assert!(matches!(late.begin("k"), Ok(Begin::Lead(_))));
}

/// A container's port may accept connections before Redis has started.
#[test]
fn open_retries_port_that_closes_connections() {
    let listener = listen();
    let port = listener.local_addr().expect("its address").port();
    let table = thread::spawn(move || {
        let builder = IdempotencyTable::builder().open_timeout(MAX_WAIT);
        builder.open(&format!("redis://127.0.0.1:{port}")).map(drop)
    });
    for _ in 0..3 {
        drop(listener.accept().expect("another try"));
    }
    drop(listener);
    let _server = Server::start_at(port, Vec::new()).expect("the port was free");
    table.join().expect("no panic").expect("a table");
}

/// The port accepts connections but never replies.
#[test]
fn unresponsive_server_is_retried() {
    let all = [
        ("redis://", ""),
        ("postgres://shop@", ""),
        ("mysql://shop@", "/shop"),
        ("memcached://", ""),
    ];
    concurrently(all.len(), |number| {
        let (scheme, database) = all[number];
        let listener = listen();
        let url = format!("{scheme}{}{database}", listener.local_addr().expect("its address"));
        let builder = IdempotencyTable::builder().store_timeout(Duration::from_millis(50));
        let table = builder.open_timeout(Duration::from_secs(3)).open(&url);
        // A Memcached store opens even if its servers are unavailable.
        assert_eq!(table.is_ok(), scheme == "memcached://", "{table:?}");
        listener.set_nonblocking(true).expect("a setting");
        let tries = listener.incoming().take_while(Result::is_ok).count();
        assert!(tries > 4, "{scheme}: {tries}");
    });
}
