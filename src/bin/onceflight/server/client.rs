//! The state that a connection's task shares with its requests and with `Connections`.
//!
//! | State | Meaning |
//! |-|-|
//! | busy | a request has started, and its response has not ended |
//! | idle | not busy; `tick` measures the duration, so that requests need not read the clock |
//! | dismissed | the connection must close as soon as no request can be lost |
//! | probed | a response is slow, and the connection must check whether the client is still there |

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed, Ordering::SeqCst};
use std::task::Poll;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use http::{HeaderMap, HeaderValue, StatusCode, Version};
use parking_lot::Mutex;

/// Further interim responses are dropped while more than this many bytes are unsent.
const MAX_UNSENT_INTERIM: usize = 64 << 10;

/// How often `tick` is called.
pub const TICK: Duration = Duration::from_millis(500);

/// How long a new client may take to send its first request. The value allows for a distant client
/// and the two round trips of TLS.
pub const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between a client's consecutive requests is assumed to be shorter than this.
const MAX_REQUEST_GAP: Duration = Duration::from_secs(1);

pub struct Client {
    pub address: IpAddr,
    /// The address as a value for `X-Forwarded-For`.
    pub name: HeaderValue,
    pub is_secure: bool,
    /// The number of requests that have started.
    started: AtomicU32,
    /// The number of responses that have finished.
    ended: AtomicU32,
    is_dismissed: AtomicBool,
    /// The connection has been upgraded to another protocol, such as WebSocket.
    is_tunnel: AtomicBool,
    /// The value of `activity` at the last tick.
    activity_at_tick: AtomicU32,
    /// The number of ticks since `activity` last changed.
    idle_ticks: AtomicU32,
    is_probed: AtomicBool,
    /// Wakes the connection's task.
    pub task: AtomicWaker,
    has_interim: AtomicBool,
    interim: Mutex<Interim>,
}

/// Interim responses (1xx) that the connection's task has yet to write.
#[derive(Default)]
struct Interim {
    /// The sequence number of the current request. This becomes `None` when the final response
    /// starts.
    current_request: Option<u32>,
    /// The request's version. HTTP/1.0 has no interim responses, and hyper sends none over HTTP/2.
    version: Version,
    unsent: Vec<u8>,
}

impl Client {
    pub fn new(address: IpAddr, is_secure: bool) -> Self {
        let address = address.to_canonical();
        let name = HeaderValue::try_from(address.to_string());
        Self {
            address,
            name: name.unwrap_or(HeaderValue::from_static("unknown")),
            is_secure,
            started: AtomicU32::new(0),
            ended: AtomicU32::new(0),
            is_dismissed: AtomicBool::new(false),
            is_tunnel: AtomicBool::new(false),
            activity_at_tick: AtomicU32::new(0),
            idle_ticks: AtomicU32::new(0),
            is_probed: AtomicBool::new(false),
            task: AtomicWaker::new(),
            has_interim: AtomicBool::new(false),
            interim: Mutex::default(),
        }
    }

    pub fn begin_request(&self, version: Version) {
        let number = self.started.fetch_add(1, Relaxed).wrapping_add(1);
        self.idle_ticks.store(0, Relaxed);
        let mut interim = self.interim.lock();
        (interim.current_request, interim.version) = (Some(number), version);
    }

    /// Returns the number of the most recent request.
    pub fn latest(&self) -> u32 {
        self.started.load(Relaxed)
    }

    /// Blocks further interim responses for the current request.
    pub fn begin_response(&self) {
        self.interim.lock().current_request = None;
    }

    pub fn end_response(&self) {
        self.ended.fetch_add(1, SeqCst);
    }

    /// Returns a counter that changes whenever a request starts or ends.
    pub fn activity(&self) -> u32 {
        self.started.load(Relaxed).wrapping_add(self.ended.load(Relaxed))
    }

    pub fn is_busy(&self) -> bool {
        self.started.load(Relaxed) != self.ended.load(SeqCst)
    }

    pub fn has_requested(&self) -> bool {
        self.started.load(Relaxed) > 0
    }

    pub fn become_tunnel(&self) {
        self.is_tunnel.store(true, Relaxed);
    }

    pub fn is_tunnel(&self) -> bool {
        self.is_tunnel.load(Relaxed)
    }

    /// Asks the connection to close after the current request.
    pub fn dismiss(&self) {
        self.is_dismissed.store(true, Relaxed);
        self.task.wake();
    }

    pub fn is_dismissed(&self) -> bool {
        self.is_dismissed.load(Relaxed)
    }

    /// Returns whether a dismissed connection can close now. An idle connection must first have
    /// been idle for a while, because the client may already have sent its next request, which
    /// would be lost.
    pub fn can_close(&self) -> bool {
        let pause = if self.has_requested() { MAX_REQUEST_GAP } else { FIRST_REQUEST_TIMEOUT };
        self.is_dismissed() && (self.is_busy() || self.is_idle_for(pause))
    }

    /// Completes when the connection can close.
    pub async fn closable(&self) {
        std::future::poll_fn(|cx| {
            self.task.register(cx.waker());
            if self.can_close() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Advances the idle time, and probes a client that waits for a slow response.
    pub fn tick(&self) {
        let activity = self.activity();
        if self.activity_at_tick.swap(activity, Relaxed) != activity {
            self.idle_ticks.store(0, Relaxed);
            return;
        }
        self.idle_ticks.fetch_add(1, Relaxed);
        if self.is_busy() {
            self.probe();
        } else if self.is_dismissed() {
            self.task.wake();
        }
    }

    /// Returns whether the connection has been idle for `time`, as measured by `tick`.
    pub fn is_idle_for(&self, time: Duration) -> bool {
        !self.is_busy() && TICK * self.idle_ticks.load(Relaxed) >= time
    }

    /// Makes the connection's task check whether the client is still connected.
    pub fn probe(&self) {
        self.is_probed.store(true, Relaxed);
        self.task.wake();
    }

    pub fn take_probe(&self) -> bool {
        self.is_probed.load(Relaxed) && self.is_probed.swap(false, Relaxed)
    }

    /// Queues an interim response for the request with this number. This never blocks, and drops
    /// the response if the client is not reading.
    pub fn send_interim(&self, number: u32, status: StatusCode, headers: &HeaderMap) {
        let mut interim = self.interim.lock();
        let is_open = interim.current_request == Some(number);
        if !is_open
            || interim.version != Version::HTTP_11
            || interim.unsent.len() > MAX_UNSENT_INTERIM
        {
            return;
        }
        let reason = status.canonical_reason().unwrap_or_default();
        let unsent = &mut interim.unsent;
        unsent.extend_from_slice(format!("HTTP/1.1 {} {reason}\r\n", status.as_str()).as_bytes());
        for (name, value) in headers {
            unsent.extend_from_slice(name.as_str().as_bytes());
            unsent.extend_from_slice(b": ");
            unsent.extend_from_slice(value.as_bytes());
            unsent.extend_from_slice(b"\r\n");
        }
        unsent.extend_from_slice(b"\r\n");
        self.has_interim.store(true, Relaxed);
        drop(interim);
        self.task.wake();
    }

    /// Takes the queued interim responses, which must be written before anything else.
    pub fn take_interim(&self) -> Option<Vec<u8>> {
        // `Relaxed` suffices, because the flag is set either by the connection's own task, or by
        // another task before it wakes the connection's task.
        let any = self.has_interim.load(Relaxed) && self.has_interim.swap(false, Relaxed);
        any.then(|| std::mem::take(&mut self.interim.lock().unsent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise a restart of the proxy would reset clients during their TLS handshake.
    #[test]
    fn dismissed_new_client_can_send_its_first_request() {
        let client = Client::new([127, 0, 0, 1].into(), true);
        client.dismiss();
        let wait = |time: Duration| {
            (0..time.as_millis() / TICK.as_millis()).for_each(|_| client.tick());
        };
        wait(FIRST_REQUEST_TIMEOUT.saturating_sub(TICK));
        assert!(!client.can_close());
        wait(TICK);
        assert!(client.can_close());
    }
}
