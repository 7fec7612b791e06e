//! The limit on the connections that carry shared requests.

use std::sync::Barrier;

use super::*;

/// A connection of a pool that has one permit.
struct OnePermit;

impl Poolable for OnePermit {
    fn shared_connections(_: usize) -> usize {
        1
    }
}

struct Request;

impl Batchable for Request {}

/// Makes a call that could share a request, and runs `request` while it has a connection.
fn call(pool: &Pool<OnePermit>, request: impl FnOnce()) -> Result<(), Error> {
    let deadline = test_deadline();
    let alone = || pool.get(deadline).map(|_connection| request());
    pool.share(deadline, 0, || Request, |_: &[&Request], _| Ok(Vec::new()), alone)
}

#[test]
fn sql_shares_a_quarter_of_its_connections_and_at_least_four() {
    assert_eq!([1, 3, 8, MAX_CONNECTIONS, 64].map(shared_sql_connections), [1, 3, 4, 4, 16]);
}

#[test]
fn slow_calls_give_up_their_permits() {
    const CALLS: usize = 3;
    let pool = Pool::new(CALLS, |_| Ok(OnePermit));
    let running = AtomicUsize::new(0);
    let give_up_at = test_deadline();
    let wait_for_the_others = || {
        running.fetch_add(1, Ordering::Relaxed);
        while running.load(Ordering::Relaxed) < CALLS {
            assert!(Instant::now() < give_up_at, "all calls should run at once");
            thread::sleep(Duration::from_millis(1));
        }
    };
    thread::scope(|scope| {
        for _ in 0..CALLS {
            scope.spawn(|| call(&pool, wait_for_the_others).unwrap());
        }
    });
    let state = pool.state.lock();
    assert!(state.free == CALLS && state.permits.is_available());
}

#[test]
fn only_calls_that_can_share_wait_for_the_permit_of_a_login() {
    let login = Arc::new(Barrier::new(2));
    let pool = Pool::new(3, {
        let login = Arc::clone(&login);
        let logins = AtomicUsize::new(0);
        move |_| {
            if logins.fetch_add(1, Ordering::Relaxed) == 0 {
                login.wait();
                login.wait();
            }
            Ok(OnePermit)
        }
    });
    let observed = thread::scope(|scope| {
        scope.spawn(|| call(&pool, || ()).unwrap());
        login.wait();
        let second = scope.spawn(|| call(&pool, || ()).unwrap());
        while pool.state.lock().waiters.is_empty() && !second.is_finished() {
            thread::yield_now();
        }
        let is_other_call_served = pool.get(Instant::now()).is_ok();
        let state = pool.state.lock();
        let observed = (is_other_call_served, state.waiters.len(), state.permits.next_expiry());
        drop(state);
        login.wait();
        observed
    });
    assert_eq!(observed, (true, 1, NEVER));
}
