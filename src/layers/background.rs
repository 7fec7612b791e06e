//! Keeps executions running after their clients disconnect, and lets [`finished`] wait for them.
//!
//! | runtime | an execution runs |
//! |-|-|
//! | tokio | in its request's task, so that handlers see the request's span and task-local values. If the client disconnects, the execution is spawned as its own task |
//! | another one, with a spawn hook | as its own task from the start |
//! | another one | in its request's task, and is cancelled when that task is |
//!
//! A layer can't detect that its server is stopping, because services are dropped whenever a
//! connection ends. The program must therefore await [`finished`]. If the runtime's shutdown
//! cancels an execution, the execution's outcome is recorded as unknown.

use std::future::poll_fn;
use std::mem;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::time::Duration;

use ::http::Response;
use tokio::runtime::Handle;

use super::telemetry::{self, RequestSpan};
use super::{Body, Task};
use crate::platform::clock;
use crate::platform::oneshot;
use crate::platform::sync::Mutex;
use crate::platform::timer::{Timer, TimerEvent, TimerHandler, TimerKind};

/// Timeout of [`finished`]. Docker kills a server 10 seconds after the stop signal, and cancelled
/// executions must be recorded before that.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) type SpawnHook = Arc<dyn Fn(Task) + Send + Sync>;

/// The result of an execution whose response head has arrived.
pub(super) struct StartedResponse<R> {
    pub response: Response<Body<R>>,
    /// The remaining work to settle the key. It must run even if the client disconnects.
    pub rest: Option<Task>,
}

type ExecutionResult<R, E> = Result<StartedResponse<R>, E>;
type ExecutionTask<R, E> = Pin<Box<dyn Future<Output = ExecutionResult<R, E>> + Send>>;

/// Waits up to 8 seconds, until no [`IdempotencyLayer`](super::IdempotencyLayer) in the program is
/// executing a request. Await it after your server has stopped:
///
/// ```
/// # async fn serve(app: axum::Router, listener: tokio::net::TcpListener) -> std::io::Result<()> {
/// axum::serve(listener, app).with_graceful_shutdown(async { /* a signal */ }).await?;
/// onceflight::layers::finished().await;
/// # Ok(())
/// # }
/// ```
///
/// A graceful shutdown waits only for open connections, not for executions whose clients have
/// disconnected. If the runtime's shutdown cancels such executions, their retries get 409
/// `outcome-unknown`.
pub async fn finished() {
    if with_cancellation(sleep(SHUTDOWN_TIMEOUT), ALL_EXECUTIONS.finished()).await.is_none() {
        let left = ALL_EXECUTIONS.0.lock().count;
        log::warn!(target: "onceflight", "{left} requests are still executing {SHUTDOWN_TIMEOUT:?} after the server stopped");
    }
}

/// The running executions of all layers.
static ALL_EXECUTIONS: LazyLock<ExecutionCounter> = LazyLock::new(ExecutionCounter::default);

/// Counts running executions.
#[derive(Default)]
pub(super) struct ExecutionCounter(Mutex<State>);

#[derive(Default)]
struct State {
    count: usize,
    /// These senders are dropped when the count reaches 0, which wakes their receivers.
    waiting: Vec<oneshot::Sender<()>>,
}

struct Sleeper(Mutex<Option<oneshot::Sender<()>>>);

impl TimerHandler for Sleeper {
    /// Ends the sleep. Only one timer is ever set, so its kind doesn't matter.
    fn fire(&self, _: TimerEvent) {
        let sender = self.0.lock().take();
        drop(sender);
    }
}

/// Sleeps without depending on a runtime.
pub(super) async fn sleep(time: Duration) {
    let (sender, receiver) = oneshot::channel();
    let sleeper = Arc::new(Sleeper(Mutex::new(Some(sender))));
    let timer = Timer::shared(TimerKind::Transition);
    let handler = Arc::downgrade(&sleeper);
    timer.set(clock::from_now(time), handler, TimerEvent::Expiry);
    receiver.await;
}

/// Returns the output of `work`, or `None` if `end` completes first.
pub(super) async fn with_cancellation<T>(
    end: impl Future<Output = ()>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut end = pin!(end);
    let mut work = pin!(work);
    poll_fn(|cx| match work.as_mut().poll(cx) {
        Poll::Ready(done) => Poll::Ready(Some(done)),
        Poll::Pending => end.as_mut().poll(cx).map(|()| None),
    })
    .await
}

impl ExecutionCounter {
    fn begin(&self) {
        self.0.lock().count += 1;
    }

    fn end(&self) {
        let mut state = self.0.lock();
        state.count -= 1;
        let waiting = if state.count == 0 { mem::take(&mut state.waiting) } else { Vec::new() };
        drop(state);
        drop(waiting);
    }

    /// Waits until no execution is running.
    pub async fn finished(&self) {
        let (sender, receiver) = oneshot::channel();
        {
            let mut state = self.0.lock();
            if state.count == 0 {
                return;
            }
            state.waiting.push(sender);
        }
        receiver.await;
    }
}

/// Counts one execution as running until this guard is dropped. It updates both the layer's counter
/// and the global counter.
struct RunningGuard(Arc<ExecutionCounter>);

impl RunningGuard {
    fn begin(layer: Arc<ExecutionCounter>) -> Self {
        ALL_EXECUTIONS.begin();
        layer.begin();
        Self(layer)
    }
}

impl Drop for RunningGuard {
    fn drop(&mut self) {
        self.0.end();
        ALL_EXECUTIONS.end();
    }
}

/// A flag that is set when an execution's client has disconnected, and the execution has moved from
/// its request's task to a task of its own.
pub(super) type ClientDisconnected = Arc<AtomicBool>;

/// The runtime and span in which an execution continues without its client.
pub(super) struct Background {
    runtime: Runtime,
    run: RunningGuard,
    span: RequestSpan,
    pub disconnected: ClientDisconnected,
}

enum Runtime {
    SpawnHook(SpawnHook),
    Tokio(Handle),
}

impl Background {
    /// Returns `None` if there is neither a spawn hook nor a tokio runtime.
    pub fn new(hook: Option<&SpawnHook>, layer: &Arc<ExecutionCounter>) -> Option<Self> {
        let runtime = match hook {
            Some(hook) => Runtime::SpawnHook(Arc::clone(hook)),
            None => Runtime::Tokio(Handle::try_current().ok()?),
        };
        let run = RunningGuard::begin(Arc::clone(layer));
        Some(Self { runtime, run, span: telemetry::current(), disconnected: Arc::default() })
    }

    /// Spawns a task, which counts as a running execution until it ends.
    fn spawn(self, task: impl Future<Output = ()> + Send + 'static) {
        let run = self.run;
        let task = telemetry::within(self.span, async move {
            task.await;
            drop(run);
        });
        match self.runtime {
            Runtime::SpawnHook(hook) => hook(Box::pin(task)),
            Runtime::Tokio(handle) => drop(handle.spawn(task)),
        }
    }

    /// Runs an execution and returns its response. The execution continues even if this future is
    /// dropped. Returns `None` if the execution panicked in its own task, or the runtime has shut
    /// down.
    pub fn run_to_completion<R: Send + 'static, E: Send + 'static>(
        self,
        execution: impl Future<Output = ExecutionResult<R, E>> + Send + 'static,
    ) -> impl Future<Output = Option<Result<Response<Body<R>>, E>>> {
        // The future is boxed because its size is several kilobytes, which each wrapper would copy.
        self.run_boxed(Box::pin(execution))
    }

    async fn run_boxed<R: Send + 'static, E: Send + 'static>(
        self,
        execution: ExecutionTask<R, E>,
    ) -> Option<Result<Response<Body<R>>, E>> {
        if let Runtime::Tokio(_) = self.runtime {
            return Some(SpawnOnDrop(Some((execution, self))).await);
        }
        let (sender, receiver) = oneshot::channel();
        self.spawn(async move {
            let (result, rest) = match execution.await {
                Ok(StartedResponse { response, rest }) => (Ok(response), rest),
                Err(error) => (Err(error), None),
            };
            sender.send(result);
            if let Some(rest) = rest {
                rest.await;
            }
        });
        receiver.await
    }
}

/// A future that polls an execution in its request's task. If this future is dropped early, it
/// spawns the execution. The field is `None` after the execution has ended.
struct SpawnOnDrop<R: Send + 'static, E: Send + 'static>(Option<(ExecutionTask<R, E>, Background)>);

impl<R: Send + 'static, E: Send + 'static> Future for SpawnOnDrop<R, E> {
    type Output = Result<Response<Body<R>>, E>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        // The execution is taken out during the poll, so that it isn't spawned after a panic.
        let (mut execution, background) = self.0.take().expect("future polled after completion");
        let Poll::Ready(executed) = execution.as_mut().poll(cx) else {
            self.0 = Some((execution, background));
            return Poll::Pending;
        };
        Poll::Ready(executed.map(|StartedResponse { response, rest }| {
            if let Some(rest) = rest {
                background.spawn(rest);
            }
            response
        }))
    }
}

impl<R: Send + 'static, E: Send + 'static> Drop for SpawnOnDrop<R, E> {
    fn drop(&mut self) {
        let Some((execution, background)) = self.0.take() else { return };
        background.disconnected.store(true, Ordering::Relaxed);
        background.spawn(async {
            // Dropping the response tells the remaining task that its client has disconnected.
            let rest = execution.await.ok().and_then(|started| started.rest);
            if let Some(rest) = rest {
                rest.await;
            }
        });
    }
}
