//! Tests blocking calls inside tokio tasks.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use onceflight::asynchronous::OwnedBegin;
use onceflight::idempotency::Begin as Begun;
use onceflight::store::{MemoryStore, Response};
use onceflight::{Begin, DedupTable, Error, ErrorKind, IdempotencyTable};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::task::{LocalSet, spawn_blocking, yield_now};

use crate::support::spawn;

type Table = DedupTable<String, u32>;

/// This exceeds the time after which a stalled runtime counts as deadlocked.
const STALL_TIME: Duration = Duration::from_millis(2500);

fn one_worker() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).build().unwrap()
}

/// Runs a test with a timeout on another thread, because the runtime's own timers would hang with
/// it.
fn run<T: Send + 'static>(runtime: Runtime, test: impl Future<Output = T> + Send + 'static) -> T {
    let (done, end) = mpsc::channel();
    thread::spawn(move || done.send(runtime.block_on(runtime.spawn(test)).unwrap()));
    end.recv_timeout(Duration::from_secs(120)).expect("the test hung or panicked")
}

/// Leads in one task, which needs the runtime until `followers` other tasks are waiting or have
/// finished. Returns their results.
async fn lead_with_followers(table: Table, followers: usize) -> Vec<Result<u32, Error>> {
    let table = Arc::new(table);
    let Ok(Begin::Lead(lead)) = table.begin("k") else { panic!("a vacant key") };
    let follow = |table: Arc<Table>| async move { Ok(table.run("k", || 0)?.value) };
    let tasks: Vec<_> = (0..followers).map(|_| spawn(follow(Arc::clone(&table)))).collect();
    while tasks.iter().filter(|task| task.is_finished()).count() + lead.followers() < followers {
        yield_now().await;
    }
    drop(lead.complete(7));
    let mut all = Vec::new();
    for task in tasks {
        all.push(task.await.unwrap());
    }
    all
}

#[test]
fn blocking_followers_do_not_starve_the_leader() {
    assert_eq!(run(one_worker(), lead_with_followers(Table::new(), 8)), vec![Ok(7); 8]);
}

#[test]
fn blocking_store_followers_do_not_starve_the_leader() {
    let store = Arc::new(MemoryStore::new());
    let [here, elsewhere] =
        [(); 2].map(|()| Arc::new(IdempotencyTable::over(store.clone()).unwrap()));
    run(one_worker(), async move {
        let Ok(Begun::Lead(lead)) = here.begin("k") else { panic!("a vacant key") };
        let tasks = [&here, &elsewhere, &elsewhere].map(Arc::clone).map(|table| {
            spawn(async move { table.run("k", || unreachable!()).unwrap().value.status() })
        });
        while here.stats().waiting + elsewhere.stats().waiting < 2 {
            yield_now().await;
        }
        lead.complete(Response::new(201, b"paid")).unwrap();
        for task in tasks {
            assert_eq!(task.await.unwrap(), 201);
        }
    });
}

#[test]
fn wait_on_the_leaders_only_thread_is_rejected() {
    let runtime = Builder::new_current_thread().build().unwrap();
    for got in run(runtime, lead_with_followers(Table::new(), 8)) {
        let error = got.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::WouldDeadlock);
        assert!(error.to_string().contains("run_async"), "{error}");
    }
}

#[test]
fn exhausted_blocking_pool_does_not_deadlock() {
    let runtime = Builder::new_multi_thread().worker_threads(1).max_blocking_threads(2).build();
    let all = run(runtime.unwrap(), lead_with_followers(Table::new(), 4));
    let kinds: Vec<_> = all.into_iter().map(|got| got.map_err(|error| error.kind())).collect();
    assert!(kinds.contains(&Err(ErrorKind::WouldDeadlock)), "{kinds:?}");
    assert!(kinds.iter().all(|got| matches!(got, Ok(7) | Err(ErrorKind::WouldDeadlock))));
}

#[test]
fn wait_bounded_by_a_lease_is_allowed() {
    let runtime = Builder::new_current_thread().build().unwrap();
    assert_eq!(
        run(runtime, lead_with_followers(Table::builder().lease(STALL_TIME).build(), 1)),
        [Ok(0)]
    );
}

#[test]
fn wait_for_a_leader_outside_the_runtime_is_allowed() {
    let table = Arc::new(Table::new());
    let Ok(Begin::Lead(lead)) = table.begin("k") else { panic!("a vacant key") };
    let (runtime, theirs) = (Builder::new_current_thread().build().unwrap(), Arc::clone(&table));
    let waits = thread::spawn(|| run(runtime, async move { theirs.run("k", || 0) }));
    while lead.followers() == 0 {
        thread::yield_now();
    }
    thread::sleep(STALL_TIME);
    lead.complete(7).unwrap();
    assert_eq!(waits.join().unwrap().unwrap().value, 7);
}

/// The thread that began the lead waits for it, but the runtime's other threads can still settle
/// it.
#[test]
fn wait_in_a_runtime_with_other_threads_is_allowed() {
    let got = run(one_worker(), async {
        let table = Arc::new(Table::new());
        let Ok(OwnedBegin::Lead(lead)) = table.begin_owned("k").await else {
            panic!("a vacant key")
        };
        spawn_blocking(|| {
            while lead.followers() == 0 {
                thread::yield_now();
            }
            thread::sleep(STALL_TIME);
            drop(lead.complete(7));
        });
        table.run("k", || 0)
    });
    assert_eq!(got.unwrap().value, 7);
}

/// `block_in_place` would panic in a `LocalSet`.
#[test]
fn a_task_of_a_local_set_may_wait() {
    let table = Table::new();
    let (leads, led) = oneshot::channel();
    thread::scope(|scope| {
        scope.spawn(|| {
            table.run("k", || {
                leads.send(()).unwrap();
                while table.stats().waiting == 0 {
                    thread::yield_now();
                }
                thread::sleep(Duration::from_millis(20)); // This outlasts the follower's yielding phase.
                7
            })
        });
        let got = LocalSet::new().block_on(&one_worker(), async {
            led.await.unwrap();
            table.run("k", || 0)
        });
        assert_eq!(got.unwrap().value, 7);
    });
}
