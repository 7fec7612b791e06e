//! Followers are notified when the lead that they wait for ends.

use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use onceflight::store::{Claim, Claimed, Heard, News, RecordKey, Release, Settled};

use crate::harness::*;

suite!(
    completion_notifies,
    release_notifies,
    withdrawal_notifies,
    eviction_notifies,
    every_listener_is_notified,
    handover_is_never_missed,
    all_of_many_records_notify,
    wait_without_notification_times_out,
);

fn watch() -> Claim<'static> {
    Claim { watch: true, ..claim() }
}

/// Waits for a notification that may concern this record. Spurious ones are allowed.
#[track_caller]
fn wait_for_notification(listener: &mut dyn News, key: &RecordKey) {
    let until = Instant::now() + MAX_WAIT;
    let mut notification = false;
    while !notification {
        assert!(Instant::now() < until, "no notification arrived");
        let mut listen = |it| notification |= it == Heard::Any || it == Heard::Record(key.id());
        listener.wait(until, &mut listen).expect("a notification");
    }
}

/// Listens and then claims, as followers do, so that no later settlement is missed.
#[track_caller]
fn follow(store: &Client, key: &RecordKey) -> Box<dyn News> {
    let listener = store.listen();
    in_progress(store.claim(key, &watch()));
    listener
}

fn completion_notifies(world: &World) {
    let (leader, follower) = (world.store(), world.another());
    for (number, ttl) in [LONG, Duration::ZERO].into_iter().enumerate() {
        let key = world.key(&number.to_string());
        let led = leader.lead(&key, &claim());
        let mut listener = follow(&follower, &key);
        assert_eq!(leader.complete(&key, led.held, b"done", ttl), Settled::Done);
        wait_for_notification(&mut *listener, &key);
        let following = Claim { following: Some(led.held.epoch), ..watch() };
        assert_eq!(completed(follower.claim(&key, &following)).data(), b"done");
    }
}

fn release_notifies(world: &World) {
    let (leader, follower) = (world.store(), world.another());
    for release in [CANCEL, CANCEL_FOR_SUCCESSOR, Release::Abandon] {
        let key = world.key(&format!("{release:?}"));
        let led = leader.lead(&key, &claim());
        let mut listener = follow(&follower, &key);
        assert_eq!(leader.release(&key, led.held, release), Settled::Done);
        wait_for_notification(&mut *listener, &key);
        let _ = follower.lead(&key, &watch());
    }
}

/// Covers a first attempt, which is deleted, and a second one, which is abandoned.
fn withdrawal_notifies(world: &World) {
    let (key, leader, follower) = (world.key("k"), world.store(), world.another());
    for attempt in [1, 2] {
        let led = leader.lead(&key, &claim());
        assert_eq!(led.grant.attempt, attempt);
        let mut listener = follow(&follower, &key);
        leader.withdraw(&key, led.held.token);
        wait_for_notification(&mut *listener, &key);
        let next = follower.lead(&key, &watch());
        assert_eq!(next.grant.attempt, attempt);
        assert_eq!(follower.release(&key, next.held, CANCEL_FOR_SUCCESSOR), Settled::Done);
    }
}

fn eviction_notifies(world: &World) {
    let (key, follower) = (world.key("k"), world.another());
    let _ = world.store().lead(&key, &claim());
    let mut listener = follow(&follower, &key);
    assert!(world.store().evict(&key));
    wait_for_notification(&mut *listener, &key);
    let _ = follower.lead(&key, &watch());
}

/// Includes a listener on the leader's own handle, and two listeners on one handle.
fn every_listener_is_notified(world: &World) {
    let (key, leader, other) = (world.key("k"), world.store(), world.another());
    let led = leader.lead(&key, &claim());
    let mut all = [leader, &other, &other].map(|store| follow(store, &key));
    assert_eq!(leader.complete(&key, led.held, b"done", LONG), Settled::Done);
    for listener in &mut all {
        wait_for_notification(&mut **listener, &key);
    }
}

/// One thread leads and settles while another claims and waits, with the tightest possible race.
fn handover_is_never_missed(world: &World) {
    const ROUNDS: u64 = 60;
    let (key, leader, follower) = (world.key("k"), world.store(), world.another());
    let ready = Barrier::new(2);
    thread::scope(|scope| {
        scope.spawn(|| {
            for round in 0..ROUNDS {
                let led = leader.lead(&key, &claim());
                ready.wait();
                let settled = match round % 2 {
                    0 => leader.complete(&key, led.held, b"done", Duration::ZERO),
                    _ => leader.release(&key, led.held, CANCEL_FOR_SUCCESSOR),
                };
                assert_eq!(settled, Settled::Done);
                ready.wait(); // Wait until the follower has its outcome.
            }
        });
        let mut listener = follower.listen();
        for round in 0..ROUNDS {
            ready.wait();
            let mut following = None;
            loop {
                let claim = Claim { following, ..watch() };
                match follower.claim(&key, &claim) {
                    Claimed::InProgress { epoch, .. } => {
                        following = Some(epoch);
                        wait_for_notification(&mut *listener, &key);
                    }
                    Claimed::Completed(response) => {
                        assert_eq!(response.data(), b"done");
                        break;
                    }
                    // The claim arrived after the lead had ended, or became its successor.
                    Claimed::Lead(grant) => {
                        assert!(round % 2 == 1 || following.is_none(), "the response was lost");
                        let held = led(&claim, Claimed::Lead(grant)).held;
                        assert_eq!(follower.release(&key, held, CANCEL), Settled::Done);
                        break;
                    }
                    other => panic!("{other:?}"),
                }
            }
            ready.wait();
        }
    });
}

fn all_of_many_records_notify(world: &World) {
    let (leader, follower) = (world.store(), world.another());
    let keys: Vec<_> = (0..50).map(|number| world.key(&number.to_string())).collect();
    let leads: Vec<_> = keys.iter().map(|key| leader.lead(key, &claim())).collect();
    let mut listener = follower.listen();
    for key in &keys {
        in_progress(follower.claim(key, &watch()));
    }
    thread::scope(|scope| {
        scope.spawn(|| {
            for (key, led) in keys.iter().zip(&leads) {
                assert_eq!(leader.complete(key, led.held, b"done", LONG), Settled::Done);
            }
        });
        let mut open: Vec<_> = keys.iter().collect();
        let until = Instant::now() + MAX_WAIT;
        while !open.is_empty() {
            assert!(Instant::now() < until, "{} got no notification", open.len());
            let mut is_notified = Vec::new();
            listener
                .wait(until, &mut |notification| is_notified.push(notification))
                .expect("a notification");
            open.retain(|key| {
                let named = is_notified.contains(&Heard::Any)
                    || is_notified.contains(&Heard::Record(key.id()));
                // A notification before this record's end belongs to another record, so keep
                // waiting.
                !(named && matches!(follower.claim(key, &watch()), Claimed::Completed(_)))
            });
        }
    });
}

fn wait_without_notification_times_out(world: &World) {
    let key = world.key("k");
    let _ = world.store().lead(&key, &claim());
    let mut listener = follow(&world.another(), &key);
    let until = Instant::now() + SHORT;
    let mut own = false;
    while Instant::now() < until {
        listener
            .wait(until, &mut |notification| own |= notification == Heard::Record(key.id()))
            .expect("no news");
    }
    assert!(!own, "nothing was settled");
    // A wait whose deadline has passed polls once and does not block.
    listener.wait(until, &mut |_| ()).expect("no news");
}
