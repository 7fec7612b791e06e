//! No wake-up of `run_async`'s work is lost, even if one of its callers is never polled again.

use std::future::poll_fn;
use std::hash::BuildHasherDefault;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};

use onceflight::DedupTable;
use shuttle::sync::Mutex;

use crate::harness::{A, IdentityHasher, check, threads};

const CHUNKS: u64 = 3;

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
