//! A leader that declines to share its response.

use std::thread;

use crate::support::*;

#[test]
fn all_local_followers_bypass() {
    let [one] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let followers: Vec<_> = (0..8).map(|_| follow(scope, &one, "k")).collect();
        lead.decline().unwrap();
        for follower in followers {
            follower.join().unwrap().bypassed();
        }
    });
    assert_eq!(1, one.flaky.begun(Operation::Claim));
    assert!(one.look_up("k").unwrap().is_none());
}

#[test]
fn remote_watchers_lead_one_at_a_time() {
    let [one, two, three] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let watchers = [watch(scope, &two, "k"), watch(scope, &three, "k")];
        lead.decline().unwrap();
        let settled = watchers.map(|watcher| {
            scope.spawn(|| {
                let lead = watcher.join().unwrap().lead();
                let fence = lead.fence();
                lead.decline().unwrap();
                fence
            })
        });
        let [second, third] = settled.map(|settled| settled.join().unwrap());
        assert_ne!(second, third);
    });
}

#[test]
fn followers_bypass_only_after_the_store_has_released_the_key() {
    let [one] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let gate = one.flaky.hold_next(Operation::Release);
        let follower = follow(scope, &one, "k");
        let declining = scope.spawn(|| lead.decline());
        gate.wait_arrived(1);
        assert!(!follower.is_finished());
        assert_eq!(1, one.stats().waiting);
        gate.open();
        declining.join().unwrap().unwrap();
        follower.join().unwrap().bypassed();
    });
}
