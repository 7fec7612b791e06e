//! A minimal executor that polls a connection's futures on the calling thread and blocks until the
//! socket is ready. An async runtime is unsuitable because the calling thread may already be inside
//! a runtime, and runtimes cannot be nested.
//!
//! The futures of a connection wait only for its socket and for each other. If none of them was
//! woken, no progress is possible until the socket becomes ready.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Instant;

use mio::event::Source;
use mio::{Events, Interest, Token};

use super::wire::{AsyncSocket, Wire};

pub(super) struct Executor {
    socket: mio::Poll,
    events: Events,
    woken: Arc<WakeFlag>,
}

/// Set when a future can make progress without waiting for the socket.
#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Executor {
    pub(super) fn new() -> io::Result<Self> {
        let events = Events::with_capacity(1);
        Ok(Self { socket: mio::Poll::new()?, events, woken: Arc::default() })
    }

    /// Registers a non-blocking socket with the executor.
    pub(super) fn watch(
        &self,
        mut socket: impl AsyncSocket + Source + 'static,
    ) -> io::Result<Wire> {
        let both = Interest::READABLE | Interest::WRITABLE;
        self.socket.registry().register(&mut socket, Token(0), both)?;
        Ok(Wire::new(socket))
    }

    /// Polls `work` to completion. Returns `None` if it has not finished by `until`.
    pub(super) fn run<T>(
        &mut self,
        mut work: Pin<&mut impl Future<Output = T>>,
        until: Instant,
    ) -> Option<T> {
        let waker = Waker::from(Arc::clone(&self.woken));
        let mut context = Context::from_waker(&waker);
        loop {
            if let Poll::Ready(done) = work.as_mut().poll(&mut context) {
                return Some(done);
            }
            if self.woken.0.swap(false, Ordering::Relaxed) {
                continue;
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return None;
            }
            // An error means that a signal interrupted the wait. The next iteration polls again.
            let _ = self.socket.poll(&mut self.events, Some(left));
        }
    }
}
