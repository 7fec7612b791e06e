//! Lets reads recover from a fetch that hangs, while a fetch that is only slow can still finish.
//!
//! A fetch is *overdue* once its allowance (`allowance.rs`) has passed since its first follower
//! joined. The time is counted for the fetch, because clients that give up early would never reach a
//! timeout of their own. The first read that finds an overdue fetch starts a new one.
//!
//! A fetch is cancelled when its last reader leaves. Later reads therefore join the overdue fetches
//! too. Otherwise a page that takes longer than `patience` might never complete. If the new
//! fetch fails, the overdue one takes its place, and its timeout restarts (`Waiter::fall_back`).
//!
//! No lock is held while another is taken, or while a sleep future is created, polled or dropped.

use std::collections::HashMap;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll, Wake, Waker};

use super::allowance::{self, sleep_periods};
use super::fetch::Fetch;
use super::hints::Hints;
use super::identity::FetchKey;
use super::registry::{Settings, Sleep};
use crate::layers::Task;
use crate::platform::signals::catch_panic;
use crate::platform::sync::Mutex;

/// Maximum number of fetches that a request waits for at once: the oldest and the most recent ones.
/// The recent ones let a slow page complete even if its oldest fetch hangs.
pub(super) const MAX_FETCHES: usize = 3;

/// The timeout that all followers of one fetch share.
#[derive(Default)]
pub(super) struct FetchTimeout {
    stage: Mutex<TimeoutStage>,
    /// Whether the fetch has been added to [`OverdueFetches`], which must happen only once.
    is_listed: AtomicBool,
}

#[derive(Default)]
enum TimeoutStage {
    #[default]
    NotStarted,
    /// The sleep future is `None` while a follower polls it.
    Running(Option<Task>),
    Elapsed,
    /// The fetch no longer awaits its head.
    Stopped,
}

impl FetchTimeout {
    /// Gives the fetch its allowance again, which the next call of [`is_overdue`] starts.
    pub fn restart(&self) {
        let mut stage = self.stage.lock();
        if !matches!(*stage, TimeoutStage::Stopped) {
            let previous = mem::take(&mut *stage);
            drop(stage);
            drop(previous);
        }
    }

    /// Drops the sleep future, whose waker would otherwise keep the fetch alive.
    pub fn stop(&self) {
        let previous = mem::replace(&mut *self.stage.lock(), TimeoutStage::Stopped);
        drop(previous);
    }
}

/// Returns whether a fetch is overdue. The first call starts the fetch's timeout, which wakes all
/// readers when it elapses.
pub(super) fn is_overdue(fetch: &Arc<Fetch>, sleep: &Sleep) -> bool {
    let mut stage = fetch.timeout.stage.lock();
    let started = match &mut *stage {
        TimeoutStage::NotStarted => None,
        TimeoutStage::Running(future @ Some(_)) => future.take(),
        TimeoutStage::Running(None) | TimeoutStage::Stopped => return false,
        TimeoutStage::Elapsed => return true,
    };
    *stage = TimeoutStage::Running(None);
    drop(stage);

    let mut future = started.unwrap_or_else(|| sleep_periods(sleep, fetch.allowance.periods));
    let waker = Waker::from(Arc::clone(fetch));
    // The future may belong to another follower's runtime. Tokio's timers panic after their runtime
    // has shut down, and that must not fail this request.
    let polled = catch_panic(|| future.as_mut().poll(&mut Context::from_waker(&waker)));
    let mut next = match polled {
        Some(Poll::Pending) => TimeoutStage::Running(Some(future)),
        Some(Poll::Ready(())) => TimeoutStage::Elapsed,
        None => TimeoutStage::NotStarted,
    };
    let mut stage = fetch.timeout.stage.lock();
    if !matches!(*stage, TimeoutStage::Stopped) {
        mem::swap(&mut *stage, &mut next);
    }
    let has_elapsed = matches!(*stage, TimeoutStage::Elapsed);
    drop(stage);
    if has_elapsed {
        // Other followers may have found nothing to poll while this one held the future.
        fetch.wake_by_ref();
    }
    has_elapsed
}

/// Polls a running timeout that has several periods. Every reader calls this, because the next
/// period must start even if all followers have left.
pub(super) fn advance_timeout(fetch: &Arc<Fetch>, settings: &Settings) {
    let is_running = || matches!(*fetch.timeout.stage.lock(), TimeoutStage::Running(_));
    if fetch.allowance.is_extended()
        && is_running()
        && let Some(sleep) = &settings.wait_timeout
    {
        is_overdue(fetch, sleep);
    }
}

/// The overdue fetches of each key that still await their heads, oldest first.
#[derive(Default)]
pub(super) struct OverdueFetches {
    by_key: Mutex<HashMap<FetchKey, Vec<Arc<Fetch>>>>,
    /// Whether the map has any entry. Requests don't lock the map while the service is healthy.
    has_entries: AtomicBool,
}

impl OverdueFetches {
    /// Returns the overdue fetches of a key.
    pub fn get(&self, key: &FetchKey) -> Vec<Arc<Fetch>> {
        if !self.has_entries.load(SeqCst) {
            return Vec::new();
        }
        self.by_key.lock().get(key).cloned().unwrap_or_default()
    }

    /// Adds a fetch that has become overdue, and doubles its key's allowance.
    pub fn insert(&self, fetch: &Arc<Fetch>, hints: &Hints) {
        self.update(&fetch.sent.key, |fetches| {
            if fetch.timeout.is_listed.swap(true, SeqCst) {
                return;
            }
            // This happens under the lock, so that whichever follower sends the next fetch sees the
            // new allowance.
            allowance::double(hints, fetch.sent.key);
            fetches.push(Arc::clone(fetch));
            // No later request may join a fetch that started before a write.
            let latest = fetches.iter().map(|listed| listed.sent.writes_before).max();
            fetches.retain(|listed| Some(listed.sent.writes_before) == latest);
            // A request also waits for the fetch that isn't overdue yet.
            if fetches.len() == MAX_FETCHES {
                fetches.remove(1);
            }
        });
        // If the fetch ended before the insertion, nothing else would remove it.
        if !fetch.is_awaiting_head() {
            self.remove(fetch);
        }
    }

    /// Removes a fetch that no longer awaits its head. If the fetch got a response other than a
    /// failure, the key has recovered and all its fetches are removed, so that a later request
    /// can't get an older response than that one.
    pub fn remove(&self, fetch: &Arc<Fetch>) {
        if !self.has_entries.load(SeqCst) {
            return;
        }
        let has_recovered = fetch.has_succeeded();
        self.update(&fetch.sent.key, |fetches| {
            fetches.retain(|listed| !has_recovered && !Arc::ptr_eq(listed, fetch));
        });
    }

    fn update(&self, key: &FetchKey, change: impl FnOnce(&mut Vec<Arc<Fetch>>)) {
        let mut by_key = self.by_key.lock();
        // The previous list keeps removed fetches alive until the lock has been released.
        let previous = by_key.remove(key).unwrap_or_default();
        let mut fetches = previous.clone();
        change(&mut fetches);
        if !fetches.is_empty() {
            by_key.insert(*key, fetches);
        }
        self.has_entries.store(!by_key.is_empty(), SeqCst);
        drop(by_key);
        drop(previous);
    }
}
