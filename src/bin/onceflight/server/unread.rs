//! Resets an HTTP/2 stream whose unread response holds memory that other requests need.
//!
//! An HTTP/1 client that stops reading runs into the write timeout. An HTTP/2 client only leaves a
//! flow-control window closed, while its connection stays healthy. That is also normal for a client
//! that reads its responses one after another, so the timeout applies only while memory is short.
//!
//! hyper does not poll a body while the window is closed, so a body cannot time out by itself.
//! [`TimedBody`] therefore controls a timer that belongs to the stream's task, and
//! [`StreamExecutor`] ends the task when that timer expires. Ending the task resets the stream and
//! frees its unsent data.

use std::cell::RefCell;
use std::future::poll_fn;
use std::mem;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select;
use http_body::{Body, Frame, SizeHint};
use hyper::rt::Executor;
use onceflight::layers::Memory;

use super::Reply;
use crate::net::{BoxError, FramePoll, IdleTimer};

/// The length up to which [`Memory`] does not count a body.
const MAX_UNCOUNTED_LEN: usize = 4 << 10;

/// The maximum length of the parts into which a frame is split. Each part restarts the timeout.
/// The value is HTTP/2's default frame size.
const MAX_PART_LEN: usize = 16 << 10;

/// How often a response that has exceeded the timeout checks whether memory has become short.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

tokio::task_local! {
    /// The timer of the current stream, if its response holds memory.
    static TIMER: RefCell<Option<UnreadTimer>>;
}

/// Runs each stream as a task, until the stream ends or its timer expires.
#[derive(Clone)]
pub struct StreamExecutor {
    pub idle_timeout: Duration,
}

/// A response body that runs its stream's timer while it waits for the client. It must stay in the
/// task of a [`StreamExecutor`].
pub struct TimedBody {
    body: Reply,
    is_timed: bool,
    /// The rest of the current frame.
    unsent: Bytes,
}

struct UnreadTimer {
    memory: Memory,
    state: State,
    idle_timer: IdleTimer,
}

#[derive(Clone, Copy)]
enum State {
    Stopped,
    /// The response waits for the client's window.
    Running,
    /// The timeout has passed, but memory was not short.
    Overdue,
}

impl<F: Future + Send + 'static> Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        let idle_timeout = self.idle_timeout;
        let expired = poll_fn(move |cx| {
            TIMER.with(|timer| match &mut *timer.borrow_mut() {
                Some(timer) => timer.poll(cx, idle_timeout),
                None => Poll::Pending,
            })
        });
        tokio::spawn(TIMER.scope(RefCell::default(), async move {
            // `select` polls the stream first, so a change of the timer's state needs no wakeup.
            select(pin!(stream), expired).await;
        }));
    }
}

impl TimedBody {
    /// Wraps a body that may count towards `memory`. Any other body is passed on unchanged.
    pub fn new(body: Reply, memory: Option<Memory>) -> Self {
        let may_count =
            || body.size_hint().exact().is_none_or(|len| len > MAX_UNCOUNTED_LEN as u64);
        let memory = memory.filter(|_| may_count());
        let is_timed = memory.is_some();
        if let Some(memory) = memory {
            let idle_timer = IdleTimer::default();
            let running = UnreadTimer { memory, state: State::Running, idle_timer };
            TIMER.with(|timer| timer.replace(Some(running)));
        }
        Self { body, is_timed, unsent: Bytes::new() }
    }

    /// Splits off the next part of the current frame.
    ///
    /// hyper queues a whole part as soon as the window has room for one byte of it, and the task
    /// ends with the last part. A queued part would then keep the whole frame in memory without a
    /// timer. The last part is therefore a single byte.
    fn next_part(&mut self) -> Bytes {
        self.unsent.split_to((self.unsent.len() - 1).clamp(1, MAX_PART_LEN))
    }
}

impl Body for TimedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        if !self.is_timed {
            return Pin::new(&mut self.body).poll_frame(cx);
        }
        if !self.unsent.is_empty() {
            set_timer(State::Running);
            return Poll::Ready(Some(Ok(Frame::data(self.next_part()))));
        }
        // The time that the body takes to produce a frame does not count against the client.
        set_timer(State::Stopped);
        let mut frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        // A body of known length has several frames only if it was too large to buffer. A reset
        // would free no memory, and would lose a response that cannot be replayed.
        if self.body.size_hint().exact().is_some_and(|remaining| remaining > 0) {
            self.is_timed = false;
            return Poll::Ready(frame);
        }
        set_timer(State::Running);
        if let Some(Ok(frame)) = &mut frame
            && let Some(data) = frame.data_mut()
            && data.len() > MAX_UNCOUNTED_LEN
        {
            self.unsent = mem::take(data);
            *data = self.next_part();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.unsent.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.unsent.is_empty() { self.body.size_hint() } else { SizeHint::new() }
    }
}

/// Sets the state of the current stream's timer.
fn set_timer(state: State) {
    TIMER.with(|timer| {
        if let Some(timer) = &mut *timer.borrow_mut() {
            timer.enter(state);
        }
    });
}

impl UnreadTimer {
    fn enter(&mut self, state: State) {
        self.state = state;
        self.idle_timer.restart();
    }

    /// Becomes ready when the response has been unread for `idle_timeout`, and memory is short.
    fn poll(&mut self, cx: &mut Context<'_>, idle_timeout: Duration) -> Poll<()> {
        loop {
            let timeout = match self.state {
                State::Stopped => return Poll::Pending,
                State::Running => idle_timeout,
                State::Overdue => RECHECK_INTERVAL,
            };
            ready!(self.idle_timer.poll(cx, timeout));
            // Requests are rejected at three quarters of the limit, so resets must begin earlier.
            if self.memory.used() > self.memory.limit() / 2 {
                log::warn!(
                    "an HTTP/2 response was reset, because it was unread for --client-timeout-ms \
                     and more than half of --max-body-memory is in use"
                );
                return Poll::Ready(());
            }
            self.enter(State::Overdue);
        }
    }
}
