//! An idle timeout for connections.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// Measures how long the peer has been idle. A connection polls this timer whenever it waits, so a
/// poll must be cheap, and usually only reads the clock. Activity does not postpone the underlying
/// tokio timer. That timer fires at its old deadline, and is only then moved to the new one.
#[derive(Default)]
pub struct IdleTimer {
    since: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl IdleTimer {
    /// Records activity by the peer.
    pub fn restart(&mut self) {
        self.since = None;
    }

    /// Records activity at the given instant. `None` restarts the timer at the next poll.
    pub fn restart_at(&mut self, instant: Option<Instant>) {
        self.since = instant;
    }

    /// Unregisters the waker, which would otherwise keep the last polling task alive.
    pub fn unregister(&mut self) {
        if let Some(timer) = &mut self.timer {
            let _ = timer.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        }
    }

    /// Becomes ready when the peer has been idle for `limit`.
    pub fn poll(&mut self, cx: &mut Context<'_>, limit: Duration) -> Poll<()> {
        let Some(end) = self.since.get_or_insert_with(Instant::now).checked_add(limit) else {
            return Poll::Pending;
        };
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(end)));
        if timer.deadline() > end {
            timer.as_mut().reset(end);
        }
        if timer.as_mut().poll(cx).is_ready() {
            timer.as_mut().reset(end);
            return timer.as_mut().poll(cx);
        }
        Poll::Pending
    }

    /// Returns when the timer wakes the task that has last polled it.
    #[cfg(test)]
    pub fn next_wakeup(&self) -> Option<Instant> {
        self.timer.as_ref().map(|timer| timer.deadline())
    }
}
