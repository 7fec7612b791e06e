//! Same-transaction cases shared by Postgres and MySQL. Each includes this module and supplies
//! `Shop`.

use std::thread;

use onceflight::store::{Claimed, RecordKey, Settled, Store, Transaction as _};

use super::{Shop, Transaction, add_order, begin};
use crate::harness::*;

pub fn key() -> RecordKey {
    RecordKey::new("shop", "order 1").expect("a short scope")
}

/// Places an order in an open transaction, lets a second caller wait for it, and ends the
/// transaction with `end`. Returns the second caller's outcome.
pub(super) fn second_claim_during(
    shop: &Shop,
    end: impl FnOnce(Transaction<'_>) + Send,
) -> Claimed {
    let mut first = shop.connect();
    let mut tx = begin(&mut first);
    shop.order(&mut tx, &claim());
    thread::scope(|scope| {
        let second = scope.spawn(|| {
            let mut sql = shop.connect();
            let mut tx = begin(&mut sql);
            let claimed = shop.store.claim_in(&mut tx, &key(), &claim()).expect("a claim");
            tx.commit().expect("a commit");
            claimed
        });
        shop.until_session_blocks();
        end(tx);
        second.join().expect("no panic")
    })
}

#[test]
fn second_caller_waits_for_commit_and_replays() {
    let shop = Shop::new();
    let second = second_claim_during(&shop, |tx| tx.commit().expect("a commit"));
    assert_eq!(completed(second).data(), b"ordered");
    assert_eq!(shop.orders(), 1);
    let other = shop.store.claim(&key(), &claim(), soon()).expect("a claim");
    assert_eq!(completed(other).status(), 201, "it is visible outside transactions");
}

#[test]
fn second_caller_leads_after_rollback() {
    let shop = Shop::new();
    let second = second_claim_during(&shop, |tx| tx.rollback().expect("a rollback"));
    assert!(matches!(second, Claimed::Lead(grant) if grant.attempt == 1));
    assert_eq!(shop.orders(), 0);
}

#[test]
fn only_the_application_counts_as_a_writer() {
    let shop = Shop::new();
    let mut sql = shop.connect();
    let mut earlier = begin(&mut sql);
    add_order(&mut earlier);
    earlier.commit().expect("a commit");

    let mut tx = begin(&mut sql);
    let first = claim();
    led(&first, shop.store.claim_in(&mut tx, &key(), &first).expect("a claim"));
    let mark = tx.mark_writes().expect("a reply");
    assert_eq!(tx.has_written_since(mark), Ok(false));
    add_order(&mut tx);
    assert_eq!(tx.has_written_since(mark), Ok(true));
}

/// Simulates a commit that waits for a replica, during which plain reads don't see the row.
#[test]
fn withdrawal_waits_for_the_commit_of_its_claim() {
    let shop = Shop::new();
    let mut sql = shop.connect();
    let mut tx = begin(&mut sql);
    let first = claim();
    led(&first, shop.store.claim_in(&mut tx, &key(), &first).expect("a claim"));
    thread::scope(|scope| {
        let withdrawn = scope.spawn(|| shop.store.withdraw(&key(), first.token, soon()));
        shop.until_session_blocks();
        tx.commit().expect("a commit");
        withdrawn.join().expect("no panic").expect("a reply");
    });
    assert!(shop.store.read(&key(), soon()).expect("a reply").is_none());
}

/// An earlier attempt has left a record. The withdrawal waits whichever token it has.
#[test]
fn withdrawal_waits_for_the_commit_of_a_later_attempt() {
    let shop = Shop::new();
    let first = claim();
    let held = led(&first, shop.store.claim(&key(), &first, soon()).expect("a claim")).held;
    assert_eq!(shop.store.release(&key(), held, CANCEL_FOR_SUCCESSOR, soon()), Ok(Settled::Done));
    let mut sql = shop.connect();
    let mut tx = begin(&mut sql);
    shop.store.claim_in(&mut tx, &key(), &claim()).expect("a claim");
    thread::scope(|scope| {
        let withdrawn = scope.spawn(|| shop.store.withdraw(&key(), claim().token, soon()));
        shop.until_session_blocks();
        tx.commit().expect("a commit");
        withdrawn.join().expect("no panic").expect("a reply");
    });
    in_progress(shop.store.claim(&key(), &claim(), soon()).expect("a claim"));
}

#[test]
fn release_in_transaction_keeps_callers_rows() {
    let shop = Shop::new();
    let mut sql = shop.connect();
    let mut tx = begin(&mut sql);
    let claim = claim();
    let claimed = shop.store.claim_in(&mut tx, &key(), &claim).expect("a claim");
    add_order(&mut tx);
    let held = led(&claim, claimed).held;
    let done = shop.store.release_in(&mut tx, &key(), held, CANCEL).expect("a reply");
    assert_eq!(done, Settled::Done);
    tx.commit().expect("a commit");
    assert_eq!(shop.orders(), 1);
    assert!(shop.store.read(&key(), soon()).expect("a reply").is_none());
}
