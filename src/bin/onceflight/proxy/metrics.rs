//! The proxy's metrics. Each core has its own counters, which `admin/` sums.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use http::StatusCode;
use parking_lot::Mutex;

use super::top_requests::TopRequests;

/// How a response was produced, as reported in `X-Onceflight`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Led,
    Shared,
    Replayed,
    Alone,
    Refused,
}

impl Role {
    pub const ALL: [Self; 5] =
        [Self::Led, Self::Shared, Self::Replayed, Self::Alone, Self::Refused];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Led => "led",
            Self::Shared => "shared",
            Self::Replayed => "replayed",
            Self::Alone => "alone",
            Self::Refused => "refused",
        }
    }

    /// Returns the `Cache-Status` value (RFC 9211). A rejection has none.
    pub const fn cache_status(self) -> Option<&'static str> {
        match self {
            Self::Led => Some("onceflight; fwd=miss"),
            Self::Shared => Some("onceflight; fwd=miss; collapsed"),
            Self::Replayed => Some("onceflight; hit"),
            Self::Alone => Some("onceflight; fwd=bypass"),
            Self::Refused => None,
        }
    }
}

/// The upper bounds of the histogram's buckets, in milliseconds.
pub const LATENCY_BOUNDS: [u64; 12] = [1, 2, 5, 10, 25, 50, 100, 250, 1_000, 2_500, 10_000, 60_000];

/// A counter with relaxed ordering.
#[derive(Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self) {
        self.0.fetch_add(1, Relaxed);
    }

    /// Increments the counter until the guard is dropped.
    pub fn track(&self) -> GaugeGuard<'_> {
        self.add();
        GaugeGuard(self)
    }
}

pub struct GaugeGuard<'c>(&'c Counter);

impl Drop for GaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Relaxed);
    }
}

/// The counters of one core.
#[derive(Default)]
pub struct CoreCounts {
    pub roles: [Counter; Role::ALL.len()],
    /// Responses, indexed by their three-digit status.
    pub statuses: Vec<Counter>,
    /// The non-cumulative latency buckets. The last one is unbounded.
    pub latency: [Counter; LATENCY_BOUNDS.len() + 1],
    pub latency_micros: Counter,
    pub backend_requests: Counter,
    /// Backend failures by cause.
    pub unreachable: Counter,
    pub slow: Counter,
    pub broken: Counter,
    pub store_errors: Counter,
    /// The number of pending requests without a key.
    pub pending: Counter,
    /// The number of those pending requests that are at the backend.
    pub at_backend: Counter,
}

impl CoreCounts {
    pub fn record_response(&self, role: Role, status: StatusCode, after: Duration) {
        self.statuses[usize::from(status.as_u16())].add();
        self.roles[role as usize].add();
        let micros = u64::try_from(after.as_micros()).unwrap_or(u64::MAX);
        self.latency[LATENCY_BOUNDS.partition_point(|bound| bound * 1000 < micros)].add();
        self.latency_micros.0.fetch_add(micros, Relaxed);
    }
}

/// The metrics of all cores.
#[derive(Default)]
pub struct Metrics {
    cores: Mutex<Vec<Arc<CoreCounts>>>,
    /// Rejections by problem name.
    pub problems: Mutex<BTreeMap<&'static str, u64>>,
    /// The requests that were shared or replayed most often.
    pub top_requests: TopRequests,
}

impl Metrics {
    pub fn add_core(&self) -> Arc<CoreCounts> {
        let statuses = (0..1000).map(|_| Counter::default()).collect();
        let counts = Arc::new(CoreCounts { statuses, ..CoreCounts::default() });
        self.cores.lock().push(Arc::clone(&counts));
        counts
    }

    /// Sums a counter over all cores.
    pub fn sum(&self, counter: impl Fn(&CoreCounts) -> &Counter) -> u64 {
        self.cores.lock().iter().map(|counts| counter(counts).0.load(Relaxed)).sum()
    }

    pub fn roles(&self) -> [(&'static str, u64); Role::ALL.len()] {
        Role::ALL.map(|role| (role.name(), self.sum(|counts| &counts.roles[role as usize])))
    }

    /// Returns how many requests without a key are at the backend, and how many wait for another
    /// request's response.
    pub fn in_flight_and_waiting(&self) -> [u64; 2] {
        let at_backend = self.sum(|counts| &counts.at_backend);
        [at_backend, self.sum(|counts| &counts.pending).saturating_sub(at_backend)]
    }

    /// Returns the cumulative latency buckets. The last one is the total.
    pub fn latency(&self) -> [u64; LATENCY_BOUNDS.len() + 1] {
        let mut total = 0;
        std::array::from_fn(|bucket| {
            total += self.sum(|counts| &counts.latency[bucket]);
            total
        })
    }
}
