//! Keys that are requested without a pause.

use std::thread;
use std::time::{Duration, Instant};

use onceflight::idempotency::Builder;
use onceflight::store::{Claim, Claimed, RecordKey, Token};
use onceflight::{ErrorKind, Fingerprint};

use crate::support::*;

const MANY: usize = 20;

fn uncached(table: Builder) -> Builder {
    table.ttl(Duration::ZERO).lease(LONG).store_timeout(MAX_WAIT)
}

fn fresh(table: Builder) -> Builder {
    table.ttl(LONG).stale_for(LONG).lease(LONG).store_timeout(MAX_WAIT)
}

/// Makes every response stale from the start.
fn stale(table: Builder) -> Builder {
    fresh(table).renew_before(LONG)
}

#[test]
fn ended_lead_is_inherited_once() {
    let [one] = processes(uncached);
    let lead = one.begin("k").lead();
    let save = one.flaky.hold_next_reply(Operation::Complete);
    let claim = one.flaky.hold_next_reply(Operation::Claim);
    thread::scope(|scope| {
        scope.spawn(|| lead.complete(response(1)).unwrap());
        save.wait_arrived(1);
        let during_the_save = follow(scope, &one, "k");
        save.open();
        claim.wait_arrived(1);
        let later = follow(scope, &one, "k");
        claim.open();
        assert_eq!(1, during_the_save.join().unwrap().shared());
        drop(later.join().unwrap().lead());
    });
}

#[test]
fn forget_holds_after_a_missed_lead() {
    let [one, two] = processes(uncached);
    let first = one.begin("k").lead();
    let first_claim = two.flaky.hold_next_reply(Operation::Claim);
    // Without reads there is no request for a copy, so all claims are those of the key.
    two.flaky.every(Operation::Read, Fault::Fail);
    thread::scope(|scope| {
        let earlier = scope.spawn(|| two.begin_waiting("k"));
        first_claim.wait_arrived(1);
        first.complete(response(1)).unwrap();
        let second = one.begin("k").lead();
        one.forget("k").unwrap();
        first_claim.open();
        two.flaky.wait_ended(Operation::Claim, 2);
        let later = follow(scope, &two, "k");
        second.complete(response(2)).unwrap();
        assert_eq!(2, earlier.join().unwrap().shared());
        drop(later.join().unwrap().lead());
    });
}

#[test]
fn key_that_is_not_busy_takes_one_claim_and_one_completion() {
    let [one] = processes(uncached);
    for key in 0..MANY {
        one.begin(key.to_string()).lead().complete(response(1)).unwrap();
    }
    // The pause makes the first key idle again, and lets any background call begin.
    pass(Duration::from_millis(600));
    one.begin("0").lead().complete(response(1)).unwrap();
    pass(SHORT);
    assert_eq!(2 * (MANY + 1), one.flaky.all_begun());
}

/// These are the calls of Python's locks.
#[test]
fn leads_that_may_recover_neither_request_nor_write_copies() {
    let [one, two] = processes(uncached);
    let acquire = || one.request("k").recover().begin().lead();
    let first = acquire();
    let claims = [(); 2].map(|()| two.flaky.hold_next_reply(Operation::Claim));
    thread::scope(|scope| {
        scope.spawn(|| two.request("k").recover().timeout(MAX_WAIT).begin().shared());
        claims[0].wait_arrived(1);
        first.complete(response(1)).unwrap();
        let second = acquire();
        claims[0].open();
        claims[1].wait_arrived(1);
        claims[1].open();
        // The pauses let any background call begin.
        pass(SHORT);
        second.complete(response(2)).unwrap();
        pass(SHORT);
    });
    assert_eq!([0, 0], [&one, &two].map(|process| process.flaky.begun(Operation::Read)));
}

#[test]
fn leader_of_a_busy_key_does_not_wait_for_its_check() {
    let [one] = processes(uncached);
    let check = one.flaky.hold_next(Operation::Read);
    one.flaky.every(Operation::Read, Fault::DelayRequest(check.clone()));
    wait_until("a check for a request", || {
        one.begin("k").lead().complete(response(1)).unwrap();
        one.flaky.begun(Operation::Read) > 0
    });
    one.begin("k").lead().complete(response(2)).unwrap();
    assert_eq!(0, one.flaky.ended(Operation::Read));
    check.open();
}

#[test]
fn lead_after_following_another_process_checks_for_a_request() {
    let [one, two] = processes(uncached);
    // On a loaded machine, the lead may begin too late for its key to count as busy.
    let has_checked = (0..MANY).any(|key| {
        let key = key.to_string();
        let lead = one.begin(&key).lead();
        let claim = two.flaky.hold_next_reply(Operation::Claim);
        thread::scope(|scope| {
            scope.spawn(|| two.begin_waiting(&key).shared());
            claim.wait_arrived(1);
            lead.complete(response(1)).unwrap();
            claim.open();
        });
        two.begin(&key).lead().complete(response(2)).unwrap();
        pass(SHORT);
        two.flaky.begun(Operation::Read) > 0
    });
    assert!(has_checked);
}

#[test]
fn slow_check_postpones_the_next_one() {
    const DELAY: Duration = Duration::from_millis(100);
    let [one] = processes(uncached);
    let lead_until_check = |number| {
        wait_until("a check for a request", || {
            one.begin("k").lead().complete(response(1)).unwrap();
            one.flaky.begun(Operation::Read) >= number
        });
    };
    let check = one.flaky.hold_next(Operation::Read);
    let start = Instant::now();
    lead_until_check(1);
    pass(DELAY);
    check.open();
    lead_until_check(2);
    assert!(start.elapsed() > 9 * DELAY);
}

/// Requests a missed response as a follower does, and returns the key of the copy.
fn request_copy(process: &Process, key: &str) -> RecordKey {
    let owner = Fingerprint::of([b""]);
    let scope = [&b"\0onceflight: missed"[..], owner.as_bytes()].concat();
    let id = RecordKey::new("", key).unwrap().id();
    let name = [&id.0[..], Fingerprint::of(None::<&[u8]>).as_bytes()].concat();
    let claim = Claim {
        token: Token(*b"missed responses"),
        fingerprint: None,
        lease: Some(LONG),
        keep: Some(LONG),
        take_over: false,
        watch: false,
        following: None,
    };
    let request = RecordKey::new(&scope, &name).unwrap();
    let claimed = process.store().claim(&request, &claim, Instant::now() + MAX_WAIT).unwrap();
    let Claimed::Lead(grant) = claimed else { panic!("the request is new") };
    RecordKey::new(&scope, [&name[..], &grant.epoch.to_be_bytes()].concat()).unwrap()
}

#[test]
fn leader_deletes_its_copy_once_it_has_expired() {
    const COPY_TTL: Duration = Duration::from_secs(3);
    let [one] = processes(uncached);
    let copy = request_copy(&one, "k");
    let start = Instant::now();
    wait_until("the deletion of the copy", || {
        one.begin("k").lead().complete(response(1)).unwrap();
        one.flaky.ended(Operation::Evict) > 0
    });
    assert!(start.elapsed() >= COPY_TTL);
    assert_eq!(Ok(false), one.store().evict(&copy, Instant::now() + MAX_WAIT));
}

/// Starts callers while the first read is held back, and returns how many reads they make.
fn count_reads_of_hits(process: &Process) -> usize {
    let before = process.flaky.begun(Operation::Read);
    let read = process.flaky.hold_next_reply(Operation::Read);
    thread::scope(|scope| {
        let first = scope.spawn(|| process.begin_waiting("k"));
        read.wait_arrived(1);
        let others: Vec<_> = (0..MANY).map(|_| scope.spawn(|| process.begin("k"))).collect();
        wait_until("all callers to arrive", || {
            let finished = others.iter().filter(|caller| caller.is_finished()).count();
            process.stats().waiting + finished as u64 == MANY as u64
        });
        read.open();
        for caller in others.into_iter().chain([first]) {
            assert_eq!(1, caller.join().unwrap().replayed());
        }
    });
    process.flaky.begun(Operation::Read) - before
}

#[test]
fn fresh_hits_share_their_reads_without_waiting_for_a_claim() {
    let [one] = processes(fresh);
    one.begin("k").lead().complete(response(1)).unwrap();
    let claim = one.flaky.hold_next(Operation::Claim);
    let reads = thread::scope(|scope| {
        scope.spawn(|| one.begin_waiting("k").replayed());
        claim.wait_arrived(1);
        let reads = count_reads_of_hits(&one);
        claim.open();
        reads
    });
    assert_eq!(2, reads);
}

#[test]
fn stale_hits_share_their_reads_without_waiting_for_the_refresh() {
    let [one] = processes(stale);
    one.begin("k").lead().complete(response(1)).unwrap();
    let refresh = one.begin("k").lead();
    assert_eq!(4, count_reads_of_hits(&one), "two callers read the record and the copy");
    refresh.complete(response(2)).unwrap();
}

#[test]
fn shared_read_is_not_valid_after_a_forget() {
    let [one, two] = processes(stale);
    one.begin("k").lead().complete(response(1)).unwrap();
    let refresh = one.begin("k").lead();
    let [first_record, first_copy, second_record, second_copy] =
        [(); 4].map(|()| one.flaky.hold_next_reply(Operation::Read));
    first_record.open();
    second_record.open();
    thread::scope(|scope| {
        // Only a group's second read is shared, because all followers are too late for the first.
        scope.spawn(|| one.begin_waiting("k").replayed());
        first_copy.wait_arrived(1);
        let earlier = follow(scope, &one, "k");
        first_copy.open();
        second_copy.wait_arrived(1);
        two.forget("k").unwrap();
        let later = scope.spawn(|| one.begin_timeout("k", SHORT));
        wait_for_followers(&one, 1);
        second_copy.open();
        assert_eq!(1, earlier.join().unwrap().replayed());
        assert_eq!(ErrorKind::Timeout, kind(later.join().unwrap()));
    });
    refresh.complete(response(2)).unwrap();
}

#[test]
fn max_waiters_rejects_no_stale_hit() {
    let [one] = processes(|table| stale(table).max_waiters(1));
    one.begin("k").lead().complete(response(1)).unwrap();
    let refresh = one.begin("k").lead();
    assert_eq!(2 * (MANY + 1), count_reads_of_hits(&one));
    refresh.complete(response(2)).unwrap();
}
