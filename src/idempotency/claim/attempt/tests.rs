use std::thread;

use super::*;
use crate::idempotency::IdempotencyTable;
use crate::store::{MemoryStore, Response};

/// Catches a response that callers get who began after a `forget` had dropped it and returned, because another
/// caller had asked the store before.
#[test]
fn callers_that_begin_after_a_forget_ask_anew() {
    let table = IdempotencyTable::over(Arc::new(MemoryStore::new())).unwrap();
    let shared = &table.shared;
    // The timeout ends the test if it fails.
    let asking = || table.request("k").timeout(Duration::from_secs(60)).asking().unwrap();
    let turn = || match ClaimAttempt::new(shared, asking(), None).until_turn() {
        Ok(Turned::Turn(turn)) => turn,
        _ => panic!("nobody has asked yet"),
    };
    let wait_in_line = |count| {
        while shared.stats().waiting < count {
            thread::yield_now();
        }
    };
    thread::scope(|scope| {
        // The second to speak for the group: callers may follow it that began before it asks.
        let first = turn();
        let second = scope.spawn(turn);
        wait_in_line(1);
        drop(first);
        let turn = second.join().unwrap();
        let before = scope.spawn(|| ClaimAttempt::new(shared, asking(), None).run());
        wait_in_line(1);
        let stamp = shared.callers.stamp(&asking().key);
        table.forget("k").unwrap();
        let after = scope.spawn(|| ClaimAttempt::new(shared, asking(), None).run());
        wait_in_line(2);
        turn.answer_or_pass_on(
            shared,
            stamp,
            GroupAnswer::Replayed(Response::new(1, b"forgotten")),
        );
        assert!(matches!(before.join().unwrap(), Ok(Begun::Replayed(_))));
        assert!(matches!(after.join().unwrap(), Ok(Begun::Lead(_))));
    });
}
