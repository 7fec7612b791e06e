//! Redis specifics: stored records, corrupt records and unsuitable servers.

use std::time::{Duration, Instant};

use onceflight::idempotency::Begin;
use onceflight::store::{self, Claim, Claimed, RecordKey, Release, Response, Settled};
use onceflight::{ErrorKind, IdempotencyTable};
use redis::{Commands, Connection};

use crate::harness::*;
use crate::redis_servers::Server;

pub fn operator(world: &World) -> Connection {
    redis::Client::open(&*world.url).expect("a URL").get_connection().expect("a connection")
}

pub fn name(key: &RecordKey) -> String {
    let id = key.id().to_string();
    format!("onceflight:{{{}}}:{id}", &id[..2])
}

/// Returns the key of the epoch counter. Records share it, so a test that changes it needs a
/// dedicated server.
pub fn counter(key: &RecordKey) -> String {
    format!("onceflight:{{{}}}:epoch", &key.id().to_string()[..2])
}

/// Asserts that every call except `evict` reports the record as unreadable and leaves it unchanged.
fn assert_unreadable(world: &World, key: &RecordKey, held: store::Held, why: &str) {
    let store = &world.store().0;
    let check = |what: &str, error: Option<onceflight::Error>| {
        let error = error.unwrap_or_else(|| panic!("{what} of a record with {why}"));
        assert_eq!(error.kind(), onceflight::ErrorKind::Store, "{what}, {why}: {error}");
        assert!(error.to_string().contains(&key.id().to_string()), "{what}, {why}: {error}");
    };
    let response = Response::new(200, b"done");
    check("claim", store.claim(key, &claim(), soon()).err());
    check("renew", store.renew(key, held, None, soon()).err());
    check("checkpoint", store.checkpoint(key, held, b"half", soon()).err());
    check("complete", store.complete(key, held, &response, LONG, soon()).err());
    check("release", store.release(key, held, Release::Abandon, soon()).err());
    check("withdraw", store.withdraw(key, held.token, soon()).err());
    check("forget", store.forget(key, soon()).err());
    check("read", store.read(key, soon()).err());
}

#[test]
fn corrupt_record_is_an_error_and_can_be_evicted() {
    let world = World::new(&REDIS);
    let mut redis = operator(&world);
    let corruptions: [(&str, isize, &[u8]); 9] = [
        ("another program's format", 0, b"x"),
        ("no state", 1, b"X"),
        ("completed without a response", 1, b"C"),
        ("neither watched nor not", 2, b"7"),
        ("a name that is too short", 7, &[0; 4]),
        ("a name that is too long", 7, &[0xff; 4]),
        ("a fingerprint that is too long", 11, &[0xff; 4]),
        ("a rest that isn't there", 15, &[1, 0, 0, 0]),
        ("an epoch that can't be", 19, &[0xff; 8]),
    ];
    for (why, offset, bytes) in corruptions {
        let key = world.key("k");
        let held = world.store().lead(&key, &claim()).held;
        let _: usize = redis.setrange(name(&key), offset, bytes).expect("a change");
        assert_unreadable(&world, &key, held, why);
        failed(world.store().0.list(&world.scope, None, 10, soon()));
        assert!(world.store().evict(&key));
        assert!(world.store().read(&key).is_none());
    }
}

#[test]
fn truncated_or_extended_record_is_rejected() {
    let world = World::new(&REDIS);
    let mut redis = operator(&world);
    let key = world.key("k");
    let held = world.store().lead(&key, &claim()).held;
    assert_eq!(world.store().complete(&key, held, b"done", LONG), Settled::Done);
    let whole: Vec<u8> = redis.get(name(&key)).expect("a string");
    let parts = (1..whole.len()).map(|len| whole[..len].to_vec());
    for other in parts.chain([[&whole[..], b"!"].concat()]) {
        let len = other.len();
        let () = redis.set(name(&key), other).expect("a change");
        assert_unreadable(&world, &key, held, &format!("{len} of {} bytes", whole.len()));
    }
    assert!(world.store().evict(&key));
}

#[test]
fn foreign_value_is_an_error_and_can_be_evicted() {
    let world = World::new(&REDIS);
    let mut redis = operator(&world);
    let key = world.key("k");
    let held = world.store().lead(&key, &claim()).held;
    let () = redis.set(name(&key), "a string").expect("a change");
    assert_unreadable(&world, &key, held, "a foreign string");
    let () = redis.del(name(&key)).expect("a change");
    let () = redis.hset(name(&key), "v", 1).expect("a change");
    assert_unreadable(&world, &key, held, "the type of a hash");
    // The key belongs to no scope, so it does not break listings.
    assert!(world.store().0.list(&world.scope, None, 10, soon()).expect("a list").is_empty());
    assert!(world.store().evict(&key));
}

#[test]
fn unknown_format_is_left_unchanged() {
    let world = World::new(&REDIS);
    for format in ["1", "3"] {
        let key = world.key("k");
        let held = world.store().lead(&key, &claim()).held;
        let _: usize = operator(&world).setrange(name(&key), 0, format).expect("a change");
        assert_unreadable(&world, &key, held, &format!("format {format}"));
        let error = world.store().0.read(&key, soon()).expect_err("an error");
        assert!(error.to_string().contains(&format!("format {format}")), "{error}");
        assert!(world.store().evict(&key));
    }
}

/// Keys are compared in full, not only by their hash.
#[test]
fn record_of_another_key_with_the_same_hash_is_an_error() {
    let world = World::new(&REDIS);
    let scope = isize::try_from(world.scope.len()).expect("short");
    // These are the offsets of the scope length, the scope and the key.
    for offset in [63, 67, 67 + scope] {
        let key = world.key("k");
        world.store().lead(&key, &claim());
        let _: usize = operator(&world).setrange(name(&key), offset, "o").expect("a change");
        failed(world.store().0.claim(&key, &claim(), soon()));
        failed(world.store().0.read(&key, soon()));
        assert!(world.store().evict(&key));
    }
}

#[test]
fn server_drops_only_expired_records_after_grace() {
    let world = World::new(&REDIS);
    let mut redis = operator(&world);
    let never = -1;
    let mut lives = |key: &RecordKey| -> i64 { redis.pttl(name(key)).expect("a reply") };
    let millis = |time: Duration| i64::try_from(time.as_millis()).expect("short");
    let key = world.key("k");
    let endless = Claim { lease: None, ..claim() };
    let led = world.store().lead(&key, &endless);
    assert_eq!(lives(&key), never);
    assert_eq!(world.store().renew(&key, led.held, Some(LONG)), Settled::Done);
    assert!(lives(&key) > millis(2 * LONG), "lease and keep, and then some");
    assert_eq!(world.store().renew(&key, led.held, None), Settled::Done);
    assert_eq!(lives(&key), never);
    assert_eq!(world.store().complete(&key, led.held, b"", Duration::ZERO), Settled::Done);
    let left = lives(&key);
    assert!((1..=millis(GRACE)).contains(&left), "{left}");
    // The next lead does not inherit the expiry.
    world.store().lead(&key, &endless);
    assert_eq!(lives(&key), never);
    assert!(world.store().evict(&key));
}

#[test]
fn epochs_increase_if_counter_is_lost() {
    let server = Server::start(&[]);
    let (store, key) = (server.store(), RecordKey::new("s", "k").expect("short"));
    let first = store.lead(&key, &claim());
    let () = server.operator().del(counter(&key)).expect("a change");
    assert_eq!(store.release(&key, first.held, Release::Abandon), Settled::Done);
    let second = store.lead(&key, &claim());
    assert!(second.held.epoch > first.held.epoch);
    // Simulate a clock that was set back.
    let ahead = second.held.epoch + 1_000_000_000;
    let () = server.operator().set(counter(&key), ahead).expect("a change");
    assert_eq!(store.release(&key, second.held, Release::Abandon), Settled::Done);
    let third = store.lead(&key, &claim());
    assert_eq!(third.held.epoch, ahead + 1);
    // If the counter is lost too, the record still has the epoch.
    let () = server.operator().del(counter(&key)).expect("a change");
    assert_eq!(store.release(&key, third.held, Release::Abandon), Settled::Done);
    assert_eq!(store.lead(&key, &claim()).held.epoch, ahead + 2);
    assert!(store.evict(&key));
}

/// Without the counter and the record, the clock keeps epochs increasing.
#[test]
fn epochs_grow_without_counter_or_record() {
    let server = Server::start(&[]);
    let (store, key) = (server.store(), RecordKey::new("s", "k").expect("short"));
    let first = store.lead(&key, &claim());
    assert!(store.evict(&key));
    let () = server.operator().del(counter(&key)).expect("a change");
    assert!(store.lead(&key, &claim()).held.epoch > first.held.epoch);
    assert!(store.evict(&key));
}

/// The record is gone, and the clock was set back after it was led.
#[test]
fn new_record_epoch_exceeds_counter() {
    let server = Server::start(&[]);
    let (store, key) = (server.store(), RecordKey::new("s", "k").expect("short"));
    let ahead = store.lead(&key, &claim()).held.epoch + 1_000_000_000;
    assert!(store.evict(&key));
    let () = server.operator().set(counter(&key), ahead).expect("a change");
    let led = store.lead(&key, &claim());
    assert!(led.held.epoch > ahead);
    assert_eq!(store.read(&key).expect("a record").epoch, led.held.epoch);
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
    assert!(store.evict(&key));
    assert!(store.lead(&key, &claim()).held.epoch > led.held.epoch);
    assert!(store.evict(&key));
}

#[test]
fn failed_epoch_generation_leaves_no_record() {
    let server = Server::start(&[]);
    let (store, key) = (server.store(), RecordKey::new("s", "k").expect("short"));
    let () = server.operator().lpush(counter(&key), "no number").expect("a change");
    failed(store.0.claim(&key, &claim(), soon()));
    assert!(store.read(&key).is_none());
    let () = server.operator().del(counter(&key)).expect("a change");
    store.lead(&key, &claim());
}

#[test]
fn scripts_are_resent_after_flush() {
    let server = Server::start(&[]);
    let (store, key) = (server.store(), RecordKey::new("s", "k").expect("short"));
    let led = store.lead(&key, &claim());
    let () = server.query("SCRIPT FLUSH");
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
    assert_eq!(completed(store.claim(&key, &claim())).data(), b"done");
}

/// Each operation takes one round trip, and publishes nothing unless a caller waits.
#[test]
fn every_operation_is_one_command() {
    let server = Server::start(&[]);
    let store = server.store();
    let round = |key: &RecordKey| {
        let led = store.lead(key, &claim());
        assert_eq!(store.renew(key, led.held, Some(LONG)), Settled::Done);
        assert_eq!(store.complete(key, led.held, b"done", LONG), Settled::Done);
        completed(store.claim(key, &claim()));
    };
    round(&RecordKey::new("s", "known from now on").expect("short"));
    let () = server.query("CONFIG RESETSTAT");
    round(&RecordKey::new("s", "k").expect("short"));
    let stats: String = server.query("INFO commandstats");
    assert!(stats.contains("cmdstat_evalsha:calls=4,"), "{stats}");
    assert!(!stats.contains("cmdstat_eval:"), "{stats}");
    assert!(!stats.contains("cmdstat_publish:"), "{stats}");
}

#[test]
fn two_prefixes_and_two_databases_do_not_mix() {
    let server = Server::start(&[]);
    let key = RecordKey::new("s", "k").expect("short");
    for place in ["", "/1", "/?prefix=shop", "/1?prefix=shop"] {
        let store = Client(store::open(&(server.url() + place)).expect("a store"));
        store.lead(&key, &claim());
        assert_eq!(store.0.list(b"s", None, 10, soon()).expect("a list").len(), 1, "{place}");
    }
}

#[test]
fn evicting_server_is_rejected_unless_allowed() {
    let server = Server::start(&["--maxmemory", "100mb", "--maxmemory-policy", "volatile-lru"]);
    let error = store::open(&server.url()).expect_err("a refusal");
    assert!(error.to_string().contains("noeviction"), "{error}");
    store::open(&(server.url() + "?eviction=allow")).expect("a store");
    let () = server.query("CONFIG SET maxmemory-policy noeviction");
    store::open(&server.url()).expect("a store");
}

#[test]
fn full_server_rejects_response_and_keeps_lead() {
    let server = Server::start(&["--maxmemory-policy", "noeviction"]);
    let (store, key) = (server.store(), RecordKey::new("s", "k").expect("short"));
    let led = store.lead(&key, &claim());
    let known = RecordKey::new("s", "known").expect("short");
    let held = store.lead(&known, &claim()).held;
    assert_eq!(store.complete(&known, held, b"known", LONG), Settled::Done);
    let () = server.query("CONFIG SET maxmemory 1");
    let response = Response::new(200, &[b'x'; 5000]);
    let error = store.0.complete(&key, led.held, &response, LONG, soon()).expect_err("no memory");
    assert!(error.to_string().contains("maxmemory"), "{error}");
    failed(store.0.claim(&RecordKey::new("s", "other").expect("short"), &claim(), soon()));
    let replayed = store.0.claim(&known, &claim(), soon());
    assert!(
        matches!(replayed, Ok(Claimed::Completed(_))),
        "a full server still replays: {replayed:?}"
    );
    let () = server.query("CONFIG SET maxmemory 0");
    assert_eq!(store.respond(&key, led.held, &response, LONG), Settled::Done);
}

/// A rejected response would let finished work run again if its process exited while the server was
/// full.
#[test]
fn full_server_accepts_short_responses() {
    let server = Server::start(&["--maxmemory-policy", "noeviction"]);
    let (store, key) = (server.store(), RecordKey::new("s", "k").expect("short"));
    let led = store.lead(&key, &claim());
    let () = server.query("CONFIG SET maxmemory 1");
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
    assert_eq!(completed(server.store().claim(&key, &claim())).data(), b"done");
    let expires = store.record(&key).expires_in.expect("a time");
    assert!(expires <= LONG && expires > LONG / 2, "{expires:?}");
}

/// Each call resumes the previous scan, however many keys exist. Two interleaved listings must not
/// restart each other.
#[test]
fn long_listings_resume_and_finish() {
    let server = Server::start(&["--enable-debug-command", "yes"]);
    let (store, scopes) = (server.store(), ["one", "two"]);
    let keys = scopes.map(|scope| {
        let mut keys = [0, 1, 2, 3, 4].map(|key| RecordKey::new(scope, [key]).expect("short"));
        keys.sort_by_key(RecordKey::id);
        for key in &keys {
            store.lead(key, &claim());
        }
        keys
    });
    let () = server.query("DEBUG POPULATE 100000 onceflight:{ab}");
    let (mut stopped, mut listed, mut time) = ([false; 2], [None, None], SHORT);
    eventually("the end of two lists that were stopped", || {
        for (number, scope) in scopes.iter().enumerate() {
            if listed[number].is_none() {
                match store.0.list(scope.as_bytes(), None, 3, Instant::now() + time) {
                    Ok(records) if stopped[number] => listed[number] = Some(records),
                    Ok(_) => time /= 4, // A fast machine may finish the whole scan.
                    Err(error) if error.kind() == ErrorKind::Timeout => stopped[number] = true,
                    Err(error) => {
                        failed(Err::<(), _>(error));
                        time += time / 2; // A slow machine may finish no step.
                    }
                }
            }
        }
        listed.iter().all(Option::is_some).then_some(())
    });
    for (first, keys) in listed.into_iter().flatten().zip(&keys) {
        let rest = store.0.list(keys[0].scope(), Some(keys[2].id()), 3, soon()).expect("a page");
        assert!(first.iter().chain(&rest).map(|record| &record.key).eq(keys));
    }
    store.lead(&RecordKey::new("one", "new").expect("short"), &claim());
    assert_eq!(
        store.0.list(b"one", None, 9, soon()).expect("a list").len(),
        6,
        "a new list is a new walk"
    );
}

/// Returns the documented ACL rules, without the commands that Redis 6.2 and 7.0 categorize
/// differently.
fn documented_acl() -> String {
    let text = include_str!("../../docs/stores/setup.md");
    let documented_acl =
        text.split('`').find(|code| code.starts_with("~onceflight:*")).expect("the rights");
    documented_acl
        .replace("+@connection", "+@connection -select -asking -readonly -readwrite -wait")
}

/// By default, a new user in Redis 7 may not use any channel.
#[test]
fn completes_without_publish_permission() {
    let server = Server::start(&[]);
    let () = server.query("ACL SETUSER new on >s3cret ~onceflight:* +@all");
    let url = format!("redis://new:s3cret@127.0.0.1:{}", server.port);
    let open = || IdempotencyTable::open(&url).expect("a table");
    let (here, elsewhere) = (open(), open());
    let Ok(Begin::Lead(lead)) = here.request("k").begin() else { panic!("a lead was due") };
    std::thread::scope(|scope| {
        let follower = scope.spawn(|| elsewhere.request("k").timeout(MAX_WAIT / 4).begin());
        eventually("a follower", || {
            // The waiting caller flags the record.
            let names: Vec<String> = server.query("KEYS onceflight:*");
            let name = names.iter().find(|name| !name.ends_with(":epoch"))?;
            let mark: String = server.query(&format!("GETRANGE {name} 2 2"));
            (mark == "1").then_some(())
        });
        assert!(lead.complete(Response::new(200, b"done")).is_ok(), "a completion was due");
        match follower.join().expect("no panic") {
            Ok(Begin::Shared(response) | Begin::Replayed(response)) => {
                assert_eq!(response.data(), b"done");
            }
            other => panic!("a response was expected: {other:?}"),
        }
    });
}

#[test]
fn full_server_accepts_heartbeats() {
    let server = Server::start(&["--maxmemory-policy", "noeviction"]);
    let (store, key) = (server.store(), RecordKey::new("s", "k").expect("short"));
    let led = store.lead(&key, &short_claim());
    let () = server.query("CONFIG SET maxmemory 1");
    let renewed = store.0.renew(&key, led.held, Some(LONG), soon());
    assert!(matches!(renewed, Ok(Settled::Done)), "{renewed:?}");
    // Followers are not rejected either.
    let (_, left) = in_progress(store.claim(&key, &Claim { watch: true, ..claim() }));
    assert!(left > Some(LONG / 2), "{left:?}");
}

#[test]
fn required_replicas_must_acknowledge() {
    let server = Server::start(&["--repl-diskless-sync-delay", "0"]);
    let store = Client(store::open(&(server.url() + "?replicas=1")).expect("a store"));
    let key = RecordKey::new("s", "k").expect("short");
    let mut time = 10 * SHORT;
    eventually("the name of what is missing", || {
        let error = store.0.claim(&key, &claim(), Instant::now() + time).expect_err("no replica");
        time *= 2; // A slow machine may time out earlier.
        error.to_string().contains("replicas=1").then_some(())
    });
    let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", server.port)]);
    let key = RecordKey::new("s", "l").expect("short");
    let led = store.lead(&key, &claim());
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
    let names: Vec<String> = replica.query("KEYS *");
    assert!(names.iter().any(|name| name.ends_with(&key.id().to_string())), "{names:?}");
}

/// A server that waits for its replica must not be considered dead, which would resend the write.
#[test]
fn slow_replica_is_waited_for() {
    let server = Server::start(&["--repl-diskless-sync-delay", "0"]);
    let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", server.port)]);
    let store = Client(store::open(&(server.url() + "?replicas=1")).expect("a store"));
    let (first, key) = ["j", "k"].map(|key| RecordKey::new("s", key).expect("short")).into();
    eventually_slow("the replica", || store.0.claim(&first, &claim(), soon()).ok());
    let held = store.lead(&key, &claim()).held;
    let calls = || -> u32 {
        let stats: String = server.query("INFO commandstats");
        let scripts = stats.lines().filter_map(|line| line.strip_prefix("cmdstat_evalsha:calls="));
        scripts.filter_map(|rest| rest.split(',').next()?.parse::<u32>().ok()).sum()
    };
    let before = calls();
    replica.freeze();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // A reused connection normally times out after one second without data.
            std::thread::sleep(Duration::from_millis(1300));
            replica.thaw();
        });
        let deadline = Instant::now() + Duration::from_secs(30);
        let response = Response::new(200, b"done");
        let settled = store.0.complete(&key, held, &response, LONG, deadline).expect("it has it");
        assert_eq!(settled, Settled::Done);
    });
    assert_eq!(calls(), before + 1);
}

#[test]
fn password_is_required_and_never_leaked() {
    let server = Server::start(&[]);
    let () = server.query(&format!("ACL SETUSER me on >s3cret {}", documented_acl()));
    let at = |user: &str| format!("redis://{user}@127.0.0.1:{}", server.port);
    let error = store::open(&at("me:wr0ng")).expect_err("a wrong password");
    assert!(
        error.to_string().contains("WRONGPASS") && !error.to_string().contains("wr0ng"),
        "{error}"
    );

    let key = RecordKey::new("s", "k").expect("short");
    let store = Client(store::open(&at("me:s3cret")).expect("a store"));
    assert!(!format!("{store:?}", store = store.0).contains("s3cret"));
    let mut listener = store.listen();
    let led = store.lead(&key, &claim());
    in_progress(store.claim(&key, &Claim { watch: true, ..claim() }));

    let response = Response::new(200, b"done");
    assert_eq!(store.respond(&key, led.held, &response, LONG), Settled::Done);
    let mut received = Vec::new();
    listener.wait(soon(), &mut |it| received.push(it)).expect("a notification");
    assert_eq!(received, [store::Heard::Record(key.id())]);
    assert_eq!(store.0.list(b"s", None, 10, soon()).expect("a list").len(), 1);
}

#[test]
fn replica_is_rejected() {
    let server = Server::start(&[]);
    let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", server.port)]);
    let error = store::open(&replica.url()).expect_err("a refusal");
    assert!(error.to_string().contains("primary"), "{error}");
    // A demoted primary is abandoned for the next server at its address, of which there is none
    // here.
    let (store, key) = (server.store(), RecordKey::new("s", "k").expect("short"));
    store.lead(&key, &claim());
    let () = server.query("REPLICAOF 127.0.0.1 1");
    failed(store.0.claim(&RecordKey::new("s", "l").expect("short"), &claim(), soon()));
    let () = server.query("REPLICAOF NO ONE");
    store.lead(&RecordKey::new("s", "m").expect("short"), &claim());
}

/// Calls to a frozen server fail at their deadlines, and succeed again once it is back.
#[test]
fn recovers_from_freeze_and_restart() {
    let mut server = Server::start(&["--appendonly", "yes"]);
    let (store, key) = (server.store(), RecordKey::new("s", "k").expect("short"));
    concurrently(8, |_| drop(store.read(&key)));
    let led = store.lead(&key, &claim());
    server.freeze();
    concurrently(20, |_| {
        let deadline = Instant::now() + SHORT;
        failed(store.0.read(&key, deadline));
        assert!(deadline.elapsed() < MAX_WAIT / 2, "{:?} late", deadline.elapsed());
    });
    server.thaw();
    assert!(store.read(&key).is_some());
    concurrently(8, |_| drop(store.read(&key)));
    let () = server.query("CLIENT KILL TYPE normal");
    concurrently(8, |_| drop(store.read(&key)));
    server.restart();
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
    server.kill();
    let far = Instant::now() + MAX_WAIT;
    failed(store.0.read(&key, far));
    assert!(Instant::now() + MAX_WAIT / 2 < far, "a refused connection is an error at once");
}

#[test]
fn listener_detects_unresponsive_server() {
    let server = Server::start(&[]);
    let store = server.store();
    let mut listener = store.listen();
    server.freeze();
    let far = Instant::now() + MAX_WAIT;
    failed(listener.wait(far, &mut |_| ()));
    assert!(Instant::now() < far);
    server.thaw();
    assert!(matches!(
        store.claim(&RecordKey::new("s", "k").expect("short"), &claim()),
        Claimed::Lead(_)
    ));
}

/// The listener pings an idle server instead of failing.
#[test]
fn listener_survives_idle_periods() {
    let server = Server::start(&[]);
    let (store, key) = (server.store(), RecordKey::new("s", "k").expect("short"));
    let mut listener = store.listen();
    let led = store.lead(&key, &claim());
    in_progress(store.claim(&key, &Claim { watch: true, ..claim() }));
    eventually("its request", || {
        listener.wait(Instant::now() + SHORT, &mut |it| panic!("{it:?}")).expect("no loss");
        let stats: String = server.query("INFO commandstats");
        let pings = stats.split("cmdstat_ping:calls=").nth(1)?.split(',').next()?;
        (pings.parse::<u32>().expect("a number") > 2).then_some(()) // Opening the store sent one of them.
    });
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
    let mut notification = None;
    listener.wait(soon(), &mut |it| notification = Some(it)).expect("a notification");
    assert_eq!(notification, Some(store::Heard::Record(key.id())));
}

/// Many ordinary responses with the same status must not hide the undecided ones.
#[test]
fn undecided_record_is_found_among_many_conflicts() {
    let world = World::new(&REDIS);
    let store = store::open(&format!("{}?prefix={}", world.url, unique())).expect("a store");
    let lead = |name: &str| {
        let (key, claim) = (world.key(name), Claim { keep: None, ..claim() });
        let held = led(&claim, store.claim(&key, &claim, soon()).expect("a claim")).held;
        (key, held)
    };
    for number in 0..60 {
        let (key, held) = lead(&format!("conflict {number}"));
        let settled = store.complete(&key, held, &Response::new(409, b"sold out"), LONG, soon());
        assert_eq!(settled, Ok(Settled::Done));
    }
    for number in 0..5 {
        let (key, held) = lead(&format!("lost {number}"));
        assert_eq!(store.release(&key, held, Release::Abandon, soon()), Ok(Settled::Done));
    }
    for (max, expected) in [(3, 3), (100, 5)] {
        assert_eq!(store.undecided(max, soon()).expect("a list").len(), expected);
    }
}
