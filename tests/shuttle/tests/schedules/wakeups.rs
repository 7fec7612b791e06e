//! No wake-up of `run_async`'s work is lost, even if one of its callers is never polled again.

use std::future::poll_fn;
use std::hash::BuildHasherDefault;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use onceflight::DedupTable;
use shuttle::sync::Mutex;

use crate::harness::{A, IdentityHasher, check, threads};

const CHUNKS: u64 = 3;
/// In a model, a chunk wakes only the poller if there are at least this many callers.
const MANY_CALLERS: usize = 5;
/// The caller that polls the work after this many wake-ups becomes the poller.
const FIRST_WAKEUPS: usize = 2;
const BACKSTOP_DELAY: Duration = Duration::from_millis(5);

type Table = DedupTable<u64, u64, BuildHasherDefault<IdentityHasher>>;
type BoxFuture<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

/// The oldest and the newest caller are parked. Another one polls the work once, and is dropped.
#[test]
fn chunks_arrive_while_other_callers_are_parked() {
    check(|| {
        let table = DedupTable::builder().hasher(BuildHasherDefault::default()).build();
        let download = Download::default();
        let [_oldest, mut active, _newest] = [(); 3].map(|()| {
            let mut caller = download.request(&table);
            caller.step();
            caller
        });
        threads(|s| {
            s.spawn(|| (0..CHUNKS).for_each(|_| download.receive_chunk()));
            s.spawn(|| download.request(&table).step());
            while active.step() {}
        });
        while active.step() {}
        assert!(active.has_ended(), "a wake-up was lost");
    });
}

/// The poller runs once more and is then parked, while chunks arrive and an earlier backstop fires.
#[test]
fn chunks_race_with_the_backstop_of_a_parked_poller() {
    check(|| {
        let table = DedupTable::builder().hasher(BuildHasherDefault::default()).build();
        let download = Download::default();
        let [poller, active, ..] = &mut download.start_many_callers(&table);
        download.receive_chunk();
        assert!(poller.step());
        assert!(!active.step(), "a chunk should wake only the poller");
        threads(|s| {
            s.spawn(|| (1..CHUNKS).for_each(|_| download.receive_chunk()));
            s.spawn(|| fire_backstop(&table));
            s.spawn(|| poller.step());
            while active.step() {}
        });
        fire_backstop(&table);
        while active.step() {}
        assert!(active.has_ended(), "a wake-up was lost");
    });
}

/// No time passes, so no backstop can make up for waking the wrong caller.
#[test]
fn caller_that_polls_once_does_not_replace_the_poller() {
    check(|| {
        let table = DedupTable::builder().hasher(BuildHasherDefault::default()).build();
        let download = Download::default();
        let [poller, ..] = &mut download.start_many_callers(&table);
        let mut occasional = download.request(&table);
        download.receive_chunk();
        threads(|s| {
            s.spawn(|| (1..CHUNKS).for_each(|_| download.receive_chunk()));
            s.spawn(|| occasional.step());
            while poller.step() {}
        });
        while poller.step() {}
        assert!(poller.has_ended(), "the poller was not woken");
    });
}

fn fire_backstop(table: &Table) {
    onceflight::model::advance(BACKSTOP_DELAY);
    table.tick();
}

#[derive(Default)]
struct Download(Arc<Mutex<Progress>>);

#[derive(Default)]
struct Progress {
    chunks: u64,
    waker: Option<Waker>,
}

impl Download {
    fn request<'t>(&self, table: &'t Table) -> Task<'t> {
        let progress = Arc::clone(&self.0);
        let work = poll_fn(move |cx| {
            let mut progress = progress.lock().unwrap();
            progress.waker = Some(cx.waker().clone());
            if progress.chunks == CHUNKS { Poll::Ready(CHUNKS) } else { Poll::Pending }
        });
        Task::new(Box::pin(async {
            assert_eq!(CHUNKS, table.run_async(&A, work).await.unwrap().value);
        }))
    }

    /// Returns waiting callers, of which the first is the poller.
    fn start_many_callers<'t>(&self, table: &'t Table) -> [Task<'t>; MANY_CALLERS] {
        let mut callers = [(); MANY_CALLERS].map(|()| self.request(table));
        callers[0].step();
        for _ in 0..FIRST_WAKEUPS {
            let waker = self.0.lock().unwrap().waker.take();
            waker.expect("the work should be waiting").wake();
            callers[0].step();
        }
        for caller in &mut callers {
            caller.step();
        }
        callers
    }

    fn receive_chunk(&self) {
        let mut progress = self.0.lock().unwrap();
        progress.chunks += 1;
        let waker = progress.waker.take();
        drop(progress);
        waker.into_iter().for_each(Waker::wake);
    }
}

struct Task<'t> {
    future: Option<BoxFuture<'t>>,
    is_woken: Arc<WakeFlag>,
}

impl<'t> Task<'t> {
    fn new(future: BoxFuture<'t>) -> Self {
        Self { future: Some(future), is_woken: Arc::new(WakeFlag(AtomicBool::new(true))) }
    }

    /// Polls the task if it has been woken, and returns whether it had been.
    fn step(&mut self) -> bool {
        let is_woken = self.is_woken.0.swap(false, Relaxed);
        let waker = Waker::from(Arc::clone(&self.is_woken));
        let mut cx = Context::from_waker(&waker);
        self.future.take_if(|future| is_woken && future.as_mut().poll(&mut cx).is_ready());
        is_woken
    }

    fn has_ended(&self) -> bool {
        self.future.is_none()
    }
}

struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}
