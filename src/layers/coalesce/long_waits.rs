//! Logs a fetch once if it still awaits its head `log_wait_after` after its first follower joined.
//!
//! The layer's table can't do this, because requests wait for a fetch and not for a lead. A layer
//! has one event on the timer that tables use, and checks all followed fetches when it fires. A
//! fetch without followers costs nothing. A streamed body is never logged: no request can join it,
//! so it can't block its key.
//!
//! Log messages omit the URL, because URLs may be secret.
//!
//! No lock is held while the timer is set or the logger is called.

use std::collections::HashMap;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use super::fetch::Fetch;
use super::registry::Registry;
use crate::platform::clock::{self, NEVER, Timestamp};
use crate::platform::sync::Mutex;
use crate::platform::timer::{Timer, TimerEvent, TimerHandler, TimerKind};

/// The value of a [`LogDeadline`] before the first follower. No real time is 0.
const NOT_FOLLOWED: Timestamp = 0;

/// The minimum time between two checks of all fetches, which limits the CPU time spent on them.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The time at which a fetch is logged. It is [`NEVER`] once the fetch has been logged.
#[derive(Default)]
pub(super) struct LogDeadline(AtomicU64);

pub(super) struct LongWaits {
    timer: Arc<Timer>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The followed fetches whose deadlines haven't passed, by their addresses.
    followed: HashMap<usize, Arc<Fetch>>,
    is_timer_set: bool,
}

impl LongWaits {
    pub fn new() -> Self {
        Self { timer: Timer::shared(TimerKind::Reaping), state: Mutex::default() }
    }

    /// Stops watching a fetch that no longer awaits its head.
    pub fn remove(&self, fetch: &Arc<Fetch>) {
        if fetch.log_deadline.0.load(SeqCst) != NOT_FOLLOWED {
            let removed = self.state.lock().followed.remove(&Arc::as_ptr(fetch).addr());
            drop(removed);
        }
    }
}

/// Starts watching a fetch if this is its first follower, and otherwise logs the fetch if that is
/// due. Call this when a follower starts to wait.
pub(super) fn watch(registry: &Registry, fetch: &Arc<Fetch>) {
    if fetch.log_deadline.0.load(SeqCst) != NOT_FOLLOWED {
        return log_if_due(registry, fetch);
    }
    let deadline = clock::from_now(registry.settings.log_wait_after);
    let first = fetch.log_deadline.0.compare_exchange(NOT_FOLLOWED, deadline, SeqCst, SeqCst);
    if first.is_err() || deadline == NEVER {
        return;
    }
    let mut state = registry.long_waits.state.lock();
    state.followed.insert(Arc::as_ptr(fetch).addr(), Arc::clone(fetch));
    let was_timer_set = mem::replace(&mut state.is_timer_set, true);
    drop(state);
    if !was_timer_set {
        set_timer(registry, deadline);
    }
    // If the fetch ended before the insertion, it would stay in memory until its deadline.
    if !fetch.is_awaiting_head() {
        registry.long_waits.remove(fetch);
    }
}

/// Logs a fetch if its deadline has passed, and a follower waits for it.
pub(super) fn log_if_due(registry: &Registry, fetch: &Fetch) {
    let deadline = fetch.log_deadline.0.load(SeqCst);
    if deadline == NOT_FOLLOWED || !clock::passed(deadline) {
        return;
    }
    let followers = fetch.waiting_followers();
    if followers == 0 {
        return;
    }
    // A key is logged once, however many fetches `patience` adds for it. Its oldest fetch records
    // that, because a newer fetch may get here first if the timer is late.
    let overdue = registry.overdue.get(&fetch.sent.key);
    let is_logged = |overdue: &Arc<Fetch>| overdue.log_deadline.0.load(SeqCst) == NEVER;
    let is_key_logged = overdue.iter().any(is_logged);
    let oldest = overdue.first().map_or(fetch, Arc::as_ref);
    let is_oldest_logged = oldest.log_deadline.0.swap(NEVER, SeqCst) == NEVER;
    fetch.log_deadline.0.store(NEVER, SeqCst);
    if is_oldest_logged || is_key_logged {
        return;
    }
    let late = Duration::from_nanos(clock::now().saturating_sub(deadline));
    let waited = registry.settings.log_wait_after.saturating_add(late).as_secs();
    // The advice for writes omits `patience`, because that option would execute them again.
    let advice = if fetch.sent.compared.reads {
        "`patience` (the proxy's --wait-ms) sets when another request is forwarded"
    } else {
        "a timeout in the inner service (the proxy's --backend-timeout-ms) limits the wait"
    };
    log::warn!(target: "onceflight", "identical requests have waited {waited} s for one response; requests that wait: {followers}; {advice}");
}

fn set_timer(registry: &Registry, at: Timestamp) {
    registry.long_waits.timer.set(at, registry.this.clone(), TimerEvent::LongWaits);
}

impl TimerHandler for Registry {
    /// Logs the fetches that are due. If such a fetch has no follower now, its next follower logs
    /// it.
    fn fire(&self, _: TimerEvent) {
        let now = clock::now();
        let deadline = |fetch: &Arc<Fetch>| fetch.log_deadline.0.load(SeqCst);
        let mut state = self.long_waits.state.lock();
        let followed = mem::take(&mut state.followed).into_iter();
        let (later, due): (HashMap<_, _>, HashMap<_, _>) =
            followed.partition(|(_, fetch)| (now + 1..NEVER).contains(&deadline(fetch)));
        let next = later.values().map(deadline).min().filter(|next| *next != NEVER);
        *state = State { followed: later, is_timer_set: next.is_some() };
        drop(state);
        if let Some(next) = next {
            set_timer(self, next.max(clock::from_now(CHECK_INTERVAL)));
        }
        for fetch in due.values() {
            log_if_due(self, fetch);
        }
    }
}
