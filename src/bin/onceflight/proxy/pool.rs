//! Connections to the backend that wait for their next request.
//!
//! One that the backend is just closing looks alive until it is written to. A request that then gets no response may have been
//! executed or not. A safe one is sent once more, on a new connection. Any other isn't. So it only takes a connection that was
//! in use a moment ago, and only if the backend is known to keep connections: some servers close each one a while after the
//! response, and don't say so.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::link::Link;
use super::sending::Signs;
use crate::net::Patience;

/// Servers close what is idle after some seconds, the quickest after two.
const FRESH: Duration = Duration::from_secs(1);

/// So many connections are kept while requests that aren't safe may not use them.
const FEW: usize = 8;

/// How long a lost request counts against the backend. It may only have been restarted.
const REMEMBERED: Duration = Duration::from_secs(60);

/// One connection. It carries one request at a time, also with HTTP/2: so no request waits for a stream that others hold.
pub struct BackendLine {
    pub link: Link,
    pub signs: Arc<Signs>,
    pub patience: Patience,
    /// Somebody is signed in on it, so it isn't for others.
    pub is_personal: bool,
}

/// Connections without a request, the one that was used last at the end.
pub struct BackendPool {
    lines: Mutex<Vec<(Instant, Box<BackendLine>)>>,
    most: usize,
    pub habit: Arc<Habit>,
}

/// Whether the backend keeps connections.
#[derive(Default)]
pub struct Habit {
    keeps: AtomicBool,
    /// When a request was lost on a connection that was kept.
    lost: Mutex<Option<Instant>>,
}

impl Habit {
    /// It has said so, or has answered again on the same connection.
    pub fn keeps(&self) {
        if !self.keeps.load(Relaxed) {
            self.keeps.store(true, Relaxed);
        }
    }

    /// A request was lost on a connection that was kept.
    pub fn closes(&self) {
        *self.lost.lock() = Some(Instant::now());
        self.keeps.store(false, Relaxed);
    }

    /// A connection has been idle for a while, and is still open. The backend may also be busy after its response.
    fn seems_to_keep(&self) {
        if self.lost.lock().is_none_or(|lost| lost.elapsed() > REMEMBERED) {
            self.keeps();
        }
    }
}

impl BackendPool {
    /// Keeps so many connections at most. Nobody reads an idle one, so a task drops those that the backend has closed.
    pub fn new(most: usize, habit: &Arc<Habit>) -> Arc<Self> {
        let pool = Arc::new(Self { lines: Mutex::default(), most, habit: Arc::clone(habit) });
        let weak = Arc::downgrade(&pool);
        tokio::spawn(async move {
            while let Some(pool) = weak.upgrade() {
                pool.lines.lock().retain_mut(|(_, line)| line.link.is_open());
                drop(pool);
                sleep(FRESH).await;
            }
        });
        pool
    }

    /// The connection that was used last, if it is still there.
    pub fn take(&self, is_safe: bool) -> Option<Box<BackendLine>> {
        let mut kept = self.lines.lock();
        if !self.habit.keeps.load(Relaxed) {
            kept.retain_mut(|(_, line)| line.link.is_open());
            if kept.first().is_some_and(|(since, _)| since.elapsed() >= FRESH) {
                self.habit.seems_to_keep();
            }
        }
        let lasts = self.habit.keeps.load(Relaxed);
        loop {
            let fits =
                |&mut (since, _): &mut (Instant, _)| is_safe || lasts && since.elapsed() < FRESH;
            let (_, mut line) = kept.pop_if(fits)?;
            if line.link.is_open() {
                return Some(line);
            }
        }
    }

    /// For the next request.
    pub fn keep(&self, mut line: Box<BackendLine>) {
        if !line.link.rest() || line.is_personal {
            return;
        }
        line.patience.rest();
        let most = if self.habit.keeps.load(Relaxed) { self.most } else { self.most.min(FEW) };
        let mut kept = self.lines.lock();
        if kept.len() >= most {
            kept.retain_mut(|(_, line)| line.link.is_open());
        }
        if kept.len() < most {
            kept.push((Instant::now(), line));
        }
    }
}
