//! Executions go on when their client leaves, and [`finished`] waits for them.
//!
//! | runtime | an execution is |
//! |-|-|
//! | tokio | its request's, and becomes a task from the moment on at which the client leaves. So handlers keep what goes by the request's own task, such as a span |
//! | another one, with a hook | a task from its start |
//! | another one | its request's, and ends with it |
//!
//! Nothing tells a layer that its server stops: services are dropped whenever a connection ends. So the program says it, by awaiting
//! [`finished`]. What the runtime's end cuts off is held.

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
use crate::platform::timer::{Alarm, AlarmKind, Alarmed, Timer};

/// How long [`finished`] waits, at most. Docker kills a server 10 seconds after it was told to stop, and then no record could say
/// that an execution was cut off.
const LIMIT: Duration = Duration::from_secs(8);

pub(super) type Hook = Arc<dyn Fn(Task) + Send + Sync>;

/// An execution whose response has begun.
pub(super) struct BegunResponse<R> {
    pub response: Response<Body<R>>,
    /// What is still to be done for its key, whatever the client does.
    pub rest: Option<Task>,
}

type ExecutionResult<R, E> = Result<BegunResponse<R>, E>;
type ExecutionTask<R, E> = Pin<Box<dyn Future<Output = ExecutionResult<R, E>> + Send>>;

/// Ends when no [`IdempotencyLayer`](super::IdempotencyLayer) of the program executes a request any more, or after 8 seconds. Await it
/// when your server has stopped:
///
/// ```
/// # async fn serve(app: axum::Router, listener: tokio::net::TcpListener) -> std::io::Result<()> {
/// axum::serve(listener, app).with_graceful_shutdown(async { /* a signal */ }).await?;
/// onceflight::layers::finished().await;
/// # Ok(())
/// # }
/// ```
///
/// A server waits for its connections only, so it leaves out the orders of clients that have lost theirs. When the runtime ends, they are cut
/// off, and retries get 409 `outcome-unknown`.
pub async fn finished() {
    if unless(sleep(LIMIT), ALL.finished()).await.is_none() {
        let left = ALL.0.lock().count;
        log::warn!(target: "onceflight", "{left} requests are still being executed {LIMIT:?} after the server has stopped");
    }
}

/// Those of all layers.
static ALL: LazyLock<Running> = LazyLock::new(Running::default);

/// Executions that aren't over.
#[derive(Default)]
pub(super) struct Running(Mutex<State>);

#[derive(Default)]
struct State {
    count: usize,
    /// Each is dropped when the count is 0, which ends a wait.
    waiting: Vec<oneshot::Sender<()>>,
}

struct Sleeper(Mutex<Option<oneshot::Sender<()>>>);

impl Alarmed for Sleeper {
    /// It has only one alarm, which says that it has waited for long enough.
    fn ring(&self, _: Alarm) {
        let sender = self.0.lock().take();
        drop(sender);
    }
}

/// Waits for that long, on any runtime.
pub(super) async fn sleep(time: Duration) {
    let (sender, receiver) = oneshot::channel();
    let sleeper = Arc::new(Sleeper(Mutex::new(Some(sender))));
    let (timer, alarmed) = (Timer::shared(AlarmKind::Transition), Arc::downgrade(&sleeper));
    timer.set(clock::from_now(time), alarmed, Alarm::Expiry);
    receiver.await;
}

/// What `work` comes to. `None`: `end` came first.
pub(super) async fn unless<T>(
    end: impl Future<Output = ()>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let (mut end, mut work) = (pin!(end), pin!(work));
    poll_fn(|cx| match work.as_mut().poll(cx) {
        Poll::Ready(done) => Poll::Ready(Some(done)),
        Poll::Pending => end.as_mut().poll(cx).map(|()| None),
    })
    .await
}

impl Running {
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

    /// Until there is none.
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

/// One of them, of a layer.
struct Run(Arc<Running>);

impl Run {
    fn begin(layer: Arc<Running>) -> Self {
        ALL.begin();
        layer.begin();
        Self(layer)
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.0.end();
        ALL.end();
    }
}

/// Whether an execution's client has left. Then it isn't in its request's task any more.
pub(super) type ClientLeft = Arc<AtomicBool>;

/// What an execution goes on by.
pub(super) struct Background {
    runtime: Runtime,
    run: Run,
    span: RequestSpan,
    pub client_left: ClientLeft,
}

enum Runtime {
    Hook(Hook),
    Tokio(Handle),
}

impl Background {
    /// `None`: there is nothing that it could go on by.
    pub fn new(hook: Option<&Hook>, layer: &Arc<Running>) -> Option<Self> {
        let runtime = match hook {
            Some(hook) => Runtime::Hook(Arc::clone(hook)),
            None => Runtime::Tokio(Handle::try_current().ok()?),
        };
        let run = Run::begin(Arc::clone(layer));
        Some(Self { runtime, run, span: telemetry::current(), client_left: Arc::default() })
    }

    /// Has a task go on that no client waits for.
    fn spawn(self, task: impl Future<Output = ()> + Send + 'static) {
        let run = self.run;
        let task = telemetry::within(self.span, async move {
            task.await;
            drop(run);
        });
        match self.runtime {
            Runtime::Hook(hook) => hook(Box::pin(task)),
            Runtime::Tokio(handle) => drop(handle.spawn(task)),
        }
    }

    /// Has an execution go on to its end, and returns its response. `None`: it panicked in its task, or the runtime has ended.
    pub fn attend<R: Send + 'static, E: Send + 'static>(
        self,
        execution: impl Future<Output = ExecutionResult<R, E>> + Send + 'static,
    ) -> impl Future<Output = Option<Result<Response<Body<R>>, E>>> {
        // It has kilobytes, and each future around it would copy them.
        self.attend_task(Box::pin(execution))
    }

    async fn attend_task<R: Send + 'static, E: Send + 'static>(
        self,
        execution: ExecutionTask<R, E>,
    ) -> Option<Result<Response<Body<R>>, E>> {
        if let Runtime::Tokio(_) = self.runtime {
            return Some(Attended(Some((execution, self))).await);
        }
        let (sender, receiver) = oneshot::channel();
        self.spawn(async move {
            let (answer, rest) = match execution.await {
                Ok(BegunResponse { response, rest }) => (Ok(response), rest),
                Err(error) => (Err(error), None),
            };
            sender.send(answer);
            if let Some(rest) = rest {
                rest.await;
            }
        });
        receiver.await
    }
}

/// An execution that a client waits for. `None` once it is over.
struct Attended<R: Send + 'static, E: Send + 'static>(Option<(ExecutionTask<R, E>, Background)>);

impl<R: Send + 'static, E: Send + 'static> Future for Attended<R, E> {
    type Output = Result<Response<Body<R>>, E>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        // Taken out meanwhile: one that panics is over.
        let (mut execution, background) = self.0.take().expect("nobody polls what is over");
        let Poll::Ready(executed) = execution.as_mut().poll(cx) else {
            self.0 = Some((execution, background));
            return Poll::Pending;
        };
        Poll::Ready(executed.map(|BegunResponse { response, rest }| {
            if let Some(rest) = rest {
                background.spawn(rest);
            }
            response
        }))
    }
}

impl<R: Send + 'static, E: Send + 'static> Drop for Attended<R, E> {
    fn drop(&mut self) {
        let Some((execution, background)) = self.0.take() else { return };
        background.client_left.store(true, Ordering::Relaxed);
        background.spawn(async {
            // The response is dropped here, which tells the rest that its client has left.
            let rest = execution.await.ok().and_then(|begun| begun.rest);
            if let Some(rest) = rest {
                rest.await;
            }
        });
    }
}
