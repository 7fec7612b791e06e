//! Watchers learn of other processes' outcomes through notifications, or else by polling.

use std::thread;
use std::time::Duration;

use onceflight::ErrorKind;

use crate::support::*;

#[test]
fn timed_out_watcher_passes_the_permit_on() {
    let [one, two] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let watcher = scope.spawn(|| two.begin_timeout("k", SHORT * 5));
        two.flaky.wait_ended(Operation::Claim, 1);
        let behind = scope.spawn(|| two.begin_waiting("k"));
        assert_eq!(ErrorKind::Timeout, kind(watcher.join().unwrap()));
        // The next follower now queries the store itself.
        wait_for_followers(&two, 0);
        lead.complete(response(1)).unwrap();
        assert_eq!(1, behind.join().unwrap().status());
    });
    assert_eq!(1, two.stats().timeouts);
}

#[test]
fn permit_passes_through_several_timed_out_watchers() {
    let [one, two] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let two = &two;
        let short_timeout: Vec<_> =
            (1..6).map(|n| scope.spawn(move || two.begin_timeout("k", n * SHORT))).collect();
        two.flaky.wait_ended(Operation::Claim, 1);
        let patient = scope.spawn(|| two.begin_waiting("k"));
        for follower in short_timeout {
            assert_eq!(ErrorKind::Timeout, kind(follower.join().unwrap()));
        }
        lead.abandon().unwrap();
        let next = patient.join().unwrap().lead();
        assert_eq!(2, next.attempt());
        next.complete(response(2)).unwrap();
    });
}

#[test]
fn next_permit_holder_gets_an_uncached_response() {
    let [one, two] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        two.flaky.set_listener_mode(ListenerMode::Disconnected);
        let watcher = scope.spawn(|| two.begin_timeout("k", SHORT * 10));
        two.flaky.wait_ended(Operation::Claim, 1);
        let gate = two.flaky.hold_next(Operation::Claim);
        let behind = follow(scope, &two, "k");
        // The watcher's next claim hangs until its deadline.
        gate.wait_arrived(1);
        lead.complete_for(response(1), Duration::ZERO).unwrap();
        assert_eq!(ErrorKind::Store, kind(watcher.join().unwrap()));
        assert_eq!(1, behind.join().unwrap().status());
    });
}

#[test]
fn watchers_poll_while_the_listener_is_disconnected() {
    let [one, two] = processes(default_options);
    two.flaky.set_listener_mode(ListenerMode::Disconnected);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let watcher = watch(scope, &two, "k");
        two.flaky.wait_ended(Operation::Listen, 2);
        lead.complete(response(1)).unwrap();
        assert_eq!(1, watcher.join().unwrap().shared());
    });
}

#[test]
fn watchers_poll_if_notifications_are_dropped() {
    let [one, two] = processes(default_options);
    two.flaky.set_listener_mode(ListenerMode::DropsNotifications);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let watcher = watch(scope, &two, "k");
        // The watcher has claimed again since it subscribed, so only polling can cause another
        // claim.
        two.flaky.wait_ended(Operation::Claim, 2);
        lead.complete(response(1)).unwrap();
        assert_eq!(1, watcher.join().unwrap().shared());
    });
}

#[test]
fn listener_reconnects() {
    let [one, two] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let watcher = watch(scope, &two, "k");
        two.flaky.wait_ended(Operation::Listen, 1);
        two.flaky.set_listener_mode(ListenerMode::Disconnected);
        two.flaky.wait_ended(Operation::Listen, 3);
        two.flaky.set_listener_mode(ListenerMode::Normal);
        let tries = two.flaky.ended(Operation::Listen);
        two.flaky.wait_ended(Operation::Listen, tries + 1);
        lead.complete(response(1)).unwrap();
        assert_eq!(1, watcher.join().unwrap().shared());
    });
}

#[test]
fn settlement_during_listener_startup_is_noticed() {
    let [one, two] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let gate = two.flaky.hold_next(Operation::Listen);
        let watcher = watch(scope, &two, "k");
        gate.wait_arrived(1);
        lead.complete(response(1)).unwrap();
        gate.open();
        assert_eq!(1, watcher.join().unwrap().shared());
    });
}

#[test]
fn one_listener_serves_all_keys() {
    let [one, two] = processes(default_options);
    let keys: Vec<String> = (0..32).map(|number| format!("k{number}")).collect();
    let leads: Vec<_> = keys.iter().map(|key| one.begin(key).lead()).collect();
    thread::scope(|scope| {
        let watchers: Vec<_> = keys.iter().map(|key| watch(scope, &two, key)).collect();
        for (lead, status) in leads.into_iter().zip(0..) {
            lead.complete(response(status)).unwrap();
        }
        for (watcher, status) in watchers.into_iter().zip(0..) {
            assert_eq!(status, watcher.join().unwrap().status());
        }
    });
    assert_eq!(1, two.flaky.begun(Operation::Listen));
}

#[test]
fn table_without_watchers_does_not_listen() {
    let [one] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let follower = follow(scope, &one, "k");
        lead.complete(response(1)).unwrap();
        assert_eq!(1, follower.join().unwrap().shared());
    });
    assert_eq!(0, one.flaky.begun(Operation::Listen));
}

#[test]
fn watcher_leads_after_eviction() {
    let [one, two, three] = processes(default_options);
    let late = one.begin("k").lead();
    thread::scope(|scope| {
        let watcher = watch(scope, &two, "k");
        assert!(three.evict("k").unwrap());
        let next = watcher.join().unwrap().lead();
        assert_eq!(1, next.attempt());
        assert!(next.fence() > late.fence());
        assert_eq!(ErrorKind::Stale, kind(late.complete(response(1))));
        next.complete(response(2)).unwrap();
    });
}
