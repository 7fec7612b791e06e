//! Leader election: of any number of claims, exactly one leads.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use onceflight::store::{Claim, Claimed, RecordKey, Settled};

use crate::harness::*;

suite!(
    vacant_key_leads,
    rejected_claim_changes_nothing,
    one_concurrent_claim_leads_a_released_record,
    all_losers_get_the_winners_response,
    scopes_and_keys_do_not_mix;
    alone:
    live_lead_blocks_other_claims,
    one_concurrent_claim_leads,
    one_concurrent_claim_leads_an_expired_record,
    leads_never_overlap_under_churn,
);

fn vacant_key_leads(world: &World) {
    let led = world.store().lead(&world.key("k"), &claim());
    assert_eq!(led.grant.attempt, 1);
    assert_eq!(led.grant.checkpoint, None);
    assert!(!led.grant.taken_over);
}

fn live_lead_blocks_other_claims(world: &World) {
    let key = world.key("k");
    let led = world.store().lead(&key, &claim());
    for other in [world.store().clone(), world.another()] {
        let (epoch, lease_left) = in_progress(other.claim(&key, &claim()));
        assert_eq!(epoch, led.held.epoch);
        let left = lease_left.expect("a lease");
        assert!(left <= LONG && left > LONG / 2, "{left:?}");
    }
}

fn rejected_claim_changes_nothing(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    assert_eq!(store.checkpoint(&key, led.held, b"half"), Settled::Done);
    let before = stable_fields(store.read(&key));
    let other = world.another();
    in_progress(other.claim(&key, &claim()));
    in_progress(other.claim(&key, &Claim { watch: true, ..claim() }));
    mismatch(&other.claim(&key, &Claim { fingerprint: Some(b"other"), ..claim() }));
    assert_eq!(stable_fields(store.read(&key)), before);
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
}

/// Exactly one of 16 threads leads, whichever handle it uses, and the others get its epoch.
fn one_concurrent_claim_leads(world: &World) {
    let stores = world.others(4);
    for round in 0..10 {
        assert_one_leads(&stores, &world.key(&format!("round {round}")), 1);
    }
}

fn one_concurrent_claim_leads_an_expired_record(world: &World) {
    let stores = world.others(4);
    for round in 0..5 {
        let key = world.key(&format!("round {round}"));
        let led = world.store().lead(&key, &claim());
        assert_eq!(
            world.store().complete(&key, led.held, b"old", std::time::Duration::ZERO),
            Settled::Done
        );
        assert_one_leads(&stores, &key, 1);
    }
}

fn one_concurrent_claim_leads_a_released_record(world: &World) {
    let stores = world.others(4);
    for round in 0..5 {
        let key = world.key(&format!("round {round}"));
        let led = world.store().lead(&key, &claim());
        assert_eq!(world.store().release(&key, led.held, CANCEL_FOR_SUCCESSOR), Settled::Done);
        assert_one_leads(&stores, &key, 2);
    }
}

fn assert_one_leads(stores: &[Client], key: &RecordKey, attempt: u32) {
    let outcomes = concurrently(16, |number| stores[number % 4].claim(key, &claim()));
    let grants = outcomes.iter().filter_map(|outcome| match outcome {
        Claimed::Lead(grant) => Some(grant),
        _ => None,
    });
    let [lead] = *grants.collect::<Vec<_>>() else { panic!("expected one lead: {outcomes:?}") };
    assert_eq!(lead.attempt, attempt);
    let epoch = lead.epoch;
    for outcome in outcomes.into_iter().filter(|outcome| !matches!(outcome, Claimed::Lead(_))) {
        assert_eq!(in_progress(outcome).0, epoch);
    }
}

fn all_losers_get_the_winners_response(world: &World) {
    let (key, stores) = (world.key("k"), world.others(4));
    let led_by = AtomicUsize::new(0);
    let responses = concurrently(12, |number| {
        let store = &stores[number % 4];
        loop {
            let claim = claim();
            match store.claim(&key, &claim) {
                Claimed::Completed(response) => return response.data().to_vec(),
                Claimed::InProgress { .. } => std::thread::sleep(SHORT / 50),
                lead => {
                    let held = led(&claim, lead).held;
                    led_by.fetch_add(1, Ordering::Relaxed);
                    let data = number.to_string();
                    assert_eq!(store.complete(&key, held, data.as_bytes(), LONG), Settled::Done);
                }
            }
        }
    });
    assert_eq!(led_by.into_inner(), 1);
    assert!(responses.windows(2).all(|pair| pair[0] == pair[1]), "{responses:?}");
}

/// While records are deleted and recreated concurrently, leads never overlap, epochs increase and
/// no call fails.
fn leads_never_overlap_under_churn(world: &World) {
    let (key, stores) = (world.key("k"), world.others(4));
    let (leading, leads) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let last = AtomicU64::new(0);
    concurrently(8, |number| {
        let store = &stores[number % 4];
        while leads.load(Ordering::Relaxed) < 100 {
            let claim = claim();
            if let lead @ Claimed::Lead(_) = store.claim(&key, &claim) {
                let held = led(&claim, lead).held;
                assert_eq!(leading.fetch_add(1, Ordering::SeqCst), 0, "two leads at once");
                let last = last.swap(held.epoch, Ordering::Relaxed);
                leads.fetch_add(1, Ordering::Relaxed);
                leading.fetch_sub(1, Ordering::SeqCst);
                assert_eq!(store.release(&key, held, CANCEL), Settled::Done);
                assert!(last < held.epoch, "{} after {last}", held.epoch);
            } else {
                std::thread::sleep(SHORT / 50); // Don't starve the leader of CPU time.
            }
        }
    });
}

/// Equal keys in different scopes are independent, and the boundary between scope and key matters.
fn scopes_and_keys_do_not_mix(world: &World) {
    let key = |scope: &str, key: &str| {
        RecordKey::new([&*world.scope, scope.as_bytes()].concat(), key).expect("a short scope")
    };
    let keys = [key("a", "bc"), key("ab", "c"), key("a", "c"), key("abc", ""), key("", "abc")];
    for (number, key) in keys.iter().enumerate() {
        let led = world.store().lead(key, &claim());
        let data = number.to_string();
        assert_eq!(world.store().complete(key, led.held, data.as_bytes(), LONG), Settled::Done);
    }
    for (number, key) in keys.iter().enumerate() {
        let response = completed(world.another().claim(key, &claim()));
        assert_eq!(response.data(), number.to_string().as_bytes());
    }
}
