//! One interface for both kinds of table. A value is a response whose status is an [`Id`].

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::time::Duration;

use onceflight::{DedupTable, Error, ErrorKind, Outcome, Response, Role, RunError, Stats};
use tokio::runtime::{self, Runtime};

use crate::history::{Id, LONG, LeadDetails, Operation, Reply, Request, ttl_of};

/// Executes and records the work of a request.
pub type Worker = Arc<dyn Fn(&Request, Option<LeadDetails>) -> Result<Response, Id> + Send + Sync>;

pub trait Table: Send + Sync {
    /// Returns one reply for each request. Only `RunMany` has several.
    fn call(&self, operation: Operation, requests: &[Request], worker: &Worker) -> Vec<Reply>;

    fn counters(&self) -> Stats;
}

/// The tables of one history.
pub struct Subject {
    pub tables: Vec<Box<dyn Table>>,
    pub is_over_store: bool,
    /// The tables' own `stale_for`, which applies to `get` and `insert`.
    pub stale_for: Duration,
    pub has_ttl_hook: bool,
    /// Whether the capacity is below the number of keys.
    pub may_evict: bool,
}

impl Subject {
    pub fn in_memory(seed: u64) -> Self {
        let stale_for = default_stale_for(seed);
        let has_ttl_hook = seed % 3 == 1;
        let may_evict = seed % 5 == 4;
        let mut builder = DedupTable::<String, Response>::builder();
        builder = builder.completed_ttl(LONG).stale_for(stale_for);
        if has_ttl_hook {
            builder = builder.ttl_from(|_, response| ttl_of(response.status()));
        }
        if may_evict {
            builder = builder.max_completed(2);
        }
        if seed % 7 < 4 {
            builder = builder.evict_by_popularity();
        }
        let tables: Vec<Box<dyn Table>> = vec![Box::new(builder.build())];
        Self { tables, is_over_store: false, stale_for, has_ttl_hook, may_evict }
    }

    #[cfg(feature = "store")]
    pub fn over_memory_store(seed: u64) -> Self {
        Self::over(&(Arc::new(onceflight::store::MemoryStore::new()) as _), seed)
    }

    #[cfg(feature = "store")]
    pub fn over(store: &Arc<dyn onceflight::store::Store>, seed: u64) -> Self {
        let stale_for = default_stale_for(seed);
        let builder = onceflight::IdempotencyTable::builder().ttl(LONG).stale_for(stale_for);
        let builder = builder.heartbeat(false).store_timeout(test_support::polling::MAX_WAIT);
        let table = |_| Box::new(builder.clone().over(Arc::clone(store)).unwrap()) as _;
        let tables = (0..2).map(table).collect();
        Self { tables, is_over_store: true, stale_for, has_ttl_hook: false, may_evict: false }
    }
}

fn default_stale_for(seed: u64) -> Duration {
    if seed.is_multiple_of(2) { Duration::ZERO } else { LONG }
}

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap());

/// Implements [`Table`]. The two APIs have the same names, but share no trait.
macro_rules! implement_table {
    ($table:ty, $begin:ty, $forget_if:expr) => {
        impl Table for $table {
            fn call(&self, operation: Operation, all: &[Request], worker: &Worker) -> Vec<Reply> {
                let build = |it: &Request| {
                    let request = self.request(it.key).timeout(it.timeout).lease(it.lease);
                    let request = if it.uses_ttl_hook { request } else { request.ttl(it.ttl) };
                    let request = request.stale_for(it.stale_for).renew_before(it.renew_before);
                    match it.fingerprint {
                        Some(fingerprint) => request.fingerprint(fingerprint),
                        None => request,
                    }
                };
                let (first, own_worker) = (all[0], Arc::clone(worker));
                let work = move || own_worker(&first, None);
                vec![match operation {
                    Operation::Run => catching(|| value(build(&first).run(panicking(work)))),
                    Operation::TryRun => fallible(build(&first).try_run(work)),
                    Operation::RunDetached => {
                        catching(|| value(build(&first).run_detached(panicking(work))))
                    }
                    Operation::RunAsync | Operation::RunOnTokio => {
                        let _runtime =
                            (operation == Operation::RunOnTokio).then(|| RUNTIME.enter());
                        fallible(pollster::block_on(build(&first).try_run_async(yielding(work))))
                    }
                    Operation::RunMany => {
                        let outcomes = self.try_run_many(all.iter().map(build), |missing| {
                            missing.iter().map(|at| worker(&all[*at], None)).collect()
                        });
                        return match outcomes {
                            Ok(outcomes) => outcomes.into_iter().map(value).collect(),
                            Err(id) => vec![Reply::Failure(id); all.len()],
                        };
                    }
                    Operation::Begin | Operation::Decline => {
                        use $begin as Begin;
                        match build(&first).begin() {
                            Ok(Begin::Lead(lead)) => {
                                let stale = lead.stale().map(|old| old.status());
                                let details = LeadDetails { fence: lead.fence(), stale };
                                match worker(&first, Some(details)) {
                                    Ok(response) => match lead.complete(response) {
                                        Ok(()) => Reply::Value(first.id, Role::Led),
                                        Err(_) => Reply::Value(first.id, Role::Overtaken),
                                    },
                                    Err(id) => {
                                        // These fail if the lease has expired, which is allowed.
                                        let _ = match operation {
                                            Operation::Decline => lead.decline(),
                                            _ if id % 2 == 0 => lead.cancel(),
                                            _ => lead.abandon(),
                                        };
                                        Reply::Failure(id)
                                    }
                                }
                            }
                            Ok(Begin::Shared(it)) => Reply::Value(it.status(), Role::Shared),
                            Ok(Begin::Replayed(it)) => Reply::Value(it.status(), Role::Replayed),
                            Ok(Begin::Bypass) => work().map_or_else(Reply::Failure, |it| {
                                Reply::Value(it.status(), Role::Bypassed)
                            }),
                            Err(error) => Reply::Error(error.kind()),
                        }
                    }
                    Operation::Get => match self.get(first.key) {
                        Ok(Some(it)) => Reply::Value(it.status(), Role::Replayed),
                        other => done(other),
                    },
                    Operation::Insert => done(self.insert(first.key, Response::new(first.id, b""))),
                    Operation::Forget => done(self.forget(first.key)),
                    Operation::ForgetIf(id) => {
                        done($forget_if(self, first.key, &Response::new(id, b"")))
                    }
                    Operation::Clear => done(self.clear()),
                    Operation::Close => {
                        self.close();
                        Reply::Done
                    }
                }]
            }

            fn counters(&self) -> Stats {
                self.stats()
            }
        }
    };
}

implement_table!(DedupTable<String, Response>, onceflight::Begin, Self::forget_if);
#[cfg(feature = "store")]
implement_table!(onceflight::IdempotencyTable, onceflight::idempotency::Begin, |_, _, _| {
    Err::<(), Error>(ErrorKind::Unsupported.into())
});

fn value(result: Result<Outcome<Response>, Error>) -> Reply {
    result.map_or_else(|it| Reply::Error(it.kind()), |it| Reply::Value(it.value.status(), it.role))
}

fn fallible(result: Result<Outcome<Response>, RunError<Id>>) -> Reply {
    match result {
        Ok(outcome) => value(Ok(outcome)),
        Err(RunError::Work(id)) => Reply::Failure(*id),
        Err(RunError::Table(error)) => value(Err(error)),
    }
}

fn done<T>(result: Result<T, Error>) -> Reply {
    result.map_err(|error| error.kind()).map_or_else(Reply::Error, |_| Reply::Done)
}

/// Turns the error of `work` into a panic that prints nothing.
fn panicking(work: impl FnOnce() -> Result<Response, Id>) -> impl FnOnce() -> Response {
    || work().unwrap_or_else(|id| resume_unwind(Box::new(id)))
}

fn catching(call: impl FnOnce() -> Reply) -> Reply {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|panic| {
        panic.downcast().map_or(Reply::Error(ErrorKind::Invalid), |id| Reply::Failure(*id))
    })
}

/// Yields once before `work`, so that another caller may be the one that polls it.
async fn yielding<T>(work: impl FnOnce() -> T) -> T {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
    work()
}
