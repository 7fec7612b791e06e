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
//!
//! [`TimedData`] reports the client's progress within a frame. Smaller frames would show progress
//! too, but hyper would then divide the connection's window among all waiting responses. A client
//! that reads them one after another would never receive the end of the first.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use futures_util::future::select;
use http_body::{Body, Frame, SizeHint};
use hyper::rt::Executor;
use onceflight::layers::Memory;
use parking_lot::Mutex;

use super::Reply;
use crate::net::{BoxError, FramePoll, IdleTimer};

/// The length up to which [`Memory`] does not count a body.
const MAX_UNCOUNTED_LEN: usize = 4 << 10;

/// How often a response that has exceeded the timeout checks whether memory has become short.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// When a response last produced or sent data.
type LastProgress = Arc<Mutex<Instant>>;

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
    /// `None` if the body has no timeout.
    last_progress: Option<LastProgress>,
    /// The end of a buffered body, after the rest has been passed on.
    last_byte: Option<Bytes>,
}

/// The data of a frame. Sending any part of it restarts its stream's timeout.
pub struct TimedData {
    bytes: Bytes,
    last_progress: Option<LastProgress>,
}

struct UnreadTimer {
    memory: Memory,
    /// Whether the response waits for the client's window.
    is_running: bool,
    last_progress: LastProgress,
    next_check: IdleTimer,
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
        let last_progress = memory.filter(|_| may_count()).map(UnreadTimer::start);
        Self { body, last_progress, last_byte: None }
    }

    fn poll_bytes(&mut self, cx: &mut Context<'_>) -> FramePoll {
        let Some(last_progress) = &self.last_progress else {
            return Pin::new(&mut self.body).poll_frame(cx);
        };
        if let Some(last_byte) = self.last_byte.take() {
            return Poll::Ready(Some(Ok(Frame::data(last_byte))));
        }
        let known_len = self.body.size_hint().lower();
        // The time that the body takes to produce a frame does not count against the client.
        UnreadTimer::set_running(false);
        let mut frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        // A body of known length has several frames only if it was too large to buffer. A reset
        // would free no memory, and would lose a response that cannot be replayed.
        if self.body.size_hint().exact().is_some_and(|remaining| remaining > 0) {
            self.last_progress = None;
            return Poll::Ready(frame);
        }
        *last_progress.lock() = Instant::now();
        UnreadTimer::set_running(true);
        // hyper queues a whole frame as soon as the window has room for one byte, and the task ends
        // with the last frame. Holding back one byte of a buffered body keeps the task and its
        // timer alive until the window has room for all of it.
        if let Some(Ok(frame)) = &mut frame
            && let Some(data) = frame.data_mut()
            && data.len() > MAX_UNCOUNTED_LEN
            && data.len() as u64 == known_len
        {
            self.last_byte = Some(data.split_off(data.len() - 1));
        }
        Poll::Ready(frame)
    }
}

impl Body for TimedBody {
    type Data = TimedData;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll<TimedData> {
        self.poll_bytes(cx).map_ok(|frame| {
            frame.map_data(|bytes| TimedData { bytes, last_progress: self.last_progress.clone() })
        })
    }

    fn is_end_stream(&self) -> bool {
        self.last_byte.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.last_byte.is_none() { self.body.size_hint() } else { SizeHint::new() }
    }
}

impl Buf for TimedData {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, len: usize) {
        self.bytes.advance(len);
        if let Some(last_progress) = &self.last_progress {
            *last_progress.lock() = Instant::now();
        }
    }
}

impl UnreadTimer {
    /// Gives the current stream a running timer.
    fn start(memory: Memory) -> LastProgress {
        let last_progress = Arc::new(Mutex::new(Instant::now()));
        let running = Self {
            memory,
            is_running: true,
            last_progress: Arc::clone(&last_progress),
            next_check: IdleTimer::default(),
        };
        TIMER.with(|timer| timer.replace(Some(running)));
        last_progress
    }

    /// Stops or resumes the current stream's timer.
    fn set_running(is_running: bool) {
        TIMER.with(|timer| {
            if let Some(timer) = &mut *timer.borrow_mut() {
                timer.is_running = is_running;
            }
        });
    }

    /// Becomes ready when the response has been unread for `idle_timeout`, and memory is short.
    fn poll(&mut self, cx: &mut Context<'_>, idle_timeout: Duration) -> Poll<()> {
        if !self.is_running {
            return Poll::Pending;
        }
        let remaining = || idle_timeout.saturating_sub(self.last_progress.lock().elapsed());
        loop {
            // An earlier wakeup could let this stream take the window before older streams.
            ready!(self.next_check.poll(cx, remaining().max(CHECK_INTERVAL)));
            // Requests are rejected at three quarters of the limit, so resets must begin earlier.
            if remaining().is_zero() && self.memory.used() > self.memory.limit() / 2 {
                log::warn!(
                    "an HTTP/2 response was reset, because it was unread for --client-timeout-ms \
                     and more than half of --max-body-memory is in use"
                );
                return Poll::Ready(());
            }
            self.next_check.restart();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio::task::yield_now;

    use super::*;

    /// A stream that is woken during a window update can take the connection's window before older
    /// streams. A client that reads its responses in order then waits forever.
    #[tokio::test]
    async fn waiting_stream_is_not_woken_periodically() {
        const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
        const LEN: usize = 2 * MAX_UNCOUNTED_LEN;

        let started = Instant::now();
        let (report, next_wakeup) = oneshot::channel();
        StreamExecutor { idle_timeout: IDLE_TIMEOUT }.execute(async move {
            let reply = Reply::from(Bytes::from(vec![0; LEN]));
            let _unread = TimedBody::new(reply, Some(Memory::new(LEN)));
            // The executor polls the timer while the stream waits.
            yield_now().await;
            report.send(TIMER.with(|timer| timer.borrow().as_ref()?.next_check.next_wakeup()))
        });
        let next_wakeup = next_wakeup.await.unwrap().expect("the timer runs").into_std();
        assert!(next_wakeup > started + IDLE_TIMEOUT / 2, "{:?}", next_wakeup - started);
    }
}
