//! The worker for Rust's blocking and async calls. `../protocol.rs` describes its input and its
//! events.

#[allow(dead_code, reason = "a worker only appends")]
#[path = "../../crash/log.rs"]
mod log;
#[path = "../protocol.rs"]
mod protocol;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{env, io, panic, process, thread};

use onceflight::asynchronous::StoreBegin;
use onceflight::idempotency::{Begin, Request};
use onceflight::{Error, ErrorKind, IdempotencyTable, Outcome, Response, Role, RunError};
use tokio::sync::{OwnedRwLockReadGuard, RwLock};
use tokio::{runtime, task, time};

use self::log::Log;
use self::protocol::{Caller, Event, Method, Mode, ROUND, Settings, What};

fn main() -> anyhow::Result<()> {
    env_logger::init_from_env(env_logger::Env::new().default_filter_or("warn"));
    // A panic would otherwise end only one caller, and the test would not notice it.
    panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        process::exit(1);
    }));
    let settings: Settings = serde_json::from_str(&env::args().nth(1).expect("pass the settings"))?;
    let builder = IdempotencyTable::builder()
        .scope(&settings.scope)
        .lease(seconds(settings.lease))
        .store_timeout(seconds(settings.store_timeout))
        .open_timeout(seconds(settings.open_timeout));
    let plain = Arc::new(builder.clone().open(&settings.url)?);
    // In Rust, `stale_for` and `renew_before` are options of a table.
    let mut tables = HashMap::from([((Duration::ZERO, Duration::ZERO), Arc::clone(&plain))]);
    let runtime = runtime::Builder::new_multi_thread().worker_threads(2).enable_time().build()?;
    let worker = Arc::new(Worker {
        process: settings.process,
        history: Log::open(settings.history),
        executions: AtomicU64::new(0),
        is_open: Arc::new(RwLock::new(true)),
    });

    worker.record(What::Ready, "", now(), "");
    for line in io::stdin().lines() {
        let line = line?;
        if line.is_empty() {
            *worker.is_open.blocking_write() = false;
            worker.record(What::Stopped, "", now(), "");
            continue;
        }
        let caller: Caller = serde_json::from_str(&line)?;
        let stale_for = seconds(caller.stale_for);
        let renew_before = seconds(caller.renew_before);
        let table = tables.entry((stale_for, renew_before)).or_insert_with(|| {
            let builder = builder.clone().stale_for(stale_for).renew_before(renew_before);
            Arc::new(builder.over(Arc::clone(plain.store())).expect("the options should be valid"))
        });
        let client = Client {
            worker: Arc::clone(&worker),
            table: Arc::clone(table),
            caller: Arc::new(caller),
        };
        if client.caller.mode == Mode::Thread {
            thread::spawn(move || client.repeat());
        } else {
            runtime.spawn(client.repeat_async());
        }
    }
    // If the test was interrupted, calls are still running.
    process::exit(0);
}

struct Worker {
    process: usize,
    history: Log<Event>,
    executions: AtomicU64,
    /// Whether calls may begin. Each call holds a read lock, so that a stop waits for it.
    is_open: Arc<RwLock<bool>>,
}

impl Worker {
    fn admit(&self) -> Option<OwnedRwLockReadGuard<bool>> {
        Arc::clone(&self.is_open).try_read_owned().ok().filter(|is_open| **is_open)
    }

    fn record(&self, what: What, key: &str, began: f64, result: &str) {
        self.history.append(&Event {
            what,
            process: self.process,
            key: key.into(),
            began,
            ended: now(),
            result: result.into(),
        });
    }
}

/// What a call returns for one key. The error of the work is the name of its execution.
type Reply = Result<Outcome<Response>, RunError<String>>;

/// Makes the calls of one [`Caller`].
#[derive(Clone)]
struct Client {
    worker: Arc<Worker>,
    table: Arc<IdempotencyTable>,
    caller: Arc<Caller>,
}

impl Client {
    fn repeat(self) {
        for number in 0.. {
            let Some(permit) = self.worker.admit() else { return };
            let (keys, pause) = self.step(number);
            self.call(&keys);
            drop(permit);
            thread::sleep(pause);
        }
    }

    async fn repeat_async(self) {
        for number in 0.. {
            let Some(permit) = self.worker.admit() else { return };
            let (keys, pause) = self.step(number);
            let client = self.clone();
            let call = async move {
                client.call_async(keys).await;
                drop(permit);
            };
            if self.caller.mode == Mode::Arrivals {
                tokio::spawn(call);
            } else {
                call.await;
            }
            time::sleep(pause).await;
        }
    }

    /// Returns the keys of a call, and the pause after it.
    fn step(&self, number: usize) -> (Vec<String>, Duration) {
        let steps = &self.caller.steps;
        let round = (number / steps.len()).to_string();
        let step = &steps[number % steps.len()];
        (step.keys.iter().map(|key| key.replace(ROUND, &round)).collect(), seconds(step.pause))
    }

    fn call(&self, keys: &[String]) {
        let began = now();
        let key = &keys[0];
        let reply = match self.caller.method {
            Method::Run => self.request(key).run(|| self.work(key)).map_err(RunError::Table),
            Method::RunFailing => self.request(key).try_run(|| Err(text(&self.work(key)))),
            Method::Lock => self.lock(key).map_err(RunError::Table),
            Method::Forget => match self.table.forget(key) {
                Ok(_) => return self.worker.record(What::Forget, key, began, ""),
                Err(error) => Err(RunError::Table(error)),
            },
            Method::RunMany => {
                let replies = self.table.run_many(keys, |missing| self.work_on_all(missing));
                for (key, reply) in keys.iter().zip(replies) {
                    self.record_reply(key, began, reply.map_err(RunError::Table));
                }
                return;
            }
        };
        self.record_reply(key, began, reply);
    }

    async fn call_async(self, keys: Vec<String>) {
        let began = now();
        let key = &keys[0];
        let work = self.clone().work_async(key.clone());
        let reply = match self.caller.method {
            Method::Run => self.request(key).run_async(work).await.map_err(RunError::Table),
            Method::RunFailing => {
                self.request(key).try_run_async(async { Err(text(&work.await)) }).await
            }
            Method::Lock => self.lock_async(key, work).await.map_err(RunError::Table),
            // These methods have no async form.
            Method::Forget | Method::RunMany => {
                return task::spawn_blocking(move || self.call(&keys)).await.unwrap();
            }
        };
        self.record_reply(key, began, reply);
    }

    fn request<'r>(&self, key: &'r str) -> Request<'_, 'r> {
        self.table.request(key).ttl(seconds(self.caller.ttl))
    }

    fn lock(&self, key: &String) -> Result<Outcome<Response>, Error> {
        let Begin::Lead(lead) = self.table.begin(key)? else { panic!("a lock has no result") };
        let value = self.work(key);
        lead.cancel()?;
        Ok(Outcome { value, role: Role::Led })
    }

    async fn lock_async(
        &self,
        key: &str,
        work: impl Future<Output = Response>,
    ) -> Result<Outcome<Response>, Error> {
        let begun = self.table.request(key).begin_async().await?;
        let StoreBegin::Lead(lead) = begun else { panic!("a lock has no result") };
        let value = work.await;
        lead.cancel().await?;
        Ok(Outcome { value, role: Role::Led })
    }

    fn record_reply(&self, key: &str, began: f64, reply: Reply) {
        let (what, result) = match reply {
            Ok(outcome) => match outcome.role {
                Role::Led | Role::Shared | Role::Replayed => (What::Call, text(&outcome.value)),
                Role::Unrecorded => (What::StoreError, "Unrecorded".into()),
                role => (What::Error, format!("{role:?}")),
            },
            Err(RunError::Work(name)) => (What::Call, name.to_string()),
            Err(RunError::Table(error)) => match error.kind() {
                ErrorKind::Store => (What::StoreError, error.to_string()),
                kind => (What::Error, format!("{kind:?}: {error}")),
            },
        };
        self.worker.record(what, key, began, &result);
    }

    fn work(&self, key: &String) -> Response {
        self.work_on_all(&[key]).remove(0)
    }

    fn work_on_all(&self, keys: &[&String]) -> Vec<Response> {
        let began = self.begin_work(keys[0]);
        thread::sleep(seconds(self.caller.work));
        keys.iter().map(|key| self.end_work(key, began)).collect()
    }

    async fn work_async(self, key: String) -> Response {
        let began = self.begin_work(&key);
        time::sleep(seconds(self.caller.work)).await;
        self.end_work(&key, began)
    }

    fn begin_work(&self, key: &str) -> f64 {
        let began = now();
        self.worker.record(What::Leading, key, began, "");
        began
    }

    fn end_work(&self, key: &str, began: f64) -> Response {
        let number = self.worker.executions.fetch_add(1, Ordering::Relaxed);
        let name = format!("#{}.{number}", self.worker.process);
        self.worker.record(What::Execution, key, began, &name);
        Response::new(0, name.as_bytes())
    }
}

fn text(response: &Response) -> String {
    String::from_utf8_lossy(response.data()).into()
}

fn seconds(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds)
}

/// Reads the monotonic clock directly, because processes cannot compare their `Instant`s.
#[cfg(unix)]
fn now() -> f64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: The pointer refers to a `timespec` that outlives the call.
    assert_eq!(unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut time) }, 0);
    Duration::new(time.tv_sec.try_into().unwrap(), time.tv_nsec.try_into().unwrap()).as_secs_f64()
}

#[cfg(not(unix))]
fn now() -> f64 {
    panic!("the histories of busy keys run only on Linux")
}
