//! The table's hand-overs under the C++20 memory model, in which a load may return an old value.

use std::future::poll_fn;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use loom::sync::atomic::{AtomicBool, AtomicU64};
use onceflight::model::advance;
use onceflight::{Begin, Builder, DedupTable, ErrorKind, Lead, TryBegin};

type Table = DedupTable<u64, u64, BuildHasherDefault<DefaultHasher>>;
const KEY: &u64 = &0;
const SECOND: Duration = Duration::from_secs(1);

/// Explores every execution with at most two preemptions, or `LOOM_MAX_PREEMPTIONS`.
fn check(
    configure: fn(Builder<u64, u64>) -> Builder<u64, u64>,
    model: impl Fn(&'static Table) + Copy + Send + Sync + 'static,
) {
    let mut checker = loom::model::Builder::new();
    checker.preemption_bound.get_or_insert(2);
    checker.max_branches = 10_000;
    checker.check(move || {
        onceflight::model::reset();
        join(spawn(move || {
            let table = configure(DedupTable::builder()).hasher(BuildHasherDefault::default());
            let table = Box::into_raw(Box::new(table.build()));
            // SAFETY: Loom has no scoped threads, but each model joins the threads that it spawns.
            unsafe {
                model(&*table);
                assert_eq!(0, (*table).stats().waiting);
                drop(Box::from_raw(table));
            }
        }));
    });
}

fn spawn<T: Send + 'static>(
    body: impl FnOnce() -> T + Send + 'static,
) -> loom::thread::JoinHandle<T> {
    loom::thread::Builder::new().stack_size(1 << 14).spawn(body).unwrap()
}

fn join<T>(thread: loom::thread::JoinHandle<T>) -> T {
    thread.join().unwrap()
}

fn lead(table: &Table) -> Lead<'_, u64, u64> {
    let Ok(Begin::Lead(lead)) = table.begin(KEY) else { panic!("the key should be vacant") };
    lead
}

/// A relaxed counter, which stands for data that only the table's ordering makes visible.
fn effect() -> Arc<AtomicU64> {
    Arc::new(AtomicU64::new(0))
}

/// A task of the weakest correct executor: waking a scheduled task orders no memory.
struct Task<T>(Pin<Box<dyn Future<Output = T> + Send>>, Arc<Scheduled>, Option<T>);

struct Scheduled(AtomicBool);

impl Wake for Scheduled {
    fn wake(self: Arc<Self>) {
        if !self.0.load(Acquire) {
            self.0.swap(true, AcqRel);
        }
    }
}

impl<T> Task<T> {
    /// Polls the future once.
    fn start(future: impl Future<Output = T> + Send + 'static) -> Self {
        let mut task = Self(Box::pin(future), Arc::new(Scheduled(AtomicBool::new(true))), None);
        task.step();
        task
    }

    /// Schedules the task for an unrelated reason, as another branch of a `select!` does.
    fn scheduled(self) -> Self {
        self.1.wake_by_ref();
        self
    }

    /// Polls the task if it is scheduled, and returns whether it was.
    fn step(&mut self) -> bool {
        let is_due = self.2.is_none() && self.1.0.swap(false, AcqRel);
        let waker = Waker::from(Arc::clone(&self.1));
        if is_due && let Poll::Ready(it) = self.0.as_mut().poll(&mut Context::from_waker(&waker)) {
            self.2 = Some(it);
        }
        is_due
    }

    /// Polls the task while another thread causes `event`.
    fn race(&mut self, event: impl FnOnce() + Send + 'static) {
        let other = spawn(event);
        self.step();
        join(other);
    }

    fn output(mut self) -> T {
        while self.step() {}
        self.2.expect("a wake-up was lost")
    }
}

/// Work that waits for a relaxed counter, so it relies on the ordering of its waker.
#[derive(Clone)]
struct Download(Arc<AtomicU64>, Arc<std::sync::OnceLock<Waker>>);

impl Download {
    fn new() -> Self {
        Self(effect(), Arc::default())
    }

    fn work(&self) -> impl Future<Output = u64> + use<> {
        let Self(result, waker) = self.clone();
        poll_fn(move |cx| {
            waker.get_or_init(|| cx.waker().clone());
            Some(result.load(Relaxed)).filter(|it| *it != 0).map_or(Poll::Pending, Poll::Ready)
        })
    }

    fn wake(&self) {
        self.1.get().expect("the work should have been polled").wake_by_ref();
    }

    fn finisher(&self) -> impl FnOnce() + use<> {
        let this = self.clone();
        move || {
            this.0.store(7, Relaxed);
            this.wake();
        }
    }
}

#[test]
fn follower_or_hit_sees_the_effects_of_the_work() {
    check(
        |it| it.completed_ttl(Duration::MAX),
        |table| {
            let runs = effect();
            let call = move || {
                table.run(KEY, || runs.fetch_add(1, Relaxed)).unwrap();
                assert_eq!(1, runs.load(Relaxed));
            };
            let other = spawn(call.clone());
            call();
            join(other);
        },
    );
}

#[test]
fn one_of_two_followers_takes_over_and_sees_the_cancelled_attempt() {
    check(
        |it| it.completed_ttl(Duration::MAX),
        |table| {
            let (lead, attempt) = (lead(table), effect());
            let followers = [(); 2].map(|()| {
                let Ok(TryBegin::Follower(follower)) = table.try_begin(KEY) else { unreachable!() };
                let attempt = Arc::clone(&attempt);
                spawn(move || {
                    let Begin::Lead(lead) = follower.wait().unwrap() else { return 0 };
                    lead.complete(1).unwrap();
                    attempt.load(Relaxed)
                })
            });
            attempt.store(1, Relaxed);
            lead.cancel().unwrap();
            assert_eq!(1, followers.map(join).iter().sum::<u64>());
        },
    );
}

#[test]
fn blocking_timeout_races_with_completion() {
    check(
        |it| it.completed_ttl(Duration::MAX),
        |table| {
            let lead = lead(table);
            let follower =
                spawn(|| table.begin_timeout(KEY, SECOND).map(drop).map_err(|it| it.kind()));
            // Loom does not see the clock, so this call lets the follower arrive before it advances.
            lead.followers();
            advance(SECOND);
            lead.complete(7).unwrap();
            let timed_out = join(follower) == Err(ErrorKind::Timeout);
            assert_eq!(u64::from(timed_out), table.stats().timeouts);
        },
    );
}

#[test]
fn close_races_with_a_new_follower() {
    check(
        |it| it,
        |table| {
            let _lead = lead(table);
            let follower = spawn(|| table.begin(KEY).unwrap_err().kind());
            table.close();
            assert_eq!(ErrorKind::Closed, join(follower));
        },
    );
}

/// Checks the output of a follower of each kind whose poll races with `event`.
fn check_task(
    event: fn(&Table, &mut Option<Lead<'_, u64, u64>>),
    expected: Result<u64, ErrorKind>,
) {
    for is_scoped in [false, true] {
        check(
            |it| it,
            move |table| {
                let mut lead = Some(lead(table));
                let (request, work) = (table.request(KEY).timeout(SECOND), async { 2 });
                let mut task = match is_scoped {
                    true => Task::start(request.run_async_scoped(work)).scheduled(),
                    false => Task::start(request.run_async(work)).scheduled(),
                };
                let other = spawn(move || (event(table, &mut lead), lead));
                task.step();
                let _lead = join(other);
                assert_eq!(expected, task.output().map(|it| it.value).map_err(|it| it.kind()));
            },
        );
    }
}

#[test]
fn scheduled_task_receives_the_result() {
    check_task(|_, lead| lead.take().unwrap().complete(7).unwrap(), Ok(7));
}

#[test]
fn scheduled_task_receives_the_offer() {
    check_task(|_, lead| lead.take().unwrap().cancel().unwrap(), Ok(2));
}

#[test]
fn scheduled_task_times_out() {
    let fire = |table: &Table, _: &mut Option<Lead<'_, _, _>>| (advance(SECOND), table.tick()).1;
    check_task(fire, Err(ErrorKind::Timeout));
}

#[test]
fn task_that_was_counted_as_timed_out_gets_no_result() {
    check(
        |it| it,
        |table| {
            let lead = lead(table);
            let request = table.request(KEY).timeout(SECOND);
            let mut task = Task::start(request.run_async_scoped(async { 2 })).scheduled();
            let _other_follower = table.try_begin(KEY);
            advance(SECOND);
            task.race(move || {
                table.tick();
                lead.complete(7).unwrap();
            });
            assert_eq!(u64::from(task.output().is_err()), table.stats().timeouts);
        },
    );
}

#[test]
fn scheduled_task_restarts_its_request() {
    check_task(|table, lead| drop((table.forget(KEY), lead.take())), Ok(2));
}

#[test]
fn work_sees_what_preceded_a_repeated_wakeup() {
    check(
        |it| it,
        |table| {
            let download = Download::new();
            let mut leader = Task::start(table.run_async(KEY, download.work()));
            download.wake();
            leader.race(download.finisher());
            assert_eq!(7, leader.output().unwrap().value);
        },
    );
}

#[test]
fn scoped_follower_finishes_the_work_of_a_dropped_leader() {
    check(
        |it| it,
        |table| {
            let download = Download::new();
            let mut leader = Task::start(table.run_async(KEY, download.work()));
            let mut follower = Task::start(table.run_async_scoped(KEY, async { 2 }));
            download.wake();
            let leader = spawn(move || leader.step());
            follower.race(download.finisher());
            join(leader);
            assert_eq!(7, follower.output().unwrap().value);
        },
    );
}

#[test]
fn backstop_sees_the_wakeup_that_relies_on_it() {
    check(
        |it| it,
        |table| {
            let download = Download::new();
            let mut callers = [(); 5].map(|()| Task::start(table.run_async(KEY, download.work())));
            for _ in 0..2 {
                download.wake();
                callers.iter_mut().for_each(|caller| _ = caller.step());
            }
            let [mut poller, mut active, _parked @ ..] = callers;
            download.wake();
            assert!(poller.step() && !active.step(), "only the poller should have been woken");
            let fire = || (advance(SECOND), table.tick());
            let timer = spawn(fire);
            join(spawn(download.finisher()));
            join(timer);
            fire();
            assert_eq!(7, active.output().unwrap().value);
        },
    );
}

#[test]
fn hit_under_the_shared_lock_sees_what_preceded_the_insertion() {
    check(
        |it| it.completed_ttl(Duration::MAX).evict_by_popularity(),
        |table| {
            table.insert(KEY, 0).unwrap();
            table.get(KEY).unwrap(); // Loom does not see the cell that publishes the first hint.
            let version = effect();
            let readers = [(); 2].map(|()| {
                let version = Arc::clone(&version);
                spawn(move || assert!(table.run(KEY, || 0).unwrap().value <= version.load(Relaxed)))
            });
            version.store(1, Relaxed);
            table.insert(KEY, 1).unwrap();
            readers.into_iter().for_each(join);
        },
    );
}

#[test]
fn sweep_misses_no_concurrent_insertion() {
    check(
        |it| it.completed_ttl(SECOND),
        |table| {
            table.insert(KEY, 0).unwrap();
            advance(2 * SECOND);
            let sweep = spawn(|| table.tick());
            table.insert(&1, 1).unwrap();
            join(sweep);
            advance(2 * SECOND);
            table.tick();
            assert_eq!(0, table.stats().completed);
        },
    );
}

#[test]
fn search_for_capacity_misses_no_lost_flight() {
    check(
        |it| it.max_in_flight(1).lease(SECOND),
        |table| {
            let first = lead(table);
            first.renew(10 * SECOND).unwrap();
            advance(2 * SECOND);
            let search = spawn(|| drop(table.begin(&1)));
            drop(first);
            join(search);
            assert!(matches!(table.begin(&2), Ok(Begin::Lead(_))));
        },
    );
}
