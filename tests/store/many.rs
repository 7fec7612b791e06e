//! Batches: each key gets the outcome of a single call, in few store calls.

mod counted;

use std::convert::Infallible;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use onceflight::idempotency::{Begin, Builder, Lead};
use onceflight::store::{Claim, Claimed, Completion, Held, MemoryStore, Settled};
use onceflight::{Error, ErrorKind, IdempotencyTable, Outcome, Response, Role};

use self::counted::Counted;
use crate::flaky::{Fault, Flaky, Operation};
use crate::harness::*;

suite!(
    each_key_gets_the_outcome_of_run,
    batch_takes_few_store_calls,
    stale_copies_take_few_store_calls,
    claim_many_replaces_only_expired_records,
    concurrent_batches_lead_each_expired_key_once,
    read_many_and_evict_many_match_the_single_calls,
    overlapping_batches_execute_each_key_once,
    zero_ttl_response_reaches_a_busy_batch,
    failed_work_abandons_its_keys,
    lost_replies_repeat_no_work,
    superseded_lead_of_a_batch_is_not_stored,
    completion_succeeds_although_the_key_is_claimed_at_once,
    batch_completion_notifies_a_remote_watcher;
    alone:
    leases_are_renewed_together,
    batch_postpones_its_heartbeat_during_its_completion,
);

#[cfg(any(feature = "mysql", feature = "postgres", feature = "redis"))]
mod held_up {
    use super::batch_claim_past_its_deadline_is_not_granted;
    use crate::harness::suite;

    suite!(@postgres, POSTGRES, "postgres": alone: batch_claim_past_its_deadline_is_not_granted);
    suite!(@mysql, MYSQL, "mysql": alone: batch_claim_past_its_deadline_is_not_granted);
    suite!(@redis, REDIS, "redis": alone: batch_claim_past_its_deadline_is_not_granted);
}

type Outcomes = Vec<Result<Outcome<Response>, Error>>;

fn options(world: &World) -> Builder {
    IdempotencyTable::builder().scope(&world.scope).store_timeout(MAX_WAIT / 2)
}

fn table(world: &World) -> IdempotencyTable {
    options(world).over(world.another().0).unwrap()
}

fn names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("event {number}")).collect()
}

fn response(key: &str) -> Response {
    Response::new(200, format!("of {key}").as_bytes())
}

fn responses<Q: AsRef<str> + ?Sized>(keys: &[&Q]) -> Vec<Response> {
    keys.iter().map(|key| response(key.as_ref())).collect()
}

fn roles(outcomes: &Outcomes) -> Vec<Result<Role, ErrorKind>> {
    outcomes.iter().map(|it| it.as_ref().map(|it| it.role).map_err(Error::kind)).collect()
}

#[track_caller]
fn assert_roles(outcomes: &Outcomes, keys: &[String], role: Role) {
    let expected: Outcomes =
        keys.iter().map(|key| Ok(Outcome { value: response(key), role })).collect();
    assert_eq!(*outcomes, expected);
}

fn lead<'t>(table: &'t IdempotencyTable, key: &str) -> Lead<'t> {
    match table.begin(key).unwrap() {
        Begin::Lead(lead) => lead,
        other => panic!("a lead was due: {other:?}"),
    }
}

fn each_key_gets_the_outcome_of_run(world: &World) {
    let other = table(world);
    let table =
        options(world).max_key_len(20).max_response_len(30).over(world.another().0).unwrap();
    for key in ["done", "other payload", "expired"] {
        let ttl = if key == "expired" { Duration::ZERO } else { LONG };
        other.request(key).ttl(ttl).run(|| response(key)).unwrap();
    }
    drop(lead(&other, "lost"));
    drop(lead(&other, "held"));
    lead(&other, "unkept").complete_unkept(200).unwrap();
    let _busy = lead(&other, "busy");
    let scope = unique();
    let (requests, expected): (Vec<_>, Vec<_>) = [
        (table.request("new"), Ok(Role::Led)),
        (table.request("done"), Ok(Role::Replayed)),
        (table.request("new"), Ok(Role::Shared)),
        (table.request("done").scope(&scope), Ok(Role::Led)),
        (table.request("other payload").fingerprint("x"), Err(ErrorKind::Mismatch)),
        (table.request("other payload"), Ok(Role::Replayed)),
        (table.request("new").fingerprint("x"), Err(ErrorKind::Mismatch)),
        (table.request("expired"), Ok(Role::Led)),
        (table.request("lost"), Ok(Role::Led)),
        (table.request("held").at_most_once(), Err(ErrorKind::Unknown)),
        (table.request("unkept"), Err(ErrorKind::NotKept)),
        (table.request("busy").timeout(Duration::ZERO), Err(ErrorKind::Timeout)),
        (table.request("a key that is longer than it may be"), Err(ErrorKind::TooLarge)),
        (table.request("large"), Ok(Role::NotKept)),
        (other.request("new"), Err(ErrorKind::Invalid)),
    ]
    .into_iter()
    .unzip();
    let mut calls = Vec::new();
    let Ok(outcomes) = table.try_run_many(requests, |places| {
        calls.push(places.to_vec());
        Ok::<_, Infallible>(
            places.iter().map(|at| Response::new(-7, &vec![b'\''; at * 3])).collect(),
        )
    });
    assert_eq!(roles(&outcomes), expected);
    assert_eq!(calls, [[0, 3, 7, 8, 13]]);
    let value = |at: usize| outcomes[at].clone().unwrap().value;
    assert_eq!(
        [value(1), value(2), value(13)],
        [response("done"), value(0), Response::new(-7, &[b'\''; 39])]
    );
    let again = other.run_many(["lost", "new", "large"], |_| panic!("all were done"));
    assert_eq!(roles(&again), [Ok(Role::Replayed), Ok(Role::Replayed), Err(ErrorKind::NotKept)]);
    assert_eq!(again[0].clone().unwrap().value, value(8));
    assert_eq!(other.look_up("lost").unwrap().unwrap().attempt, 2);
    assert_eq!(table.stats().in_flight, 0);
    assert!(table.run_many::<str>([], |_| panic!("there are no keys")).is_empty());
}

fn batch_takes_few_store_calls(world: &World) {
    let store = Counted::wrap(world);
    let table = options(world).lease(LONG).over(store.clone()).unwrap();
    // There are more keys than fit into one batch call.
    let (some, all) = if has_batch_operations(world) { (600, 1100) } else { (6, 11) };
    let keys = names(all);
    assert_roles(&table.run_many(&keys[..some], responses), &keys[..some], Role::Led);
    let mut outcomes = table.run_many(&keys, |missing| {
        assert!(missing.iter().copied().eq(&keys[some..]));
        responses(missing)
    });
    assert_roles(&outcomes.split_off(some), &keys[some..], Role::Led);
    assert_roles(&outcomes, &keys[..some], Role::Replayed);
    if has_batch_operations(world) {
        assert!(store.singles.load(Ordering::Relaxed) < 10); // a slow server may call a claim late
    }
}

fn stale_copies_take_few_store_calls(world: &World) {
    if !has_batch_operations(world) {
        return;
    }
    let store = Counted::wrap(world);
    let options = options(world).lease(LONG).ttl(LONG).renew_before(LONG);
    let [one, other] = [(); 2].map(|()| options.clone().over(store.clone()).unwrap());
    let keys = names(100);
    let singles = || store.singles.swap(0, Ordering::Relaxed);
    assert_roles(&one.run_many(&keys, responses), &keys, Role::Led);
    assert!(singles() < 10);
    let refreshed = one.run_many(&keys, |missing| {
        assert!(singles() < 10);
        for table in [&one, &other] {
            assert_roles(
                &table.run_many(&keys, |_| panic!("all are stale")),
                &keys,
                Role::Replayed,
            );
        }
        assert!(singles() < 10);
        responses(missing)
    });
    assert_roles(&refreshed, &keys, Role::Led);
    assert!(singles() < 10);
}

fn claim_many_replaces_only_expired_records(world: &World) {
    if !has_batch_operations(world) {
        return;
    }
    let store = world.store();
    let keys = ["expired", "evicted", "followed", "fresh", "led"].map(|name| world.key(name));
    let held = keys.each_ref().map(|key| store.lead(key, &claim()).held);
    for (index, ttl) in [(0, Duration::ZERO), (2, Duration::ZERO), (3, LONG)] {
        assert_eq!(store.complete(&keys[index], held[index], b"old", ttl), Settled::Done);
    }
    assert!(store.0.evict(&keys[1], soon()).unwrap());
    for key in [&keys[0], &keys[2]] {
        eventually("its expiry", || store.read(key).is_none().then_some(()));
    }
    let mut claims = keys.each_ref().map(|key| (key, claim()));
    claims[0].1.fingerprint = Some(b"another payload");
    claims[2].1.following = Some(held[2].epoch);
    let results = store.0.claim_many(&claims, soon()).unwrap();
    for index in [0, 1] {
        let (key, claim) = claims[index];
        let Some(Claimed::Lead(grant)) = &results[index] else { panic!("{results:?}") };
        assert!(grant.epoch > held[index].epoch && grant.attempt == 1 && !grant.taken_over);
        let record = store.record(key);
        assert_eq!((record.fingerprint.as_deref(), record.response), (claim.fingerprint, None));
        let new_lead = Held { token: claim.token, epoch: grant.epoch };
        assert_eq!(store.complete(key, new_lead, b"new", LONG), Settled::Done);
        assert!(store.record(key).expires_in > Some(LONG / 2));
    }
    let is_unchanged = matches!(
        results[2..],
        [
            Some(Claimed::Completed(_)),
            Some(Claimed::Completed(_)),
            Some(Claimed::InProgress { .. })
        ]
    );
    assert!(is_unchanged, "{results:?}");
}

/// Each process replaces the expired records of one batch, and only one may get each lead.
fn concurrent_batches_lead_each_expired_key_once(world: &World) {
    let tables = [table(world), table(world)];
    let keys = names(100);
    let requests = keys.iter().map(|key| tables[0].request(key).ttl(Duration::ZERO));
    let Ok(_) = tables[0].try_run_many(requests, |missing| {
        Ok::<_, Infallible>(vec![response("old"); missing.len()])
    });
    for key in &keys {
        eventually("its expiry", || tables[0].look_up(key).unwrap().is_none().then_some(()));
    }
    let executions = AtomicUsize::new(0);
    concurrently(2, |number| {
        let outcomes = tables[number].run_many(&keys, |missing| {
            executions.fetch_add(missing.len(), Ordering::Relaxed);
            responses(missing)
        });
        for (key, outcome) in keys.iter().zip(outcomes) {
            assert_eq!(outcome.unwrap().value, response(key));
        }
    });
    assert_eq!(executions.into_inner(), keys.len());
}

fn read_many_and_evict_many_match_the_single_calls(world: &World) {
    if world.backend.name == "memory" {
        return;
    }
    let store = world.store();
    let keys = ["completed", "expired", "led", "missing", "other"].map(|name| world.key(name));
    let held = [0, 1, 2, 4].map(|at| store.lead(&keys[at], &claim()).held);
    assert_eq!(store.complete(&keys[0], held[0], b"kept", LONG), Settled::Done);
    assert_eq!(store.complete(&keys[1], held[1], b"gone", Duration::ZERO), Settled::Done);
    eventually("its expiry", || store.read(&keys[1]).is_none().then_some(()));
    let batch = &keys.each_ref()[..4];
    let records = store.0.read_many(batch, soon()).unwrap();
    assert_eq!(records.len(), 4);
    for (key, record) in batch.iter().zip(records) {
        assert_eq!(stable_fields(record), stable_fields(store.read(key)));
    }
    if !has_batch_operations(world) {
        return; // Memcached only reads in batches.
    }
    assert_eq!(store.0.evict_many(batch, soon()).unwrap(), [true; 4]);
    assert_eq!(store.complete(&keys[2], held[2], b"late", LONG), Settled::Stale);
    assert_eq!(keys.map(|key| store.read(&key).is_some()), [false, false, false, false, true]);
}

fn leases_are_renewed_together(world: &World) {
    let store = Counted::wrap(world);
    let table = options(world).lease(Duration::from_secs(4)).over(store.clone()).unwrap();
    let keys = names(100);
    let outcomes = table.run_many(&keys, |missing| {
        let renewed =
            if has_batch_operations(world) { &store.renewed } else { &store.renewed_alone };
        eventually("a renewal of all", || (renewed.load(Ordering::Relaxed) >= 100).then_some(()));
        responses(missing)
    });
    assert_roles(&outcomes, &keys, Role::Led);
    if !has_batch_operations(world) {
        return;
    }
    // The store renews exactly these leads.
    let store = world.store();
    let keys = ["own", "another's"].map(|name| world.key(name));
    let held = keys.each_ref().map(|key| store.lead(key, &claim()).held);
    let renewed =
        store.0.renew_many(&[(&keys[0], held[0]), (&keys[1], held[0])], Some(3 * LONG), soon());
    assert_eq!(renewed.unwrap(), [true, false]);
    assert_eq!(keys.map(|key| store.record(&key).lease_left.unwrap() > 2 * LONG), [true, false]);
}

/// In an overload, each completion waits in a queue, which a heartbeat for each would lengthen.
fn batch_postpones_its_heartbeat_during_its_completion(world: &World) {
    const LEASE: Duration = Duration::from_secs(3);
    let store = Counted::wrap(world);
    let table = options(world).lease(LEASE).over(store.clone()).unwrap();
    let is_postponed = |round| {
        let keys = [0, 1].map(|number| format!("{round} {number}"));
        let renewals =
            || store.renewed.load(Ordering::Relaxed) + store.renewed_alone.load(Ordering::Relaxed);
        let before = renewals();
        let start = Instant::now();
        thread::scope(|scope| {
            let completions = store.completions.lock();
            let batch = scope.spawn(|| table.run_many(&keys, responses));
            eventually("a renewal", || (renewals() > before).then_some(()));
            let renewed_after = start.elapsed();
            drop(completions);
            assert_roles(&batch.join().unwrap(), &keys, Role::Led);
            renewed_after >= LEASE / 2
        })
    };
    // On a loaded machine, the first heartbeat may be due before the completion has begun.
    assert!((0..3).any(is_postponed));
}

/// Two threads in each of two processes list their keys in different orders, which could deadlock.
fn overlapping_batches_execute_each_key_once(world: &World) {
    let (tables, keys, done) = ([table(world), table(world)], names(200), Mutex::new(Vec::new()));
    concurrently(4, |number| {
        let mut own = keys[number * 30..number * 30 + 110].to_vec();
        if number > 1 {
            own.reverse();
        }
        let outcomes = tables[number % 2].run_many(&own, |missing| {
            done.lock().unwrap().extend(missing.iter().map(|key| (*key).clone()));
            responses(missing)
        });
        for (key, outcome) in own.iter().zip(outcomes) {
            assert_eq!(outcome.unwrap().value, response(key));
        }
    });
    let (mut done, mut keys) = (done.into_inner().unwrap(), keys);
    done.sort();
    keys.sort();
    assert_eq!(done, keys);
}

/// The other leaders settle only once the batch has worked, so it must not wait first.
fn zero_ttl_response_reaches_a_busy_batch(world: &World) {
    let (other, table) = (table(world), table(world));
    let keys = ["far", "far too", "near", "own", "given up"];
    let leads = [(&other, "far"), (&other, "far too"), (&table, "near")];
    let mut leads = leads.map(|(table, key)| (key, lead(table, key))).into_iter();
    let (mut given_up, mut calls) = (Some(lead(&other, "given up")), Vec::new());
    let outcomes = table.run_many(keys, |missing| {
        calls.push(missing.to_vec());
        for (key, lead) in &mut leads {
            lead.complete_for(response(key), Duration::ZERO).unwrap();
        }
        given_up.take();
        responses(missing)
    });
    assert_eq!(calls, [["own"], ["given up"]]);
    let [shared, led] = [Role::Shared, Role::Led].map(Ok);
    assert_eq!(roles(&outcomes), [shared, shared, shared, led, led]);
}

fn failed_work_abandons_its_keys(world: &World) {
    let careful = options(world).at_most_once().over(world.another().0).unwrap();
    let keys = names(6);
    let panicked =
        catch_unwind(AssertUnwindSafe(|| careful.run_many(&keys[..2], |_| panic!("on purpose"))));
    assert!(panicked.is_err());
    let too_few = careful.run_many(&keys[2..4], |_| vec![response("one")]);
    assert_eq!(roles(&too_few), [Err(ErrorKind::Invalid); 2]);
    let requests = keys[4..].iter().map(|key| careful.request(key));
    assert_eq!(careful.try_run_many(requests, |_| Err("no line")), Err("no line"));

    let is_lost =
        |key: &String| world.store().record(&world.key(key)).lease_left == Some(Duration::ZERO);
    if world.backend.lists {
        eventually("the end of all leads", || keys.iter().all(is_lost).then_some(()));
    }
    let again = careful.run_many(&keys, |_| panic!("it may have happened"));
    assert_eq!(roles(&again), [Err(ErrorKind::Unknown); 6]);
    let requests = keys.iter().map(|key| careful.request(key).recover());
    let Ok(recovered) = careful.try_run_many(requests, |places| {
        Ok::<_, Infallible>(places.iter().map(|at| response(&keys[*at])).collect())
    });
    assert_roles(&recovered, &keys, Role::Led);
}

fn lost_replies_repeat_no_work(world: &World) {
    let store = Arc::new(Counted { store: world.another().0, loses: true, ..Counted::new() });
    let careful = options(world).at_most_once().over(store).unwrap();
    let keys = names(20);
    assert_roles(&careful.run_many(&keys, responses), &keys, Role::Led);
    assert_roles(&table(world).run_many(&keys, |_| panic!("all were done")), &keys, Role::Replayed);
    assert!(keys.iter().all(|key| world.store().record(&world.key(key)).attempt == 1));
}

/// A response without a TTL frees its key, so the next lead can begin before the batch has replied.
fn completion_succeeds_although_the_key_is_claimed_at_once(world: &World) {
    let (leader, rival) = (world.store(), world.another());
    for name in names(30) {
        let (key, response, ttl) = (&world.key(&name), &response(&name), Duration::ZERO);
        let held = leader.lead(key, &claim()).held;
        thread::scope(|scope| {
            scope.spawn(|| {
                let until = soon();
                while !matches!(rival.claim(key, &claim()), Claimed::Lead(_)) {
                    assert!(Instant::now() < until, "the key is never free");
                }
            });
            let batch = [Completion { key, held, response, ttl }];
            if leader.0.complete_many(&batch, soon()).unwrap() != [true] {
                assert_eq!(leader.respond(key, held, response, ttl), Settled::Done);
            }
        });
    }
}

fn superseded_lead_of_a_batch_is_not_stored(world: &World) {
    let (other, table) = (table(world), table(world));
    let mut successor = None;
    let outcomes = table.run_many(["replaced", "forgotten", "usual"], |missing| {
        let first = other.look_up("replaced").unwrap().unwrap().epoch;
        assert!(other.evict("replaced").unwrap());
        assert!(successor.insert(lead(&other, "replaced")).fence() > first);
        other.forget("forgotten").unwrap();
        responses(missing)
    });
    assert_eq!(roles(&outcomes), [Ok(Role::Overtaken), Ok(Role::Led), Ok(Role::Led)]);
    let stored = |key| other.look_up(key).unwrap().and_then(|record| record.response);
    assert_eq!(
        ["replaced", "forgotten", "usual"].map(stored),
        [None, None, Some(response("usual"))]
    );
}

fn batch_completion_notifies_a_remote_watcher(world: &World) {
    let (table, store) = (table(world), world.store());
    let (mut listener, key) = (store.listen(), world.key("watched"));
    table.run_many(["watched", "other"], |missing| {
        in_progress(store.claim(&key, &Claim { fingerprint: None, watch: true, ..claim() }));
        responses(missing)
    });
    eventually("the notification", || {
        let mut is_notified = false;
        listener.wait(Instant::now() + SHORT, &mut |_| is_notified = true).unwrap();
        is_notified.then_some(())
    });
}

#[cfg(any(feature = "mysql", feature = "postgres", feature = "redis"))]
fn batch_claim_past_its_deadline_is_not_granted(world: &World) {
    let (proxies, url) = test_support::proxy::Proxy::for_url(&world.url);
    let store = onceflight::store::open(&url).unwrap();
    let keys = ["a", "b", "c", "d"].map(|name| world.key(name));
    let claims = keys.each_ref().map(|key| (key, claim()));
    store.claim_many(&claims[..2], soon()).unwrap(); // the connection has all that it needs then
    proxies[0].drop_connections_after((world.backend.name == "mysql").into()); // which reads first
    failed(store.claim_many(&claims[2..], Instant::now() + 4 * SHORT));
    proxies[0].deliver();
    assert!(world.store().read(&keys[2]).is_none());
}

#[test]
fn outage_fails_a_batch_after_one_timeout() {
    let memory = MemoryStore::new();
    let flaky = Flaky::over(&memory);
    let table = IdempotencyTable::builder()
        .store_timeout(SHORT)
        .at_most_once()
        .over(flaky.clone())
        .unwrap();
    let keys = names(50);
    let gate = flaky.hold_next_reply(Operation::Claim);
    let outcomes = table.run_many(&keys, |_| panic!("nothing was granted"));
    assert_eq!(roles(&outcomes), [Err(ErrorKind::Store); 50]);
    assert_eq!(flaky.begun(Operation::Claim), 1);
    gate.open();
    let is_free = |key: &String| table.look_up(key).unwrap().is_none();
    eventually("the withdrawal", || keys.iter().all(is_free).then_some(()));

    flaky.every(Operation::Complete, Fault::Fail);
    assert_roles(&table.run_many(&keys, responses), &keys, Role::Unrecorded);
    flaky.clear_faults();
    let other = IdempotencyTable::over(Arc::new(memory)).unwrap();
    assert!(other.run_many(&keys, |_| panic!("all were done")).iter().all(Result::is_ok));
}

#[test]
fn busy_batch_does_not_block_callers_of_remote_keys() {
    let store = Arc::new(MemoryStore::new());
    let [other, table] = [(); 2].map(|()| IdempotencyTable::over(store.clone()).unwrap());
    let mut far = Some(lead(&other, "far"));
    let outcomes = table.run_many(["far", "own"], |missing| {
        let (sender, receiver) = mpsc::channel();
        thread::scope(|scope| {
            scope.spawn(|| {
                sender.send(table.request("far").timeout(MAX_WAIT).run(|| response("again")))
            });
            far.take().unwrap().complete(response("far")).unwrap();
            assert_eq!(receiver.recv().unwrap().unwrap().value, response("far"));
        });
        let within = table.run_many(["own"], |_| panic!("it is led"));
        assert_eq!(roles(&within), [Err(ErrorKind::WouldDeadlock)]);
        responses(missing)
    });
    assert_eq!(roles(&outcomes), [Ok(Role::Shared), Ok(Role::Led)]);
}

/// A batch must neither allocate an epoch without a key's lock, nor wait for it while holding
/// others.
#[cfg(feature = "postgres")]
#[test]
fn locked_key_is_skipped_by_a_batch_claim() {
    let world = World::new(&POSTGRES);
    let keys = ["locked", "free"].map(|name| world.key(name));
    let lock = i64::from_be_bytes(*keys[0].id().0.first_chunk().unwrap());
    let mut session = ::postgres::Client::connect(&world.url, ::postgres::NoTls).unwrap();
    session.execute("SELECT pg_advisory_lock($1)", &[&lock]).unwrap();
    let claims = keys.each_ref().map(|key| (key, claim()));
    let responses = world.store().0.claim_many(&claims, soon()).unwrap();
    assert!(matches!(responses[..], [None, Some(Claimed::Lead(_))]), "{responses:?}");
}

fn has_batch_operations(world: &World) -> bool {
    !matches!(world.backend.name, "memory" | "memcached")
}
