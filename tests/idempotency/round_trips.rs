//! The store calls of a flight: one claim and one completion, whatever the number of followers.

use std::thread;

use onceflight::ErrorKind;

use crate::support::*;

const MANY: usize = 64;

#[test]
fn flight_with_many_followers_takes_one_claim_and_one_completion() {
    let [one] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let followers: Vec<_> = (0..MANY).map(|_| scope.spawn(|| one.begin_waiting("k"))).collect();
        wait_for_followers(&one, MANY as u64);
        lead.complete(response(1)).unwrap();
        for follower in followers {
            assert_eq!(1, follower.join().unwrap().shared());
        }
    });
    assert_eq!(1, one.flaky.begun(Operation::Claim));
    assert_eq!(1, one.flaky.begun(Operation::Complete));
    assert_eq!(2, one.flaky.all_begun());
}

/// The first result may be older than the followers, so one of them claims again for all.
#[test]
fn followers_of_a_claim_share_the_next_claim() {
    let [one] = processes(default_options);
    one.begin("k").lead().complete(response(1)).unwrap();
    let gate = one.flaky.hold_next(Operation::Claim);
    thread::scope(|scope| {
        let first = scope.spawn(|| one.begin_waiting("k"));
        gate.wait_arrived(1);
        let others: Vec<_> = (0..MANY).map(|_| scope.spawn(|| one.begin_waiting("k"))).collect();
        wait_for_followers(&one, MANY as u64);
        gate.open();
        assert_eq!(1, first.join().unwrap().replayed());
        for other in others {
            assert_eq!(1, other.join().unwrap().replayed());
        }
    });
    assert_eq!(3, one.flaky.begun(Operation::Claim));
    assert_eq!(4, one.flaky.all_begun());
}

#[test]
fn replay_takes_one_claim() {
    let [one, two] = processes(default_options);
    one.begin("k").lead().complete(response(1)).unwrap();
    assert_eq!(1, two.begin("k").replayed());
    assert_eq!((1, 1), (two.flaky.begun(Operation::Claim), two.flaky.all_begun()));
}

#[test]
fn zero_timeout_takes_one_read_if_the_leader_is_local() {
    let [one] = processes(default_options);
    let lead = one.begin("k").lead();
    assert_eq!(ErrorKind::Timeout, kind(one.begin_now("k")));
    assert_eq!((1, 1), (one.flaky.begun(Operation::Claim), one.flaky.begun(Operation::Read)));
    lead.complete(response(1)).unwrap();
}

#[test]
fn only_one_remote_follower_queries_the_store() {
    let [one, two] = processes(default_options);
    let lead = one.begin("k").lead();
    thread::scope(|scope| {
        let watcher = watch(scope, &two, "k");
        let followers: Vec<_> = (0..MANY).map(|_| scope.spawn(|| two.begin_waiting("k"))).collect();
        wait_for_followers(&two, MANY as u64);
        lead.complete(response(1)).unwrap();
        assert_eq!(1, watcher.join().unwrap().shared());
        for follower in followers {
            assert_eq!(1, follower.join().unwrap().shared());
        }
    });
    // The watcher claims before and after it subscribes, after the notification, and when it polls.
    let claims = two.flaky.begun(Operation::Claim);
    assert!(claims < MANY / 4, "{claims}");
    assert_eq!(claims, two.flaky.all_begun());
}
