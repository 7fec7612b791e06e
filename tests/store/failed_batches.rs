//! The keys of a failed batch are released, and claimed again, in a few round trips.

use std::time::{Duration, Instant};

use onceflight::idempotency::Begin;
use onceflight::store::{self, Claim, Claimed, Held, RecordKey, RecordState, Release, Settled};
use onceflight::{IdempotencyTable, Response};
use test_support::proxy::Proxy;

use crate::harness::*;

/// Runs cases on each store that has batch operations.
macro_rules! suite_of_batches {
    ($($cases:tt)+) => {
        suite!(@sqlite, SQLITE, "sqlite": $($cases)+);
        suite!(@redis_cluster, REDIS_CLUSTER, "redis": $($cases)+);
        suite!(batching: $($cases)+);
    };
}

suite_of_batches!(alone:
    release_many_matches_the_single_calls,
    release_many_notifies_a_remote_watcher,
    claim_many_continues_only_abandoned_attempts,
);

mod round_trips {
    use super::{
        abandoned_run_takes_five, failed_batch_and_its_retry_take_few,
        miss_with_stale_for_takes_four, stored_failure_takes_three,
    };
    use crate::harness::suite;

    suite!(@postgres, POSTGRES, "postgres": alone:
        failed_batch_and_its_retry_take_few, abandoned_run_takes_five, stored_failure_takes_three,
        miss_with_stale_for_takes_four);
    suite!(@redis, REDIS, "redis": alone:
        failed_batch_and_its_retry_take_few, abandoned_run_takes_five, stored_failure_takes_three,
        miss_with_stale_for_takes_four);
    suite!(@mysql, MYSQL, "mysql": alone: failed_batch_and_its_retry_take_few);
}

/// The number of attempts at a count that a new connection or a background call can spoil.
const ATTEMPTS: usize = 10;

fn release_many_matches_the_single_calls(world: &World) {
    let store = world.store();
    let cases = [
        ("abandoned", Release::Abandon),
        ("cancelled", CANCEL),
        ("for a successor", CANCEL_FOR_SUCCESSOR),
        ("with a checkpoint", CANCEL),
        ("watched", CANCEL),
    ];
    let lead = |way: &str, name: &str| {
        let key = world.key(&format!("{way} {name}"));
        let held = store.lead(&key, &claim()).held;
        match name {
            "with a checkpoint" => assert_eq!(store.checkpoint(&key, held, b"half"), Settled::Done),
            "watched" => drop(in_progress(store.claim(&key, &Claim { watch: true, ..claim() }))),
            _ => {}
        }
        (key, held)
    };
    let [alone, together] = ["alone", "together"].map(|way| cases.map(|(name, _)| lead(way, name)));
    let releases = together.iter().zip(cases).map(|((key, held), (_, how))| (key, *held, how));
    let releases: Vec<_> = releases.collect();

    let strangers = [
        |held: Held| Held { epoch: held.epoch + 1, ..held },
        |held: Held| Held { token: claim().token, ..held },
    ];
    for stranger in strangers {
        let stale = releases.iter().map(|&(key, held, how)| (key, stranger(held), how));
        assert_eq!(store.0.release_many(&stale.collect::<Vec<_>>(), soon()).unwrap(), [false; 5]);
    }
    assert_eq!(store.0.release_many(&releases, soon()).unwrap(), [true; 5]);

    let summary = |key: &RecordKey| {
        let record = store.read(key)?;
        let is_kept = record.expires_in > Some(LONG / 2);
        Some((record.state, record.lease_left, record.checkpoint, is_kept))
    };
    for ((key, held), (batched, batched_held, how)) in alone.iter().zip(releases) {
        assert_eq!(store.release(key, *held, how), Settled::Done);
        assert_eq!(summary(batched), summary(key), "{key:?}");
        assert_eq!(store.renew(batched, batched_held, Some(LONG)), Settled::Stale);
    }
}

fn release_many_notifies_a_remote_watcher(world: &World) {
    let store = world.store();
    for (name, how) in [("abandoned", Release::Abandon), ("cancelled", CANCEL)] {
        let (mut listener, key) = (store.listen(), world.key(name));
        let held = store.lead(&key, &claim()).held;
        in_progress(store.claim(&key, &Claim { watch: true, ..claim() }));
        assert_eq!(world.another().0.release_many(&[(&key, held, how)], soon()).unwrap(), [true]);
        eventually("the notification", || {
            let mut is_notified = false;
            listener.wait(Instant::now() + SHORT, &mut |_| is_notified = true).unwrap();
            is_notified.then_some(())
        });
    }
}

fn claim_many_continues_only_abandoned_attempts(world: &World) {
    let store = world.store();
    let names =
        ["abandoned", "at most once", "another payload", "led", "with a checkpoint", "followed"];
    let keys = names.map(|name| world.key(name));
    let held = keys.each_ref().map(|key| store.lead(key, &claim()).held);
    assert_eq!(store.checkpoint(&keys[4], held[4], b"half"), Settled::Done);
    for at in [0, 1, 2, 4, 5] {
        assert_eq!(store.release(&keys[at], held[at], Release::Abandon), Settled::Done);
    }
    let mut claims = keys.each_ref().map(|key| (key, claim()));
    claims[1].1.take_over = false;
    claims[2].1.fingerprint = None;
    claims[5].1.following = Some(held[5].epoch);

    let results = store.0.claim_many(&claims, soon()).unwrap();
    let Some(Claimed::Lead(grant)) = &results[0] else { panic!("{results:?}") };
    assert!(grant.epoch > held[0].epoch && grant.attempt == 2 && grant.taken_over, "{grant:?}");
    let repeated = store.lead(&keys[0], &claims[0].1).grant;
    assert!(repeated.epoch == grant.epoch && repeated.attempt == 2 && repeated.taken_over);
    let record = store.record(&keys[0]);
    assert!(record.state == RecordState::InProgress && record.lease_left > Some(Duration::ZERO));
    let is_unchanged = matches!(
        results[1..4],
        [Some(Claimed::Unknown), Some(Claimed::Mismatch), Some(Claimed::InProgress { .. })]
    );
    assert!(is_unchanged, "{results:?}");
    assert!(matches!(&results[5], Some(Claimed::Lead(grant)) if grant.attempt == 2), "{results:?}");
    // A store may leave any key to a single call.
    let resumed = results[4].clone().unwrap_or_else(|| store.claim(&keys[4], &claims[4].1));
    assert_eq!(led(&claims[4].1, resumed).grant.checkpoint.as_deref(), Some(&b"half"[..]));
}

fn table_behind_proxy(world: &World) -> (Proxy, IdempotencyTable) {
    let (mut proxies, url) = Proxy::for_url(&world.url);
    let options = IdempotencyTable::builder().scope(&world.scope).store_timeout(MAX_WAIT / 2);
    let table = options.lease(LONG).over(store::open(&url).unwrap()).unwrap();
    table.run("opens a connection", || Response::new(200, b"")).unwrap();
    (proxies.remove(0), table)
}

fn failed_batch_and_its_retry_take_few(world: &World) {
    const KEYS: u64 = 200;
    let (proxy, table) = table_behind_proxy(world);
    let takes_few = |_| {
        let keys: Vec<_> = (0..KEYS).map(|_| unique()).collect();
        let before = proxy.messages_received();
        for _ in 0..2 {
            let requests = keys.iter().map(|key| table.request(key));
            assert_eq!(table.try_run_many(requests, |_| Err("it is down")), Err("it is down"));
        }
        let count = proxy.messages_received() - before;
        let records = keys.iter().map(|key| world.store().record(&world.key(key)));
        assert!(records.map(|record| record.attempt).all(|attempt| attempt == 2));
        count < KEYS / 2
    };
    assert!((0..ATTEMPTS).any(takes_few));
}

/// The five are the claim, a read, two writes of the failure message, and the release.
fn abandoned_run_takes_five(world: &World) {
    let (proxy, table) = table_behind_proxy(world);
    let fail = || drop(table.try_run(unique(), || Err("it is down")).unwrap_err());
    assert_eq!(5, fewest_round_trips(&proxy, fail));
}

/// Python's `run` ends like this, so that the followers in other processes get its exception.
fn stored_failure_takes_three(world: &World) {
    let (proxy, table) = table_behind_proxy(world);
    let fail = || {
        let key = unique();
        let Ok(Begin::Lead(lead)) = table.begin(&key) else { panic!("the key is new") };
        lead.set_failure("it is down").unwrap();
        lead.complete_for(Response::new(500, b""), Duration::ZERO).unwrap();
        let reader =
            IdempotencyTable::builder().scope(&world.scope).over(world.another().0).unwrap();
        assert_eq!(Some("it is down"), reader.last_failure(&key).unwrap().as_deref());
    };
    assert_eq!(3, fewest_round_trips(&proxy, fail));
}

/// The four are the claim, the read and the claim of the stale copy, and both completions.
fn miss_with_stale_for_takes_four(world: &World) {
    let (proxy, table) = table_behind_proxy(world);
    let miss = || {
        let key = unique();
        table.request(&key).ttl(LONG).stale_for(LONG).run(|| Response::new(200, b"")).unwrap();
    };
    assert_eq!(4, fewest_round_trips(&proxy, miss));
}

fn fewest_round_trips(proxy: &Proxy, call: impl Fn()) -> u64 {
    let count = |_| {
        let before = proxy.messages_received();
        call();
        proxy.messages_received() - before
    };
    (0..ATTEMPTS).map(count).min().expect("there are attempts")
}
