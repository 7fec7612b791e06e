//! Adapts each key's *allowance*, which is the number of periods of `patience` after which a read's
//! fetch is overdue.
//!
//! Many services finish a request even if its client has left. With one more request per period, a
//! single slow page would occupy all workers of such a service. Each overdue fetch therefore doubles
//! its key's allowance, until the page completes within the allowance. A quick response halves the
//! allowance. It doesn't reset the allowance, because a page that is only sometimes quick would then
//! overload the service again.
//!
//! No lock is held while a sleep future is created, polled or dropped.

use std::sync::Arc;
use std::task::{Context, Waker};

use super::fetch::Fetch;
use super::hints::Hints;
use super::identity::FetchKey;
use super::registry::{Registry, Sleep};
use crate::layers::Task;
use crate::platform::signals::catch_panic;
use crate::platform::sync::Mutex;

/// The limit on an allowance, which bounds the time that a key needs to recover from a hang.
const MAX_PERIODS: u32 = 8;

/// A key's allowance at the start of a fetch.
pub(super) struct Allowance {
    pub periods: u32,
    /// The period that began when the fetch was sent. The layer has no clock that matches
    /// `patience`, so only a sleep future can tell whether a response was quick. It is `None` if
    /// the allowance can't shrink.
    first_period: Mutex<Option<Task>>,
}

impl Allowance {
    /// Returns the allowance of a fetch that is sent now. A write always has one period.
    pub fn start(registry: &Registry, key: FetchKey, reads: bool) -> Self {
        let sleep = registry.settings.wait_timeout.as_ref().filter(|_| reads);
        let periods = sleep.and_then(|_| registry.hints.allowance(key)).unwrap_or(1);
        let mut first_period = sleep.filter(|_| periods > 1).map(|sleep| sleep());
        // A sleep future may start counting only when it is first polled.
        first_period.take_if(has_elapsed);
        Self { periods, first_period: Mutex::new(first_period) }
    }

    pub fn is_extended(&self) -> bool {
        self.periods > 1
    }
}

/// Doubles the allowance of a key whose fetch has become overdue.
pub(super) fn double(hints: &Hints, key: FetchKey) {
    let periods = hints.allowance(key).unwrap_or(1);
    hints.set_allowance(key, periods.saturating_mul(2).min(MAX_PERIODS));
}

/// Halves a key's allowance if this fetch got a response other than a failure within one period.
/// Call this when the fetch no longer awaits its head.
pub(super) fn halve_if_quick(hints: &Hints, fetch: &Fetch) {
    if !fetch.allowance.is_extended() {
        return;
    }
    let first_period = fetch.allowance.first_period.lock().take();
    if fetch.has_succeeded()
        && first_period.is_some_and(|mut period| !has_elapsed(&mut period))
        && let Some(periods) = hints.allowance(fetch.sent.key)
    {
        hints.set_allowance(fetch.sent.key, periods / 2);
    }
}

/// Returns a future that sleeps for several periods. Each period, including the first, starts only
/// when the future is polled.
pub(super) fn sleep_periods(sleep: &Sleep, periods: u32) -> Task {
    let sleep = Arc::clone(sleep);
    Box::pin(async move {
        for _ in 0..periods {
            sleep().await;
        }
    })
}

/// Polls a sleep future. Tokio's timers panic after their runtime has shut down, and that must not
/// fail a request of another runtime.
fn has_elapsed(period: &mut Task) -> bool {
    let polled = catch_panic(|| period.as_mut().poll(&mut Context::from_waker(Waker::noop())));
    polled.is_none_or(|polled| polled.is_ready())
}
