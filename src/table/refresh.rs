//! Background refreshes of stale results. Each refresh runs on a thread or as a tokio task.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::entry::Refresh;
use super::work::Share;

/// The limit on background refreshes in one table. At the limit, callers receive the stale result
/// without starting a refresh. The check is not atomic, so concurrent callers may each exceed the
/// limit by one.
const MAX_RUNNING: usize = 64;

/// Starts and counts the background refreshes of one table.
#[derive(Default)]
pub(crate) struct Refresher {
    running: Arc<AtomicUsize>,
}

/// A guard that counts one background refresh for as long as the guard exists.
struct Running(Arc<AtomicUsize>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Refresher {
    /// Returns the policy for a caller that would refresh in the background.
    pub fn policy(&self) -> Refresh {
        let has_capacity = self.running.load(Ordering::Relaxed) < MAX_RUNNING;
        if has_capacity { Refresh::BackOff } else { Refresh::Never }
    }

    fn start(&self) -> Running {
        self.running.fetch_add(1, Ordering::Relaxed);
        Running(Arc::clone(&self.running))
    }

    /// Calls `refresh` on a new thread. If the thread cannot be started, `refresh` is dropped with
    /// its lead, and the refresh counts as failed.
    pub fn spawn_thread(&self, refresh: impl FnOnce() + Send + 'static) {
        let running = self.start();
        // `signals::spawn` would block all signals, and any child process of the user's work would
        // inherit that mask.
        let _ = std::thread::Builder::new().name("onceflight-renew".into()).spawn(move || {
            let _running = running;
            refresh();
        });
    }

    /// Makes `refresh` the shared work of its key, and spawns a task that polls it.
    ///
    /// Callers that later wait for the key poll the work too, so the work finishes even if
    /// `runtime` is idle. `guard` is dropped when the task ends.
    pub fn spawn_task<T: Send + 'static>(
        &self,
        runtime: &Runtime,
        share: Share,
        refresh: impl Future<Output = T> + Send + 'static,
        guard: impl Send + 'static,
    ) {
        let running = self.start();
        let task = share.start(async move {
            let _running = running;
            refresh.await;
        });
        share.work().wake_all();
        runtime.spawn(async move {
            let _guard = guard;
            share.join::<()>(task).await;
        });
    }
}

pub(crate) use runtime::Runtime;

#[cfg(all(feature = "tokio", not(onceflight_shuttle)))]
mod runtime {
    /// The async runtime of the calling task.
    pub(crate) struct Runtime(tokio::runtime::Handle);

    impl Runtime {
        pub fn current() -> Option<Self> {
            tokio::runtime::Handle::try_current().ok().map(Self)
        }

        pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
            drop(self.0.spawn(task));
        }
    }
}

#[cfg(not(all(feature = "tokio", not(onceflight_shuttle))))]
mod runtime {
    /// Without tokio, no runtime can be found, so callers refresh in the foreground.
    pub(crate) enum Runtime {}

    impl Runtime {
        pub fn current() -> Option<Self> {
            None
        }

        pub(super) fn spawn(&self, _: impl Future<Output = ()> + Send + 'static) {
            match *self {}
        }
    }
}
