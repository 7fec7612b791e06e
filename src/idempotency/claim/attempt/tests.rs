use std::thread;

use super::*;
use crate::idempotency::IdempotencyTable;
use crate::idempotency::group::GroupOutcome;
use crate::store::{MemoryStore, Response};

/// Otherwise it would get the forgotten response from a request that was sent before the `forget`.
#[test]
fn caller_that_begins_after_forget_queries_the_store_again() {
    let table = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
    let shared = &table.shared;
    // The timeout ends the test if it fails.
    let request = || table.request("k").timeout(Duration::from_secs(60)).claim_request().unwrap();
    let permit = || match ClaimAttempt::new(shared, request(), None).acquire_permit() {
        Ok(Acquired::Permit(permit)) => permit,
        _ => panic!("the group has no outcome yet"),
    };
    let wait_for_followers = |count| {
        while shared.stats().waiting < count {
            thread::yield_now();
        }
    };
    thread::scope(|scope| {
        // Only a group's second permit can have followers that began before its request.
        let first = permit();
        let second = scope.spawn(permit);
        wait_for_followers(1);
        drop(first);
        let permit = second.join().unwrap();
        let before = scope.spawn(|| ClaimAttempt::new(shared, request(), None).run());
        wait_for_followers(1);
        let sequence = shared.groups.next_sequence(&request().key);
        table.forget("k").unwrap();
        let after = scope.spawn(|| ClaimAttempt::new(shared, request(), None).run());
        wait_for_followers(2);
        permit.resolve_or_pass_on(sequence, GroupOutcome::Replayed(Response::new(1, b"forgotten")));
        assert!(matches!(before.join().unwrap(), Ok(Begun::Replayed(_))));
        assert!(matches!(after.join().unwrap(), Ok(Begun::Lead(_))));
    });
}

#[test]
fn follower_shares_the_response_of_a_redirected_lead() {
    let table = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
    let shared = &table.shared;
    // The timeout ends the test if it fails.
    let request =
        |key: &str| table.request(key).timeout(Duration::from_secs(60)).claim_request().unwrap();
    // The target's counter must be behind the counter of the group's key.
    let sequence = shared.groups.next_sequence(&request("k").key);
    let target = (0..1000)
        .map(|number| request(&number.to_string()).target())
        .find(|target| shared.groups.last_sequence(&target.key) < sequence)
        .unwrap();
    let mut leader = ClaimAttempt::new(shared, request("k"), None);
    leader.request.retarget(target);
    let Ok(Begun::Lead(lead)) = leader.run() else { panic!("the target is vacant") };
    thread::scope(|scope| {
        let follower = scope.spawn(|| ClaimAttempt::new(shared, request("k"), None).run());
        while shared.stats().waiting == 0 {
            thread::yield_now();
        }
        shared.driver.complete(lead.id, &Response::new(1, b"done"), None).unwrap();
        assert!(matches!(follower.join().unwrap(), Ok(Begun::Shared(_))));
    });
}
