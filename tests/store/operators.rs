//! Operator calls: reading, listing, forgetting and evicting records.

use std::time::{Duration, Instant};

use onceflight::ErrorKind;
use onceflight::store::{
    Claim, Record, RecordId, RecordKey, RecordState, Release, Response, Settled,
};

use crate::harness::*;

suite!(
    missing_record_reads_as_none,
    read_returns_in_progress_record,
    read_returns_completed_record,
    read_returns_released_record,
    read_without_payload_returns_the_other_fields,
    batch_of_evictions_reports_the_records_that_existed,
    forgotten_response_is_gone,
    record_in_progress_is_not_forgotten,
    evicted_lead_is_stale,
    evicted_response_is_gone,
    scope_is_listed_page_by_page,
    lists_omit_expired_records,
    undecided_lists_only_undecided_records,
);

fn missing_record_reads_as_none(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    assert!(store.read(&key).is_none());
    assert!(!store.forget(&key));
    assert!(!store.evict(&key));
}

fn read_returns_in_progress_record(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    assert_eq!(store.checkpoint(&key, led.held, b"half"), Settled::Done);
    let record = world.another().record(&key);
    assert_eq!(record.key, key);
    assert_eq!(record.state, RecordState::InProgress);
    assert_eq!(record.fingerprint.as_deref(), Some(&b"payload"[..]));
    assert_eq!((record.epoch, record.attempt), (led.held.epoch, 1));
    let lease_left = record.lease_left.expect("a lease");
    assert!(lease_left <= LONG && lease_left > LONG / 2, "{lease_left:?}");
    let expires_in = record.expires_in.expect("a time");
    assert!(expires_in > LONG && expires_in <= 2 * LONG + GRACE, "{expires_in:?}");
    assert_eq!(record.response, None);
    assert_eq!(record.checkpoint.as_deref(), Some(&b"half"[..]));
}

fn read_returns_completed_record(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &Claim { fingerprint: None, ..claim() });
    let response = Response::new(404, b"no such thing");
    assert_eq!(store.respond(&key, led.held, &response, LONG), Settled::Done);
    let record = world.another().record(&key);
    assert_eq!((record.key, record.state), (key, RecordState::Completed));
    assert_eq!(record.fingerprint, None);
    assert_eq!((record.epoch, record.attempt), (led.held.epoch, 1));
    assert_eq!(record.lease_left, None);
    let expires_in = record.expires_in.expect("a time");
    assert!(expires_in <= LONG && expires_in > LONG / 2, "{expires_in:?}");
    assert_eq!(record.response, Some(response));
    assert_eq!(record.checkpoint, None);
}

fn read_returns_released_record(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &claim());
    assert_eq!(store.release(&key, first.held, Release::Abandon), Settled::Done);
    let led = store.lead(&key, &claim());
    assert_eq!(store.checkpoint(&key, led.held, b"half"), Settled::Done);
    assert_eq!(store.release(&key, led.held, CANCEL), Settled::Done);
    let record = world.another().record(&key);
    assert_eq!((record.key, record.state), (key, RecordState::Released));
    assert_eq!((record.epoch, record.attempt), (led.held.epoch, 2));
    assert_eq!(record.lease_left, None);
    assert!(record.expires_in.expect("a time") <= LONG);
    assert_eq!(record.checkpoint.as_deref(), Some(&b"half"[..]));
}

fn read_without_payload_returns_the_other_fields(world: &World) {
    let key = world.key("k");
    let store = world.store();
    let read = || store.0.read_without_payload(&key, soon()).unwrap();
    let assert_matches_read = || {
        let expected = Record { response: None, checkpoint: None, ..store.record(&key) };
        assert_eq!(stable_fields(read()), stable_fields(Some(expected)));
    };
    assert!(read().is_none());
    let held = store.lead(&key, &claim()).held;
    assert_eq!(store.checkpoint(&key, held, b"half"), Settled::Done);
    assert_matches_read();
    assert_eq!(store.complete(&key, held, b"whole", LONG), Settled::Done);
    assert_matches_read();
    assert!(store.forget(&key));
    assert!(read().is_none());
}

fn batch_of_evictions_reports_the_records_that_existed(world: &World) {
    let keys = ["led", "missing", "evicted"].map(|name| world.key(name));
    let store = world.store();
    store.lead(&keys[0], &claim());
    store.lead(&keys[2], &claim());
    assert!(store.evict(&keys[2]));
    let evict = || store.0.evict_each(&keys.each_ref(), soon()).unwrap();
    if matches!(world.backend.name, "memory" | "memcached") {
        return assert_eq!(evict(), []);
    }
    assert_eq!(evict(), [Some(true), Some(false), Some(false)]);
    assert_eq!(evict(), [Some(false); 3]);
}

fn forgotten_response_is_gone(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
    assert!(world.another().forget(&key));
    assert!(!store.forget(&key));
    assert!(store.read(&key).is_none());
    let fresh = store.lead(&key, &Claim { fingerprint: None, ..claim() });
    assert_eq!(fresh.grant.attempt, 1);
    // A released record is forgotten too, and an expired one counts as absent.
    assert_eq!(store.release(&key, fresh.held, CANCEL_FOR_SUCCESSOR), Settled::Done);
    assert!(store.forget(&key));
    let fresh = store.lead(&key, &claim());
    assert_eq!(fresh.grant.attempt, 1);
    assert_eq!(store.complete(&key, fresh.held, b"done", Duration::ZERO), Settled::Done);
    assert!(!store.forget(&key));
}

fn record_in_progress_is_not_forgotten(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    assert!(!world.another().forget(&key));
    in_progress(store.claim(&key, &claim()));
    assert_eq!(store.release(&key, led.held, Release::Abandon), Settled::Done);
    assert!(!world.another().forget(&key));
    let led = store.lead(&key, &claim());
    assert_eq!(led.grant.attempt, 2);
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
    assert_eq!(completed(store.claim(&key, &claim())).data(), b"done");
}

fn evicted_lead_is_stale(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let first = store.lead(&key, &claim());
    assert_eq!(store.checkpoint(&key, first.held, b"half"), Settled::Done);
    assert!(world.another().evict(&key));
    assert!(!store.evict(&key));
    assert!(store.read(&key).is_none());
    for fresh_lead in [false, true] {
        if fresh_lead {
            let fresh = store.lead(&key, &Claim { fingerprint: None, ..claim() });
            assert_eq!((fresh.grant.attempt, fresh.grant.taken_over), (1, false));
            assert_eq!(fresh.grant.checkpoint, None);
            assert!(fresh.held.epoch > first.held.epoch);
        }
        assert_eq!(store.renew(&key, first.held, None), Settled::Stale);
        assert_eq!(store.checkpoint(&key, first.held, b"late"), Settled::Stale);
        assert_eq!(store.complete(&key, first.held, b"late", LONG), Settled::Stale);
    }
}

fn evicted_response_is_gone(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
    assert!(world.another().evict(&key));
    assert_eq!(store.lead(&key, &claim()).grant.attempt, 1);
}

/// Lists a scope in pages of `max`, or checks that the store reports listing as unsupported.
fn list(world: &World, scope: &[u8], max: usize) -> Option<Vec<Record>> {
    let (mut all, mut after) = (Vec::<Record>::new(), None::<RecordId>);
    loop {
        let page = world.store().0.list(scope, after, max, soon());
        if !world.backend.lists {
            assert_eq!(page.expect_err("it has no lists").kind(), ErrorKind::Unsupported);
            return None;
        }
        let page = page.expect("a list");
        assert!(page.len() <= max);
        let full = page.len() == max;
        all.extend(page);
        if !full {
            return Some(all);
        }
        after = all.last().map(|record| record.key.id());
    }
}

fn scope_is_listed_page_by_page(world: &World) {
    let store = world.store();
    let other = RecordKey::new([&world.scope[..], b"2"].concat(), "k").expect("a short scope");
    let _ = store.lead(&other, &claim());
    let mut keys: Vec<_> = (0..10).map(|number| world.key(&number.to_string())).collect();
    for (number, key) in keys.iter().enumerate() {
        let led = store.lead(key, &claim());
        assert_eq!(store.checkpoint(key, led.held, b"half"), Settled::Done);
        let settled = match number % 3 {
            0 => store.complete(key, led.held, b"done", LONG),
            1 => store.release(key, led.held, CANCEL_FOR_SUCCESSOR),
            _ => Settled::Done,
        };
        assert_eq!(settled, Settled::Done);
    }
    keys.sort_by_key(RecordKey::id);
    for max in [1, 3, 5, 10, 100] {
        let Some(records) = list(world, &world.scope, max) else { return };
        assert_eq!(records.iter().map(|record| record.key.clone()).collect::<Vec<_>>(), keys);
        for record in records {
            let read = store.record(&record.key);
            assert_eq!((record.state, record.epoch), (read.state, read.epoch));
            assert_eq!((record.fingerprint, record.attempt), (read.fingerprint, read.attempt));
            assert_eq!((record.response, record.checkpoint), (None, None));
        }
    }
    assert_eq!(list(world, b"a scope that nobody has", 5).map(|records| records.len()), Some(0));
    let both = |max| store.0.some(&[&world.scope, other.scope()], max, soon()).expect("a list");
    assert_eq!([both(100), both(4)].map(|some| some.len()), [11, 4]);
}

fn lists_omit_expired_records(world: &World) {
    let store = world.store();
    for (name, ttl) in [("kept", LONG), ("gone", Duration::ZERO)] {
        let key = world.key(name);
        let led = store.lead(&key, &claim());
        assert_eq!(store.complete(&key, led.held, b"done", ttl), Settled::Done);
    }
    let Some(records) = list(world, &world.scope, 5) else { return };
    let names: Vec<_> = records.iter().map(|record| record.key.key()).collect();
    assert_eq!(names, [b"kept"]);
}

fn undecided_lists_only_undecided_records(world: &World) {
    let store = world.store();
    let hold = || Claim { keep: None, take_over: false, ..claim() };
    let [live, lost, late, done, taken_over] =
        ["live", "lost", "late", "done", "taken over"].map(|name| world.key(name));
    store.lead(&live, &hold());
    let led = store.lead(&lost, &hold());
    assert_eq!(store.release(&lost, led.held, Release::Abandon), Settled::Done);
    let lost_at = Instant::now();
    store.lead(&late, &Claim { lease: Some(SHORT), ..hold() });
    unknown(&store.claim_after_lease(&late, &hold()));
    let led = store.lead(&done, &hold());
    assert_eq!(store.complete(&done, led.held, b"done", LONG), Settled::Done);
    let led = store.lead(&taken_over, &claim());
    assert_eq!(store.release(&taken_over, led.held, Release::Abandon), Settled::Done);

    // Other tests create undecided records too.
    let lost_for = lost_at.elapsed();
    let found = store.0.undecided(usize::MAX, soon());
    if !world.backend.lists {
        assert_eq!(found.expect_err("it has no lists").kind(), ErrorKind::Unsupported);
        return;
    }
    let found = found.expect("a list").into_iter().filter(|it| it.key.scope() == world.scope);
    let mut found: Vec<_> = found.map(|it| (it.key, it.attempt, it.since)).collect();
    found.sort_by_key(|(key, ..)| key.key().to_vec());
    let keys: Vec<_> = found.iter().map(|(key, attempt, _)| (key.clone(), *attempt)).collect();
    assert_eq!(keys, [(late, 1), (lost, 1)]);
    assert!(found.iter().all(|(.., since)| since.is_some_and(|since| since < LONG)), "{found:?}");
    let since = found[1].2.expect("a time");
    assert!(since + Duration::from_millis(5) >= lost_for, "{since:?} of {lost_for:?}");
    let some = store.0.some(&[&world.scope], 3, soon()).expect("a list");
    assert_eq!(some.len(), 3);
}
