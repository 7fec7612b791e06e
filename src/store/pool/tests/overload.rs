//! Calls that reach their deadline in the queue.

use super::*;
use crate::platform::clock::from_now;
use crate::store::api::call_context::GRACE_PERIOD;
use crate::store::pool::waiter::Waiter;
use crate::store::pool::waiters::{Call, Waiters};

/// The timeout of a call that is meant to run out of time.
const SHORT: Duration = Duration::from_millis(100);
const LATE_SETTLEMENT: Priority = Priority::Settlement { due: NEVER };

/// Makes the pool's server look as if it kept responding to other calls.
fn keep_responding<C: Poolable>(pool: &Pool<C>) {
    pool.state.lock().responded_at = from_now(Duration::from_secs(3600));
}

fn join(waiters: &mut Waiters, deadline: Instant) -> Arc<Waiter<Call>> {
    CallContext::with_current(|context| waiters.join(context, deadline, false, None))
}

/// Returns whether the deadline of a late call is extended when it gets the pool's only slot.
fn is_late_call_extended(has_connection: bool) -> bool {
    // On a loaded machine, the call can time out before it gets the slot.
    let attempt = || {
        let pool = numbered(1);
        let held = pool.get(test_deadline()).unwrap();
        thread::scope(|scope| {
            let late = scope.spawn(|| {
                let deadline = Instant::now() + GRACE_PERIOD;
                pool.get(deadline).map(|_connection| extended(deadline) > deadline)
            });
            while pool.state.lock().waiters.is_empty() && !late.is_finished() {
                thread::yield_now();
            }
            if has_connection {
                drop(held);
            } else {
                held.discard();
            }
            late.join().unwrap().ok()
        })
    };
    (0..50).find_map(|_| attempt()).expect("the call should get the slot")
}

#[test]
fn open_connection_extends_the_deadline_of_a_late_call() {
    assert!(is_late_call_extended(true));
}

#[test]
fn silent_server_extends_no_deadline() {
    assert!(!is_late_call_extended(false));
}

#[test]
fn slot_without_a_connection_goes_to_a_call_with_time_to_connect() {
    let mut waiters = Waiters::default();
    let join_for = |seconds| join(&mut waiters, Instant::now() + Duration::from_secs(seconds));
    let queue = [0, 0, 3600, 7200, 10_800].map(join_for);
    for (must_connect, index) in [(false, 0), (true, 4), (false, 1), (true, 2)] {
        assert!(Arc::ptr_eq(&waiters.pop_next(must_connect, true).unwrap(), &queue[index]));
    }
}

/// Returns whether a call with this priority and deadline overtakes an ordinary call.
fn overtakes(priority: Priority, deadline: Instant) -> bool {
    let mut waiters = Waiters::default();
    join(&mut waiters, test_deadline() + SHORT);
    let second = call_context::with_priority(priority, || join(&mut waiters, deadline));
    Arc::ptr_eq(&waiters.pop_next(false, true).unwrap(), &second)
}

#[test]
fn settlement_is_due_at_its_deadline() {
    assert!(!overtakes(LATE_SETTLEMENT, test_deadline()));
    assert!(overtakes(LATE_SETTLEMENT, Instant::now()));
}

#[test]
fn call_that_has_made_a_request_is_due_at_its_deadline() {
    let pool = numbered(1);
    let passed = Instant::now();
    assert!(!overtakes(Priority::Ordinary, passed));
    for (deadline, is_due) in [(passed, true), (test_deadline(), false)] {
        drop(pool.get(deadline).unwrap());
        assert_eq!(overtakes(Priority::Ordinary, deadline), is_due);
    }
}

/// Returns whether the second request of a settlement overtakes an ordinary call, after the pool has
/// served a call with `earlier_deadline`.
fn settlement_overtakes_after(earlier_deadline: Instant) -> bool {
    let deadline = test_deadline();
    drop(numbered(1).get(deadline).unwrap());
    let mut waiters = Waiters::default();
    join(&mut waiters, earlier_deadline);
    waiters.pop_next(false, true);
    join(&mut waiters, deadline + SHORT);
    let second = call_context::with_priority(LATE_SETTLEMENT, || join(&mut waiters, deadline));
    Arc::ptr_eq(&waiters.pop_next(false, true).unwrap(), &second)
}

#[test]
fn second_request_of_a_settlement_overtakes_only_after_a_late_call() {
    assert!(!settlement_overtakes_after(test_deadline()));
    // On a loaded machine, the late call may no longer be recent.
    assert!((0..10).any(|_| settlement_overtakes_after(Instant::now())));
}

/// Returns whether a call that gets no slot ever waits for less than one and a half timeouts. A
/// loaded machine can only lengthen a wait.
fn ends_at_its_deadline(pool: &Pool<usize>, priority: Priority) -> bool {
    let _held = pool.get(test_deadline()).unwrap();
    (0..10).any(|_| {
        pool.state.lock().responded_at = clock::now();
        let start = Instant::now();
        assert!(call_context::with_priority(priority, || pool.get(start + SHORT)).is_err());
        start.elapsed() < SHORT * 3 / 2
    })
}

#[test]
fn only_a_call_that_must_finish_waits_while_the_server_responds() {
    let pool = numbered(1);
    let held = pool.get(test_deadline()).unwrap();
    keep_responding(&pool);
    let get = |timeout| pool.get(Instant::now() + timeout).map(drop);
    thread::scope(|scope| {
        let save = scope.spawn(|| call_context::with_priority(LATE_SETTLEMENT, || get(SHORT)));
        while pool.state.lock().waiters.is_empty() && !save.is_finished() {
            thread::yield_now();
        }
        let claim = scope.spawn(|| get(SHORT * 4));
        let give_up_at = Instant::now() + SHORT * 100;
        while !claim.is_finished() && Instant::now() < give_up_at {
            thread::sleep(SHORT);
        }
        drop(held);
        assert!(claim.join().unwrap().is_err());
        assert_eq!(save.join().unwrap(), Ok(()));
    });
}

#[test]
fn later_requests_keep_the_grace_period_of_their_call() {
    let pool = numbered(1);
    let deadline = Instant::now() + GRACE_PERIOD;
    drop(pool.get(deadline).unwrap());
    let grace_period =
        |deadline| CallContext::with_current(|context| context.grace_period(deadline));
    let first = grace_period(deadline);
    thread::sleep(SHORT);
    assert_eq!(grace_period(deadline), first);
    assert_eq!(grace_period(test_deadline()), GRACE_PERIOD);
}

#[test]
fn no_call_waits_longer_for_a_silent_server() {
    assert!(ends_at_its_deadline(&numbered(1), LATE_SETTLEMENT));
}

#[test]
fn error_distinguishes_a_busy_pool_from_a_silent_server() {
    let pool = numbered(1);
    drop(pool.get(test_deadline()).unwrap());
    let _held = pool.get(test_deadline()).unwrap();
    let silent = pool.get(Instant::now()).err().unwrap();
    assert!(!silent.is_busy() && silent.to_string().contains("no reply"), "{silent}");

    keep_responding(&pool);
    let busy = pool.get(Instant::now()).err().unwrap();
    assert!(busy.is_busy() && busy.to_string().contains("max_connections"), "{busy}");
}

#[test]
fn server_that_falls_silent_during_a_wait_is_not_busy() {
    let pool = numbered(1);
    let _held = pool.get(test_deadline()).unwrap();
    let error = thread::scope(|scope| {
        let waiting = scope.spawn(|| pool.get(Instant::now() + GRACE_PERIOD * 3 / 2).err());
        let start = clock::now();
        while pool.state.lock().waiters.is_empty() && !waiting.is_finished() {
            thread::yield_now();
        }
        // A later response than this would still be recent at the deadline.
        pool.state.lock().responded_at = start + clock::span(GRACE_PERIOD / 4);
        waiting.join().unwrap().unwrap()
    });
    assert!(!error.is_busy(), "{error}");
}

/// Due settlements keep the only connection busy, so the queue advances past an ordinary call.
#[test]
fn advancing_queue_for_a_full_server_restarts_no_timeout() {
    let pool = limited(&Arc::new(AtomicUsize::new(1)));
    let _hold = pool.hold();
    let held = pool.get(test_deadline()).unwrap();
    assert!(pool.get(Instant::now()).is_err_and(|error| error.is_full()));
    pool.state.lock().retry_at = NEVER;
    keep_responding(&pool);
    let error = thread::scope(|scope| {
        let claim = scope.spawn(|| pool.get(Instant::now() + SHORT * 5).err());
        let give_up_at = test_deadline();
        let mut held = held;
        while !claim.is_finished() {
            assert!(Instant::now() < give_up_at, "the call should time out");
            thread::sleep(SHORT / 10);
            // The connection passes to a settlement, for which this thread then stands in.
            let mut state = pool.state.lock();
            call_context::with_priority(Priority::URGENT, || {
                CallContext::with_current(|context| {
                    state.waiters.join(context, give_up_at, true, None)
                })
            });
            let connection = held.connection.take().unwrap();
            state.release(Some(Idle { connection, until: NEVER, slice_ends: NEVER }));
            state.responded_at = from_now(GRACE_PERIOD * 100);
            held.connection = state.idle.pop().map(|idle| idle.connection);
        }
        claim.join().unwrap().unwrap()
    });
    assert!(error.is_busy() && error.to_string().contains("no connection to spare"), "{error}");
}
