//! The operations for operators: `forget`, `look_up`, `list`, `evict` and `purge`.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use onceflight::ErrorKind;
use onceflight::store::RecordState;
use test_support::grace;

use crate::support::*;

#[test]
fn record_reports_all_fields() {
    let [one, two] = processes(|table| table.scope("ada"));
    assert!(two.look_up("k").unwrap().is_none());
    let lead = one.request("k").fingerprint("f").begin().lead();
    lead.set_checkpoint(b"half").unwrap();
    let record = two.record("k");
    assert_eq!((&b"ada"[..], &b"k"[..]), (record.key.scope(), record.key.key()));
    assert_eq!((RecordState::InProgress, 1), (record.state, record.attempt));
    assert_eq!(lead.fence(), record.epoch);
    assert_eq!(Some(&b"f"[..]), record.fingerprint.as_deref());
    assert_eq!(Some(&b"half"[..]), record.checkpoint.as_deref());
    assert!(record.lease_left.is_some_and(|left| !left.is_zero()));
    assert_eq!(None, record.response);

    lead.complete_for(response(1), LONG).unwrap();
    let record = two.record("k");
    assert_eq!(RecordState::Completed, record.state);
    assert_eq!((Some(response(1)), None), (record.response, record.lease_left));
    assert!(record.expires_in.is_some_and(|left| left > LONG / 2 && left <= LONG));
}

#[test]
fn record_reports_an_expired_lease() {
    let [one, two] = processes(short_lease);
    let late = one.begin("k").lead();
    pass(SHORT);
    assert_eq!(Some(Duration::ZERO), two.record("k").lease_left);
    drop(late);
}

#[test]
fn forget_deletes_settled_records_but_not_leads() {
    let [one, two] = processes(default_options);
    assert!(!one.forget("k").unwrap());
    let lead = one.begin("k").lead();
    assert!(!one.forget("k").unwrap());
    assert!(!two.forget("k").unwrap());
    assert_eq!(ErrorKind::Timeout, kind(two.begin_now("k")));
    lead.complete(response(1)).unwrap();
    two.begin_now("k").lead().complete(response(2)).unwrap();
    assert_eq!(2, one.begin_now("k").replayed());
    assert!(two.forget("k").unwrap());
    assert!(!two.forget("k").unwrap());

    let lead = one.begin("k").lead();
    assert_eq!(1, lead.attempt());
    lead.set_checkpoint(b"half").unwrap();
    lead.cancel().unwrap();
    assert!(one.forget("k").unwrap());
    assert_eq!(1, one.begin("k").lead().attempt());
}

#[test]
fn fence_increases_across_forget_evict_and_expiry() {
    let [one, two] = processes(default_options);
    let mut last = 0;
    let mut grown = |fence| {
        assert!(fence > last, "{fence} after {last}");
        last = fence;
    };
    for _ in 0..3 {
        let lead = one.begin("k").lead();
        grown(lead.fence());
        lead.complete(response(1)).unwrap();
        assert!(one.forget("k").unwrap());
        let lead = two.begin("k").lead();
        grown(lead.fence());
        assert!(one.evict("k").unwrap());
        assert_eq!(ErrorKind::Stale, kind(lead.complete(response(1))));
        let lead = one.begin("k").lead();
        grown(lead.fence());
        lead.complete_for(response(1), Duration::ZERO).unwrap();
    }
}

#[test]
fn evict_supersedes_the_lead_and_releases_its_followers() {
    let [one, two] = processes(default_options);
    assert!(!two.evict("k").unwrap());
    let late = one.begin("k").lead();
    thread::scope(|scope| {
        let follower = follow(scope, &one, "k");
        assert!(two.evict("k").unwrap());
        let refused = late.complete(response(1)).unwrap_err();
        assert_eq!((ErrorKind::Stale, response(1)), (refused.error.kind(), refused.response));
        let next = follower.join().unwrap().lead();
        assert_eq!(1, next.attempt());
        next.complete(response(2)).unwrap();
    });
    assert!(two.evict("k").unwrap());
    assert!(two.look_up("k").unwrap().is_none());
}

#[test]
fn evict_frees_the_key_in_the_process_that_leads_it() {
    let [one] = processes(|table| table.lease(Duration::MAX));
    let late = one.begin("k").lead();
    thread::scope(|scope| {
        let follower = scope.spawn(|| one.begin_timeout("k", HEARTBEAT_LEASE));
        wait_for_followers(&one, 1);
        assert!(one.evict("k").unwrap());
        follower.join().unwrap().lead().complete(response(2)).unwrap();
    });
    assert_eq!(2, one.begin_timeout("k", HEARTBEAT_LEASE).replayed());
    assert_eq!(ErrorKind::Stale, kind(late.complete(response(1))));
}

#[test]
fn list_pages_through_a_scope() {
    let [one] = processes(|table| table.scope("ada"));
    for number in 0..25 {
        one.begin(format!("k{number}")).lead().complete(response(number)).unwrap();
    }
    let _in_progress = one.begin("in progress").lead();
    one.request("k1").scope("bob").begin().lead().complete(response(1)).unwrap();
    one.request("gone").ttl(Duration::ZERO).begin().lead().complete(response(1)).unwrap();

    let (mut keys, mut after, mut pages) = (BTreeSet::new(), None, 0);
    loop {
        let page = one.list(after, 10).unwrap();
        let Some(last) = page.last() else { break };
        assert!(page.len() <= 10);
        assert!(page.iter().all(|record| after.is_none_or(|after| record.key.id() > after)));
        assert!(page.iter().all(|record| record.response.is_none()));
        after = Some(last.key.id());
        let found: Vec<_> = page.iter().map(|record| record.key.key().to_vec()).collect();
        for key in found {
            assert!(keys.insert(key), "listed twice");
        }
        pages += 1;
    }
    assert_eq!((26, 3), (keys.len(), pages));
    assert!(keys.contains(&b"in progress"[..]) && !keys.contains(&b"gone"[..]));
    assert!(one.list(None, 0).unwrap().is_empty());
}

#[test]
fn purge_deletes_records_after_the_grace_period() {
    grace::with_short_period(
        "operators::purge_deletes_records_after_the_grace_period",
        purge_in_batches,
    );
}

fn purge_in_batches() {
    let [one, two] = eventually("a purge in time", || {
        let ([one, two], began) = (processes(default_options), Instant::now());
        for number in 0..3 {
            one.begin(format!("gone{number}")).lead().complete_for(response(1), SHORT).unwrap();
        }
        pass(SHORT);
        let purged = two.purge(10).unwrap();
        let in_time = began.elapsed() < grace::TIME;
        in_time.then(|| assert_eq!(0, purged)).map(|()| [one, two])
    });
    let lead = one.begin("led").lead();
    one.begin("kept").lead().complete(response(1)).unwrap();
    let mut purged = 0;
    wait_until("the records are old enough", || {
        thread::sleep(SHORT);
        let batch = two.purge(2).unwrap();
        assert!(batch <= 2);
        purged += batch;
        purged == 3
    });
    assert_eq!(0, two.purge(2).unwrap());
    lead.complete(response(1)).unwrap();
    for key in ["led", "kept"] {
        assert_eq!(1, two.begin_now(key).replayed());
    }
}

#[test]
fn operator_calls_report_store_errors() {
    use Operation::{Evict, Forget, List, Purge, Read};
    let [one] = processes(default_options);
    for operation in [Forget, Read, List, Evict, Purge] {
        one.flaky.every(operation, Fault::Fail);
    }
    assert_eq!(ErrorKind::Store, kind(one.forget("k")));
    assert_eq!(ErrorKind::Store, kind(one.look_up("k")));
    assert_eq!(ErrorKind::Store, kind(one.list(None, 1)));
    assert_eq!(ErrorKind::Store, kind(one.evict("k")));
    assert_eq!(ErrorKind::Store, kind(one.purge(1)));
}
