//! The store calls of a batch, and their failures. The first byte of a key selects its server.

use onceflight::{ErrorKind, Role};

use crate::logs::count_during;
use crate::support::*;

fn run_all(process: &Process, keys: &[&str]) -> Vec<Result<Role, ErrorKind>> {
    let outcomes = process.run_many(keys, |missing| vec![response(1); missing.len()]);
    let roles = outcomes.into_iter().map(|result| result.map(|outcome| outcome.role));
    roles.map(|result| result.map_err(|error| error.kind())).collect()
}

#[test]
fn replayed_batch_reads_no_stale_copies() {
    let [one, two] = processes(|table| table.ttl(LONG).stale_for(LONG));
    assert_eq!(run_all(&one, &["a1", "a2"]), [Ok(Role::Led); 2]);
    assert_eq!(run_all(&two, &["a1", "a2"]), [Ok(Role::Replayed); 2]);
    assert_eq!(two.flaky.begun(Operation::Read), 0);
}

/// Each further completion on that server would wait for a timeout of its own.
#[test]
fn timed_out_completion_defers_only_the_keys_of_its_server() {
    let [one] = processes(|table| table.store_timeout(SHORT).lease(LONG));
    one.flaky.hold_next(Operation::Complete);
    let expected = [Role::Unrecorded, Role::Unrecorded, Role::Led];
    assert_eq!(run_all(&one, &["a1", "a2", "b1"]), expected.map(Ok));
}

#[test]
fn failed_claim_of_a_batch_is_logged() {
    let [one] = processes(default_options);
    one.flaky.next(Operation::Claim, Fault::Fail);
    let fail = || assert_eq!(run_all(&one, &["a1"]), [Err(ErrorKind::Store)]);
    assert_eq!(count_during("the store failed", fail), 1);
}
