//! The effect of `forget` on a key in each state.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use onceflight::idempotency::Begin;
use onceflight::store::{Claim, RecordState, Release, Response, Settled};
use onceflight::{Error, IdempotencyTable, Role};

use crate::flaky::{Flaky, Operation};
use crate::harness::*;

suite!(
    settled_record_is_deleted,
    earlier_follower_gets_forgotten_response,
    successor_of_a_forgotten_lead_is_not_forgotten,
    forgotten_lead_is_live,
    later_follower_gets_new_response_after_remote_forget;
    alone:
    response_of_forgotten_lead_is_not_cached,
    follower_of_a_local_leader_gets_new_response_after_remote_forget,
    follower_of_a_local_batch_gets_new_response_after_remote_forget,
);

const WATCH: fn() -> Claim<'static> = || Claim { watch: true, ..claim() };

fn settled_record_is_deleted(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    assert!(!store.forget(&key));
    let led = store.lead(&key, &claim());
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
    assert!(world.another().forget(&key));
    assert!(!store.forget(&key));
    assert_eq!(store.lead(&key, &claim()).grant.attempt, 1);
}

/// A leader loads an old value while a new one is written. Callers that arrive after the `forget`
/// must get the new value, even if they waited for that leader.
fn response_of_forgotten_lead_is_not_cached(world: &World) {
    let (key, store, other) = (world.key("k"), world.store(), world.another());
    let led = store.lead(&key, &claim());
    assert!(!other.forget(&key));
    assert!(!other.forget(&key));
    let (epoch, _) = in_progress(other.claim(&key, &WATCH()));
    assert!(epoch > led.held.epoch);
    assert_eq!(store.checkpoint(&key, led.held, b"half"), Settled::Done);
    assert_eq!(store.renew(&key, led.held, Some(LONG)), Settled::Done);
    assert_eq!(store.complete(&key, led.held, b"old", LONG), Settled::Done);
    assert_eq!(store.complete(&key, led.held, b"old", LONG), Settled::Done);
    assert!(other.read(&key).is_none());
    let next = other.lead(&key, &Claim { following: Some(epoch), ..claim() });
    assert_eq!((next.grant.attempt, next.held.epoch >= epoch), (1, true));
    assert_eq!(other.complete(&key, next.held, b"new", LONG), Settled::Done);
    assert_eq!(completed(store.claim(&key, &claim())).data(), b"new");
}

fn earlier_follower_gets_forgotten_response(world: &World) {
    let (key, store, other) = (world.key("k"), world.store(), world.another());
    let led = store.lead(&key, &claim());
    let (epoch, _) = in_progress(other.claim(&key, &WATCH()));
    assert_eq!(epoch, led.held.epoch);
    assert!(!store.forget(&key));
    assert_eq!(store.complete(&key, led.held, b"old", LONG), Settled::Done);
    let claimed = other.claim(&key, &Claim { following: Some(epoch), ..claim() });
    assert_eq!(completed(claimed).data(), b"old");
}

fn successor_of_a_forgotten_lead_is_not_forgotten(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    assert!(!store.forget(&key));
    assert_eq!(store.release(&key, led.held, Release::Abandon), Settled::Done);
    let next = store.lead(&key, &claim());
    assert_eq!(next.grant.attempt, 2);
    assert_eq!(store.complete(&key, next.held, b"new", LONG), Settled::Done);
    assert_eq!(completed(store.claim(&key, &claim())).data(), b"new");
}

/// No other caller may take over its work.
fn forgotten_lead_is_live(world: &World) {
    let (key, store) = (world.key("k"), world.store());
    let led = store.lead(&key, &claim());
    assert!(!store.forget(&key));
    let record = store.record(&key);
    assert_eq!((record.state, record.epoch), (RecordState::InProgress, led.held.epoch));
    assert!(record.lease_left.expect("a lease") > Duration::ZERO);
    assert_eq!(store.release(&key, led.held, CANCEL), Settled::Done);
    assert!(store.read(&key).is_none());
}

/// One process loads an old value, a second forgets the key, and two callers in a third wait. The
/// caller that arrived after its process learned of the `forget` must get the new value, although
/// the process was already waiting.
fn later_follower_gets_new_response_after_remote_forget(world: &World) {
    let table = |store| {
        let table = IdempotencyTable::builder().scope(&world.scope);
        table.over(store).expect("a table")
    };
    let [loads, forgets] = [(); 2].map(|()| table(world.another().0));
    let wire = Flaky::wrap(world.another().0);
    let waits = table(Arc::clone(&wire) as Arc<_>);
    let price = |begun: Result<Begin<'_>, Error>| match begun.expect("an outcome") {
        Begin::Lead(lead) => {
            lead.complete(Response::new(200, b"new")).expect("it leads");
            b"new and loaded by this caller".to_vec()
        }
        Begin::Shared(response) | Begin::Replayed(response) => response.data().to_vec(),
        Begin::Bypass => panic!("no leader declines"),
    };
    let Ok(Begin::Lead(old)) = loads.begin("price") else { panic!("the key is new") };
    thread::scope(|scope| {
        let caller = || price(waits.begin_timeout("price", MAX_WAIT));
        let before = scope.spawn(caller);
        wire.wait_ended(Operation::Claim, 2); // The second claim follows the subscription.
        assert!(!forgets.forget("price").expect("a reply"));
        let next = wire.begun(Operation::Claim) + 1;
        wire.wait_ended(Operation::Claim, next); // A long wait rechecks the record periodically.
        let since = scope.spawn(caller);
        eventually("a caller in line", || (waits.stats().waiting == 1).then_some(()));
        old.complete(Response::new(200, b"old")).expect("it leads");
        assert_eq!(before.join().expect("a reply"), b"old");
        assert_eq!(since.join().expect("a reply"), b"new and loaded by this caller");
    });
    for table in [&loads, &forgets, &waits] {
        assert_eq!(price(table.begin("price")), b"new");
    }
}

fn follower_of_a_local_leader_gets_new_response_after_remote_forget(world: &World) {
    for ttl in [LONG, Duration::ZERO] {
        assert_only_forgotten_key_is_loaded_again(world, ttl, |table, keys, work| {
            let leads = keys.map(|key| match table.begin(key) {
                Ok(Begin::Lead(lead)) => lead,
                other => panic!("the key is new: {other:?}"),
            });
            let response = work();
            for lead in leads {
                lead.complete(response.clone()).expect("it leads");
            }
        });
    }
}

fn follower_of_a_local_batch_gets_new_response_after_remote_forget(world: &World) {
    assert_only_forgotten_key_is_loaded_again(world, LONG, |table, keys, work| {
        for outcome in table.run_many(keys, |missing| vec![work(); missing.len()]) {
            assert_eq!(outcome.expect("a response").role, Role::Led);
        }
    });
}

/// `lead` leads two keys. During its work, another process forgets one of them, and then each key
/// gets a follower.
fn assert_only_forgotten_key_is_loaded_again(
    world: &World,
    ttl: Duration,
    lead: impl Fn(&IdempotencyTable, [&str; 2], &mut dyn FnMut() -> Response),
) {
    let [loads, forgets] = [(); 2].map(|()| {
        let table = IdempotencyTable::builder().scope(&world.scope).ttl(ttl);
        table.store_timeout(MAX_WAIT / 4).over(world.another().0).expect("a table")
    });
    let forgotten = unique();
    let untouched = unique();
    let keys = [&*forgotten, &*untouched];
    let price = |key| loads.run(key, || Response::new(200, b"new")).expect("a response").value;
    thread::scope(|scope| {
        let mut followers = Vec::new();
        lead(&loads, keys, &mut || {
            assert!(!forgets.forget(&forgotten).expect("a reply"));
            followers.extend(keys.map(|key| scope.spawn(move || price(key))));
            eventually("callers in line", || (loads.stats().waiting == 2).then_some(()));
            Response::new(200, b"old")
        });
        for (follower, expected) in followers.into_iter().zip([b"new", b"old"]) {
            assert_eq!(follower.join().expect("no panic").data(), expected);
        }
    });
}
