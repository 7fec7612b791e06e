//! `forget` and `evict` affect only what existed before them, and block no later caller.

use std::thread;
use std::time::Duration;

use onceflight::{ErrorKind, Role};

use crate::support::*;

#[test]
fn evict_spares_a_lead_that_is_granted_before_its_reply_arrives() {
    let [one] = processes(|table| table.at_most_once().store_timeout(MAX_WAIT));
    drop(one.begin("order").lead());
    let replies = one.flaky.hold_eviction_replies("order");
    thread::scope(|scope| {
        let operator = scope.spawn(|| one.evict("order"));
        replies.wait_arrived(1);
        let retry = one.begin("order").lead();
        replies.open();
        assert!(operator.join().unwrap().unwrap());
        retry.complete(response(201)).unwrap();
    });
    assert_eq!(one.begin("order").replayed(), 201);
}

#[test]
fn evict_spares_the_failure_message_of_the_next_attempt() {
    let [one, two] = processes(|table| table.at_most_once().store_timeout(MAX_WAIT));
    one.try_run("order", || Err("first attempt")).unwrap_err();
    let replies = two.flaky.hold_eviction_replies("order");
    thread::scope(|scope| {
        scope.spawn(|| two.evict("order").unwrap());
        replies.wait_arrived(1);
        one.try_run("order", || Err("second attempt")).unwrap_err();
        replies.open();
    });
    assert_eq!(one.last_failure("order").unwrap().as_deref(), Some("second attempt"));
}

#[test]
fn forget_spares_a_refresh_that_begins_before_its_reply_arrives() {
    let [one] = processes(|table| table.ttl(LONG).stale_for(LONG).store_timeout(MAX_WAIT));
    one.run("report", || response(1)).unwrap();
    let reply = one.flaky.hold_next_reply(Operation::Forget);
    thread::scope(|scope| {
        let editor = scope.spawn(|| one.forget("report"));
        reply.wait_arrived(1);
        let refresh = one.begin("report").lead();
        reply.open();
        assert!(editor.join().unwrap().unwrap());
        refresh.complete(response(2)).unwrap();
    });
    assert_eq!(one.begin("report").replayed(), 2);
}

/// A leader probes its key with a claim before it replaces the stale copy.
#[test]
fn lost_reply_to_the_probe_of_an_evicted_key_blocks_no_caller() {
    let [one, two] = processes(|table| table.ttl(LONG).stale_for(LONG).store_timeout(MAX_WAIT));
    one.begin("report").lead().complete_for(response(0), Duration::from_millis(1)).unwrap();
    wait_until("the expiry", || two.look_up("report").unwrap().is_none());
    let lead = one.begin("report").lead();
    let copy_claim = one.flaky.hold_next_reply(Operation::Claim);
    one.flaky.next(Operation::Claim, Fault::LoseReply);
    thread::scope(|scope| {
        let leader = scope.spawn(|| kind(lead.complete(response(1))));
        copy_claim.wait_arrived(1);
        two.evict("report").unwrap();
        copy_claim.open();
        assert_eq!(leader.join().unwrap(), ErrorKind::Stale);
    });
    let lease_left = two.look_up("report").unwrap().and_then(|record| record.lease_left);
    assert!(lease_left < Some(Duration::from_secs(1)), "{lease_left:?}");
    let next = two.request("report").at_most_once().stale_for(Duration::ZERO).timeout(MAX_WAIT);
    assert_eq!(next.begin().lead().attempt(), 1);
}

/// The flaky store chooses a server by the first byte of a key, so the auxiliary records of `price`
/// are on another server than the key's own record.
#[test]
fn failed_server_of_an_auxiliary_record_does_not_keep_the_response_alive() {
    type Invalidate = fn(&Process) -> Result<bool, onceflight::Error>;
    let calls: [Invalidate; 2] = [|one| one.forget("price"), |one| one.evict("price")];
    for invalidate in calls {
        let [one] = processes(default_options);
        one.run("price", || response(1)).unwrap();
        one.flaky.every(Operation::Evict, Fault::Fail);
        one.flaky.hold_eviction_replies("price").open();
        assert_eq!(kind(invalidate(&one)), ErrorKind::Store);
        assert_eq!(one.run("price", || response(2)).unwrap().role, Role::Led);
    }
}

#[test]
fn forget_calls_a_failed_server_only_once() {
    let [one] = processes(default_options);
    one.flaky.every(Operation::Evict, Fault::Fail);
    assert_eq!(kind(one.forget("price")), ErrorKind::Store);
    assert_eq!(one.flaky.begun(Operation::Evict), 1);
}

/// The first byte of a key selects its server in a `Flaky`.
#[test]
fn failed_server_does_not_stop_evict_scope_on_the_others() {
    let [one] = processes(default_options);
    let keys = ["a", "b", "c", "d", "e", "f"];
    for key in keys {
        one.run(key, || response(1)).unwrap();
    }
    let first_listed = one.list_scope("", 1).unwrap().remove(0).key;
    one.flaky.hold_eviction_replies(str::from_utf8(first_listed.key()).unwrap()).fail_all();
    assert_eq!(kind(one.evict_scope("")), ErrorKind::Store);
    assert!(one.list_scope("", keys.len()).unwrap().is_empty());
}

#[test]
fn evict_scope_counts_only_the_records_that_it_has_deleted() {
    let [one, two] = processes(|table| table.store_timeout(MAX_WAIT));
    for key in ["kept", "gone"] {
        one.run(key, || response(1)).unwrap();
    }
    // The first listing is that of the guards.
    one.flaky.hold_next_reply(Operation::List).open();
    let listed = one.flaky.hold_next_reply(Operation::List);
    thread::scope(|scope| {
        let operator = scope.spawn(|| one.evict_scope(""));
        listed.wait_arrived(1);
        assert!(two.evict("gone").unwrap());
        listed.open();
        assert_eq!(operator.join().unwrap().unwrap(), 1);
    });
}
