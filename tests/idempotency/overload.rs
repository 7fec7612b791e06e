//! Callers that queue for the table's workers, or behind its heartbeats. `tests/busy` has lasting overloads.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};
use std::{array, thread};

use onceflight::idempotency::Begin;
use onceflight::{Error, ErrorKind};

use crate::flaky::Gate;
use crate::support::*;

/// The number of claims that a table makes at a time for async callers.
const WORKERS: usize = 16;

/// A caller is overdue after this time in the queue.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);

/// The length of the first period of rejections.
const FIRST_PERIOD: Duration = Duration::from_secs(1);

/// Polls a `begin` once, so that it joins the queue.
fn queued<F: Future>(begin: F) -> Pin<Box<F>> {
    let mut begin = Box::pin(begin);
    assert!(begin.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    begin
}

/// Waits for a `begin`, and returns the kind of its error.
fn error_of<T>(begin: impl Future<Output = Result<T, Error>>) -> Option<ErrorKind> {
    pollster::block_on(begin).err().map(|error| error.kind())
}

/// One worker serves the queue in order, while the others hang.
#[test]
fn overdue_callers_are_rejected_only_after_one_has_failed() {
    const TIMEOUT: Duration = OVERDUE_AFTER.saturating_add(FIRST_PERIOD);
    // The round is repeated if a loaded machine has used up the period of rejections.
    for _ in 0..50 {
        let [one] = processes(|table| table.store_timeout(LONG));
        let begin = |key: &str, timeout| queued(one.request(key).timeout(timeout).begin_async());
        let hung = Arc::new(Gate::default());
        for _ in 1..WORKERS {
            one.flaky.next(Operation::Claim, Fault::DelayRequest(Arc::clone(&hung)));
        }
        let last = one.flaky.hold_next(Operation::Claim);
        let _busy = array::from_fn::<_, WORKERS, _>(|number| begin(&number.to_string(), LONG));
        wait_until("busy workers", || one.flaky.begun(Operation::Claim) == WORKERS);
        one.flaky.hold_next(Operation::Claim).open();
        one.flaky.next(Operation::Claim, Fault::Fail);

        let start = Instant::now();
        let queue = [
            begin("before", TIMEOUT),
            begin("fails", TIMEOUT),
            begin("after", TIMEOUT),
            begin("longer", TIMEOUT * 2),
            begin("zero", Duration::ZERO),
            begin("endless", Duration::MAX),
        ];
        // The last caller is overdue when the queue moves, but has time until the period ends.
        thread::sleep(FIRST_PERIOD);
        let has_time = begin("has time", TIMEOUT);
        thread::sleep(OVERDUE_AFTER);
        last.open();
        let (errors, error_with_time) = (queue.map(error_of), error_of(has_time));
        hung.open();
        if start.elapsed() < TIMEOUT + FIRST_PERIOD {
            let (failed, rejected) = (Some(ErrorKind::Store), Some(ErrorKind::Overloaded));
            assert_eq!([None, failed, rejected, None, None, None], errors);
            assert_eq!(None, error_with_time);
            return assert_eq!(WORKERS + 6, one.flaky.begun(Operation::Claim));
        }
    }
    panic!("the queue was never served in time");
}

/// The number of heartbeats that a table sends to one server at a time.
const HEARTBEAT_WORKERS: usize = 12;

#[test]
fn new_keys_wait_while_heartbeats_are_late() {
    const LEASE: Duration = Duration::from_secs(16);
    // The round is repeated if a loaded machine has let the hung heartbeats time out.
    for _ in 0..5 {
        let [one] = processes(|table| table.lease(LEASE).store_timeout(LONG));
        let first = one.flaky.hold_next(Operation::Renew);
        let others = Arc::new(Gate::default());
        for _ in 1..HEARTBEAT_WORKERS {
            one.flaky.next(Operation::Renew, Fault::DelayRequest(Arc::clone(&others)));
        }
        // The heartbeat of the last lead has to wait for a worker. A key's first byte is its server.
        let keys = (0..=HEARTBEAT_WORKERS).map(|number| format!("key {number}"));
        let _leads: Vec<_> = keys.map(|key| one.begin(key).unwrap()).collect();
        wait_until("busy workers", || one.flaky.begun(Operation::Renew) >= HEARTBEAT_WORKERS);
        let start = Instant::now();
        thread::sleep(LEASE / 15);
        first.open();
        one.flaky.wait_ended(Operation::Renew, 2);

        let mut was_rejected = false;
        while !was_rejected && start.elapsed() < LEASE / 8 {
            let key = format!("key that is new after {:?}", start.elapsed());
            let error = one.request(&key).timeout(SHORT).begin().err();
            was_rejected = error.is_some_and(|it| it.to_string().contains("too slow to renew"));
        }
        others.open();
        if was_rejected {
            return assert!(matches!(one.begin("key of a later caller"), Ok(Begin::Lead(_))));
        }
    }
    panic!("every new key was admitted");
}
