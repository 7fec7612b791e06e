//! Most callers of `run_async` are on standby, and no wake-up of their work is lost.

use std::future::poll_fn;
use std::hash::BuildHasherDefault;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, channel};
use std::task::{Context, Poll, Wake, Waker};

use onceflight::DedupTable;
use shuttle::sync::Mutex;

use crate::harness::{A, IdentityHasher, check, threads};

/// This is the smallest number of callers that go on standby.
const CALLERS: usize = 9;
const CHUNKS: u64 = 3;

type Table = DedupTable<u64, u64, BuildHasherDefault<IdentityHasher>>;
type BoxFuture<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

/// The newest caller is the one that a wake-up selects, and it is never polled again. Another
/// caller polls the work once from outside the runtime, and is dropped.
#[test]
fn chunks_arrive_while_the_woken_caller_is_parked() {
    check(|| {
        let table = DedupTable::builder().hasher(BuildHasherDefault::default()).build();
        let download = Download::default();
        let mut worker = Worker::with_callers(&table, &download);
        download.receive_chunk();
        worker.run_until_idle();
        let _parked = worker.callers.pop();
        threads(|s| {
            s.spawn(|| (1..CHUNKS).for_each(|_| download.receive_chunk()));
            s.spawn(|| download.request(&table).step());
            worker.run_until_idle();
        });
        worker.run_until_idle();
        assert!(worker.callers.iter().all(Task::has_ended), "a wake-up was lost");
    });
}

/// The caller has the same kind of waker as the runtime's tasks, as a task of another runtime has.
#[test]
fn caller_on_another_thread_finishes_after_the_worker_stops() {
    check(|| {
        let table = DedupTable::builder().hasher(BuildHasherDefault::default()).build();
        let download = Download::default();
        let mut outsider = download.request(&table);
        outsider.step();
        let mut worker = Worker::with_callers(&table, &download);
        download.receive_chunk();
        threads(|s| {
            s.spawn(|| outsider.step());
            worker.run_until_idle();
        });
        (1..CHUNKS).for_each(|_| download.receive_chunk());
        outsider.step();
        assert!(outsider.has_ended(), "a wake-up was lost");
    });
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

    fn receive_chunk(&self) {
        let mut progress = self.0.lock().unwrap();
        progress.chunks += 1;
        let waker = progress.waker.take();
        drop(progress);
        waker.into_iter().for_each(Waker::wake);
    }
}

/// The only worker of a multi-thread runtime.
struct Worker<'t> {
    callers: Vec<Task<'t>>,
    spawned: Receiver<BoxFuture<'static>>,
}

impl<'t> Worker<'t> {
    /// Makes this thread the worker, and lets its callers begin to wait.
    fn with_callers(table: &'t Table, download: &Download) -> Self {
        let (run_queue, spawned) = channel();
        shuttle::current::set_label_for_task(shuttle::current::me(), run_queue);
        let callers = (0..CALLERS).map(|_| download.request(table)).collect();
        let mut worker = Self { callers, spawned };
        worker.run_until_idle();
        worker
    }

    fn run_until_idle(&mut self) {
        loop {
            while self.callers.iter_mut().any(Task::step) {}
            let Ok(future) = self.spawned.try_recv() else { return };
            let mut task = Task::new(future);
            while task.step() {}
        }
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
