//! Callers of `run_async` poll a shared future while it is woken, fails or loses its original
//! caller.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, Waker};

use onceflight::{DedupTable, Role, RunError};
use shuttle::future::block_on;

use crate::harness::{A, IdentityHasher, check, threads};

type Table = DedupTable<u64, u64, std::hash::BuildHasherDefault<IdentityHasher>>;

fn table() -> Table {
    DedupTable::builder().hasher(std::hash::BuildHasherDefault::default()).build()
}

/// Completes on the fourth poll, and wakes itself during each earlier one.
async fn self_waking<T>(output: T) -> T {
    let mut polls = 0;
    let pause = |cx: &mut Context<'_>| {
        polls += 1;
        if polls == 4 {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    };
    poll_fn(pause).await;
    output
}

fn poll_once(future: &mut (impl Future + Unpin)) -> bool {
    std::pin::Pin::new(future).poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

/// The leader is dropped after a poll during which the work was woken. A follower that found the
/// future taken must be woken again.
#[test]
fn polling_caller_is_dropped() {
    check(|| {
        let table = table();
        let mut leader = Box::pin(table.run_async(&A, self_waking(1)));
        let mut other = Box::pin(table.run_async(&A, async { 2 }));
        assert!(!poll_once(&mut leader) && !poll_once(&mut other));
        threads(|s| {
            s.spawn(|| {
                let outcome = block_on(other).unwrap();
                assert_eq!((outcome.value, outcome.role), (1, Role::Shared));
            });
            poll_once(&mut leader);
            drop(leader);
        });
        assert_eq!((table.stats().in_flight, table.stats().waiting), (0, 0));
    });
}

/// One caller polls the work to its error while the others poll their flight. None repeats the
/// work.
#[test]
fn work_fails_while_others_poll() {
    check(|| {
        let (table, again) = (table(), Arc::new(AtomicU64::new(0)));
        let own = || {
            let again = Arc::clone(&again);
            async move { Ok::<_, &str>(again.fetch_add(1, Relaxed)) }
        };
        let mut leader = Box::pin(table.try_run_async(&A, self_waking(Err::<u64, _>("no disk"))));
        let mut others = [(); 2].map(|()| Box::pin(table.try_run_async(&A, own())));
        assert!(!poll_once(&mut leader) && !others.iter_mut().any(poll_once));
        let failed = Err(RunError::Work(Arc::new("no disk")));
        threads(|s| {
            for other in others {
                s.spawn(|| assert_eq!(block_on(other), failed));
            }
            assert_eq!(block_on(leader), failed);
        });
        assert_eq!(again.load(Relaxed), 0);
        assert_eq!((table.stats().in_flight, table.stats().waiting), (0, 0));
    });
}
