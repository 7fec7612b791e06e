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

use super::Connection;

/// Servers close what is idle after some seconds, the quickest after two.
const FRESH: Duration = Duration::from_secs(1);

/// So many connections are kept while requests that aren't safe may not use them.
const FEW: usize = 8;

/// How long a lost request counts against the backend. It may only have been restarted.
const REMEMBERED: Duration = Duration::from_secs(60);

/// Connections without a request, the one that was used last at the end.
pub struct Pool {
    connections: Mutex<Vec<(Instant, Box<Connection>)>>,
    most: usize,
    pub keep_alive: Arc<KeepAlive>,
}

/// Whether the backend keeps connections.
#[derive(Default)]
pub struct KeepAlive {
    keeps: AtomicBool,
    /// When a request was lost on a connection that was kept.
    lost: Mutex<Option<Instant>>,
}

impl KeepAlive {
    /// It has said so, or has answered again on the same connection.
    pub fn confirm(&self) {
        if !self.keeps.load(Relaxed) {
            self.keeps.store(true, Relaxed);
        }
    }

    /// A request was lost on a connection that was kept.
    pub fn doubt(&self) {
        *self.lost.lock() = Some(Instant::now());
        self.keeps.store(false, Relaxed);
    }

    /// A connection has been idle for a while, and is still open. The backend may also be busy after its response.
    fn seems_to_keep(&self) {
        if self.lost.lock().is_none_or(|lost| lost.elapsed() > REMEMBERED) {
            self.confirm();
        }
    }
}

impl Pool {
    /// Keeps so many connections at most. Nobody reads an idle one, so a task drops those that the backend has closed.
    pub fn new(most: usize, keep_alive: &Arc<KeepAlive>) -> Arc<Self> {
        let keep_alive = Arc::clone(keep_alive);
        let pool = Arc::new(Self { connections: Mutex::default(), most, keep_alive });
        let weak = Arc::downgrade(&pool);
        tokio::spawn(async move {
            while let Some(pool) = weak.upgrade() {
                drop_closed(&mut pool.connections.lock());
                drop(pool);
                sleep(FRESH).await;
            }
        });
        pool
    }

    /// The connection that was used last, if it is still there. `takes_any`: it does no harm if the backend is just closing it.
    pub fn take(&self, takes_any: bool) -> Option<Box<Connection>> {
        let mut idle = self.connections.lock();
        if !self.keep_alive.keeps.load(Relaxed) {
            drop_closed(&mut idle);
            if idle.first().is_some_and(|(since, _)| since.elapsed() >= FRESH) {
                self.keep_alive.seems_to_keep();
            }
        }
        let lasts = self.keep_alive.keeps.load(Relaxed);
        loop {
            let fits =
                |&mut (since, _): &mut (Instant, _)| takes_any || lasts && since.elapsed() < FRESH;
            let (_, mut connection) = idle.pop_if(fits)?;
            if connection.protocol.is_open() {
                return Some(connection);
            }
        }
    }

    /// For the next request.
    pub fn keep(&self, mut connection: Box<Connection>) {
        if !connection.protocol.rest() || connection.is_personal {
            return;
        }
        connection.idle_timer.rest();
        let most = if self.keep_alive.keeps.load(Relaxed) { self.most } else { self.most.min(FEW) };
        let mut idle = self.connections.lock();
        if idle.len() >= most {
            drop_closed(&mut idle);
        }
        if idle.len() < most {
            idle.push((Instant::now(), connection));
        }
    }
}

fn drop_closed(idle: &mut Vec<(Instant, Box<Connection>)>) {
    idle.retain_mut(|(_, connection)| connection.protocol.is_open());
}
