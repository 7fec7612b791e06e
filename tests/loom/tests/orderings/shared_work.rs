//! No wake-up of shared work is lost, and the next poll sees what preceded the wake-up.

use std::future::poll_fn;
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Waker};

use crate::executor::Task;
use crate::harness::{Effect, KEY, RESULT, SECOND, check, elapse, join, spawn};

/// The smallest number of callers for which a model's table wakes only the poller.
const MANY_CALLERS: usize = 5;
/// The number of wake-ups after which the table has chosen a poller.
const WAKEUPS_BEFORE_A_POLLER: usize = 2;

/// Work that waits for an [`Effect`], so that only its waker orders the result before the poll.
#[derive(Clone, Default)]
struct Download {
    result: Effect,
    waker: Arc<OnceLock<Waker>>,
}

impl Download {
    fn work(&self) -> impl Future<Output = u64> + use<> {
        let Self { result, waker } = self.clone();
        poll_fn(move |context| {
            waker.get_or_init(|| context.waker().clone());
            if result.get() == RESULT { Poll::Ready(RESULT) } else { Poll::Pending }
        })
    }

    fn wake(&self) {
        self.waker.get().expect("the work should have been polled").wake_by_ref();
    }

    fn finish(&self) {
        self.result.set(RESULT);
        self.wake();
    }
}

#[test]
fn work_sees_what_preceded_a_repeated_wakeup() {
    check(|table| {
        let download = Download::default();
        let mut leader = Task::start(table.run_async(KEY, download.work()));
        download.wake();
        leader.race(move || download.finish());
        assert_eq!(RESULT, leader.output().unwrap().value);
    });
}

#[test]
fn scoped_follower_finishes_the_work_of_a_dropped_leader() {
    check(|table| {
        let download = Download::default();
        let mut leader = Task::start(table.run_async(KEY, download.work()));
        let mut follower = Task::start(table.run_async_scoped(KEY, async { 0 }));
        download.wake();
        let polls_once = spawn(move || leader.step());
        follower.race(move || download.finish());
        join(polls_once);
        assert_eq!(RESULT, follower.output().unwrap().value);
    });
}

#[test]
fn backstop_sees_the_wakeup_that_relies_on_it() {
    check(|table| {
        let download = Download::default();
        let start = |()| Task::start(table.run_async(KEY, download.work()));
        let mut callers = [(); MANY_CALLERS].map(start);
        for _ in 0..WAKEUPS_BEFORE_A_POLLER {
            download.wake();
            for caller in &mut callers {
                caller.step();
            }
        }
        let [mut poller, mut active, _parked @ ..] = callers;
        download.wake();
        assert!(poller.step() && !active.step(), "only the poller should have been woken");

        // The poller is not polled again, so only a backstop can wake the active caller.
        let timer = spawn(|| elapse(table, SECOND));
        join(spawn(move || download.finish()));
        join(timer);
        elapse(table, SECOND);
        assert_eq!(RESULT, active.output().unwrap().value);
    });
}
