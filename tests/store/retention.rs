//! Retention and purging of settled records.

use std::thread;
use std::time::{Duration, Instant};

use onceflight::store::{Claim, Claimed, RecordKey, Release, Settled};
use test_support::grace;

use crate::harness::*;

suite!(
    response_is_replayed_until_its_ttl_passes,
    expired_key_executes_again,
    zero_ttl_is_not_replayed,
    followers_get_uncached_response,
    followers_get_no_response_of_an_earlier_flight,
    released_record_expires_after_keep,
    response_outlives_lease;
    alone:
    purge_deletes_only_expired_records,
    epochs_never_decrease,
);

/// Completes a watched record with a TTL, and waits until it expires.
fn expire(store: &Client, key: &RecordKey, data: &[u8]) -> u64 {
    let led = store.lead(key, &claim());
    in_progress(store.claim(key, &Claim { watch: true, ..claim() }));
    assert_eq!(store.complete(key, led.held, data, SHORT), Settled::Done);
    eventually("its expiry", || store.read(key).is_none().then_some(led.held.epoch))
}

fn response_is_replayed_until_its_ttl_passes(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &claim());
    let before = Instant::now();
    assert_eq!(store.complete(&key, first.held, b"done", Duration::from_secs(1)), Settled::Done);
    let second = eventually("its expiry", || {
        let claim = claim();
        match store.claim(&key, &claim) {
            Claimed::Completed(response) => {
                assert_eq!(response.data(), b"done");
                None
            }
            lead => Some(led(&claim, lead)),
        }
    });
    assert!(before.elapsed() >= Duration::from_millis(995), "{:?}", before.elapsed());
    assert_eq!(second.grant.attempt, 1);
}

/// Expiry depends on the TTL, not on when the record is physically deleted.
fn expired_key_executes_again(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let epoch = expire(store, &key, b"old");
    assert!(world.another().read(&key).is_none());
    // An expired record no longer binds the key to its fingerprint.
    let fresh = Claim { fingerprint: Some(b"other"), take_over: false, ..claim() };
    let led = world.another().lead(&key, &fresh);
    assert_eq!((led.grant.attempt, led.grant.taken_over), (1, false));
    assert!(led.held.epoch > epoch);
}

fn zero_ttl_is_not_replayed(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &claim());
    assert_eq!(store.complete(&key, first.held, b"done", Duration::ZERO), Settled::Done);
    assert!(world.another().read(&key).is_none());
    let second = world.another().lead(&key, &claim());
    assert_eq!((second.grant.attempt, second.grant.taken_over), (1, false));
    assert!(second.held.epoch > first.held.epoch);
}

fn followers_get_uncached_response(world: &World) {
    let (key, store, other) = (world.key("k"), world.store(), world.another());
    for ttl in [Duration::ZERO, SHORT] {
        let led = store.lead(&key, &claim());
        let epoch = in_progress(other.claim(&key, &Claim { watch: true, ..claim() })).0;
        assert_eq!(epoch, led.held.epoch);
        assert_eq!(store.complete(&key, led.held, b"done", ttl), Settled::Done);
        eventually("its expiry", || store.read(&key).is_none().then_some(()));
        for _ in 0..2 {
            let following = Claim { following: Some(epoch), ..claim() };
            assert_eq!(completed(other.claim(&key, &following)).data(), b"done");
        }
        // A follower with another payload does not get the response, and leads instead.
        let other_payload = Claim { fingerprint: None, following: Some(epoch), ..claim() };
        let led = other.lead(&key, &other_payload);
        assert_eq!(other.release(&key, led.held, CANCEL), Settled::Done);
    }
}

fn followers_get_no_response_of_an_earlier_flight(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &claim());
    in_progress(store.claim(&key, &Claim { watch: true, ..claim() }));
    assert_eq!(store.complete(&key, first.held, b"done", Duration::ZERO), Settled::Done);
    // A follower also accepts the response of a later lead.
    let earlier = Claim { following: Some(first.held.epoch - 1), ..claim() };
    assert_eq!(completed(store.claim(&key, &earlier)).data(), b"done");
    let later = Claim { following: Some(first.held.epoch + 1), ..claim() };
    assert_eq!(store.lead(&key, &later).grant.attempt, 1);
}

fn released_record_expires_after_keep(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &claim());
    assert_eq!(store.checkpoint(&key, first.held, b"half"), Settled::Done);
    let release = Release::Cancel { successor: true, keep: SHORT };
    assert_eq!(store.release(&key, first.held, release), Settled::Done);
    eventually("its end", || store.read(&key).is_none().then_some(()));
    let second = world.another().lead(&key, &Claim { fingerprint: None, ..claim() });
    assert_eq!(second.grant.attempt, 1);
    assert_eq!(second.grant.checkpoint, None);
    assert!(second.held.epoch > first.held.epoch);
}

fn response_outlives_lease(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &Claim { keep: Some(Duration::ZERO), ..short_claim() });
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
    thread::sleep(2 * SHORT); // Outlast the lease and its retention.
    assert_eq!(completed(world.another().claim(&key, &claim())).data(), b"done");
    let expires = store.record(&key).expires_in.expect("a time");
    assert!(expires <= LONG && expires > LONG / 2, "{expires:?}");
}

/// Purging works in batches, and spares live records and those within the grace period.
fn purge_deletes_only_expired_records(world: &World) {
    const CASE: &str = "purge_deletes_only_expired_records";
    let test = format!("retention::{}::{CASE}", world.backend.name);
    grace::with_short_period(&test, || {
        #[cfg(feature = "postgres")]
        if world.backend.name == "postgres" {
            // A purge covers all scopes, so use a separate schema to protect other tests' records.
            let schema = crate::postgres_server::Schema::new();
            return purge_in_batches(&World::of(world.backend, schema.url(), b"ours".into()));
        }
        purge_in_batches(world);
    });
}

fn purge_in_batches(world: &World) {
    let (store, other) = (world.store(), world.another());
    // Followers can still read the record, however often a purge runs.
    eventually("a read within the grace period", || {
        let (key, began) = (world.key(&unique()), Instant::now());
        let epoch = expire(store, &key, b"old");
        other.purge(100);
        let claimed = other.claim(&key, &Claim { following: Some(epoch), ..claim() });
        let in_time = began.elapsed() < grace::TIME;
        in_time.then(|| assert_eq!(completed(claimed).data(), b"old"))
    });

    let expired: Vec<_> = (0..7).map(|number| world.key(&format!("expired {number}"))).collect();
    let epochs: Vec<_> = expired.iter().map(|key| expire(store, key, b"old")).collect();
    let (live, leased, kept) = (world.key("live"), world.key("leased"), world.key("kept"));
    let _ = store.lead(&live, &Claim { lease: None, ..claim() });
    let lost = store.lead(&leased, &Claim { keep: None, ..short_claim() });
    let done = store.lead(&kept, &claim());
    assert_eq!(store.complete(&kept, done.held, b"done", LONG), Settled::Done);

    for (key, &epoch) in expired.iter().zip(&epochs) {
        let led = eventually("its end", || {
            assert!(other.purge(3) <= 3);
            let claim = Claim { following: Some(epoch), ..claim() };
            match store.claim(key, &claim) {
                Claimed::Completed(_) => {
                    thread::sleep(SHORT);
                    None
                }
                lead => Some(led(&claim, lead)),
            }
        });
        assert!(led.held.epoch > epoch);
    }
    in_progress(store.claim(&live, &claim()));
    assert_eq!(completed(store.claim(&kept, &claim())).data(), b"done");
    assert_eq!(store.complete(&leased, lost.held, b"late", LONG), Settled::Done);
}

/// Epochs increase regardless of how the previous record ended.
fn epochs_never_decrease(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let mut last = 0;
    for _ in 0..2 {
        let ends: [fn(&Client, &RecordKey, &Led); 7] = [
            |store, key, led| assert_eq!(store.release(key, led.held, CANCEL), Settled::Done),
            |store, key, led| {
                assert_eq!(store.release(key, led.held, CANCEL_FOR_SUCCESSOR), Settled::Done);
            },
            |store, key, led| {
                assert_eq!(store.release(key, led.held, Release::Abandon), Settled::Done);
            },
            |store, key, led| {
                assert_eq!(store.complete(key, led.held, b"", Duration::ZERO), Settled::Done);
            },
            |store, key, led| {
                assert_eq!(store.complete(key, led.held, b"", LONG), Settled::Done);
                assert!(store.forget(key));
            },
            |store, key, _| assert!(store.evict(key)),
            |store, key, led| store.withdraw(key, led.held.token),
        ];
        for end in ends {
            let led = world.another().lead(&key, &claim());
            assert!(led.held.epoch > last, "{} after {last}", led.held.epoch);
            last = led.held.epoch;
            end(store, &key, &led);
        }
    }
}
