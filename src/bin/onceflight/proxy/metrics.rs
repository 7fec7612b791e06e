//! What operators see: counters since the start, and how it stands now, as Prometheus reads it.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use http::StatusCode;
use onceflight::http::Problem;
use parking_lot::Mutex;

use super::busiest::Busiest;
use super::failure::BackendFailure;

/// How a response came about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseOrigin {
    Led,
    Shared,
    Replayed,
    Alone,
    Refused,
}

impl ResponseOrigin {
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

    /// The same as all caches say it (RFC 9211). A refusal comes from none.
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

/// What `--observe` counts. `part`: writes to this route kept so many GETs from joining an earlier one.
pub const WOULD: [&str; 3] = ["join", "replay", "part"];

/// The upper bounds of the histogram's buckets, in milliseconds.
pub const BOUNDS: [u64; 12] = [1, 2, 5, 10, 25, 50, 100, 250, 1_000, 2_500, 10_000, 60_000];

/// What is counted elsewhere.
pub struct Now {
    /// Executions in flight, and requests that wait for them: without a key, and with one.
    pub in_flight: [u64; 2],
    pub waiting: [u64; 2],
    pub takeovers: u64,
    pub window_bytes: u64,
    pub connections: usize,
    pub body_bytes: usize,
    /// Keys that wait for a decision, if the store has said.
    pub undecided: Option<usize>,
}

/// The counters of one core. All are written without an order among them.
#[derive(Default)]
pub struct CoreCounts {
    roles: [AtomicU64; ResponseOrigin::ALL.len()],
    statuses: Statuses,
    /// How many took no longer than each bound and longer than the one before; the last has no bound.
    took: [AtomicU64; BOUNDS.len() + 1],
    took_micros: AtomicU64,
    asked: AtomicU64,
    /// Requests that the backend gave no response to.
    unreachable: AtomicU64,
    slow: AtomicU64,
    broken: AtomicU64,
    store_errors: AtomicU64,
    /// Requests without a key that have no response yet, and those of them that are at the backend.
    unanswered: AtomicU64,
    asking: AtomicU64,
}

/// Responses by their status, which has three digits.
struct Statuses([AtomicU64; 1000]);

impl Default for Statuses {
    fn default() -> Self {
        Self([const { AtomicU64::new(0) }; 1000])
    }
}

/// Something that is counted while it lasts.
pub struct During<'c>(&'c AtomicU64);

impl<'c> During<'c> {
    fn new(gauge: &'c AtomicU64) -> Self {
        gauge.fetch_add(1, Relaxed);
        Self(gauge)
    }
}

impl Drop for During<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl CoreCounts {
    pub fn unanswered(&self) -> During<'_> {
        During::new(&self.unanswered)
    }

    pub fn asking(&self) -> During<'_> {
        During::new(&self.asking)
    }

    pub fn answered(&self, role: ResponseOrigin, status: StatusCode, after: Duration) {
        add(&self.statuses.0[usize::from(status.as_u16())]);
        add(&self.roles[role as usize]);
        let micros = u64::try_from(after.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS.partition_point(|bound| bound * 1000 < micros);
        add(&self.took[bucket]);
        self.took_micros.fetch_add(micros, Relaxed);
    }

    /// A request to the backend.
    pub fn asked(&self) {
        add(&self.asked);
    }

    pub fn failed(&self, failure: &BackendFailure) {
        let count = match failure {
            BackendFailure::Cut { .. } => return,
            BackendFailure::NoFiles(_) | BackendFailure::Unreachable(_) => &self.unreachable,
            BackendFailure::Slow => &self.slow,
            BackendFailure::Closed(_) | BackendFailure::Broken(_) => &self.broken,
        };
        log::warn!("{failure}");
        add(count);
    }

    pub fn store_failed(&self) {
        add(&self.store_errors);
    }
}

/// All that is counted.
#[derive(Default)]
pub struct Metrics {
    cores: Mutex<Vec<Arc<CoreCounts>>>,
    problems: Mutex<BTreeMap<&'static str, u64>>,
    /// What was shared or replayed most.
    pub busiest: Busiest,
    /// By route: what `--observe` has found that requests would have done.
    pub observed: Mutex<BTreeMap<String, [u64; WOULD.len()]>>,
}

impl Metrics {
    /// The counters of one more core.
    pub fn core(&self) -> Arc<CoreCounts> {
        let counts = Arc::<CoreCounts>::default();
        self.cores.lock().push(Arc::clone(&counts));
        counts
    }

    pub fn refused(&self, problem: &Problem) {
        *self.problems.lock().entry(problem.name()).or_default() += 1;
    }

    fn sum(&self, counter: impl Fn(&CoreCounts) -> &AtomicU64) -> u64 {
        self.cores.lock().iter().map(|counts| counter(counts).load(Relaxed)).sum()
    }

    pub fn roles(&self) -> [u64; ResponseOrigin::ALL.len()] {
        ResponseOrigin::ALL.map(|role| self.sum(|counts| &counts.roles[role as usize]))
    }

    pub fn asked(&self) -> u64 {
        self.sum(|counts| &counts.asked)
    }

    /// Requests without a key: those at the backend, and those that wait for another.
    pub fn now(&self) -> [u64; 2] {
        let asking = self.sum(|counts| &counts.asking);
        [asking, self.sum(|counts| &counts.unanswered).saturating_sub(asking)]
    }

    /// How many requests took as long as each bucket says.
    pub fn took(&self) -> [u64; BOUNDS.len() + 1] {
        std::array::from_fn(|bucket| self.sum(|counts| &counts.took[bucket]))
    }

    /// All of it.
    pub fn text(&self, now: &Now) -> String {
        let mut page = String::new();
        // Writing to a string can't fail.
        let _ = self.write(&mut page, now);
        page
    }

    fn write(&self, page: &mut String, now: &Now) -> fmt::Result {
        let roles = self.roles();
        let roles = ResponseOrigin::ALL.map(|role| (role.name(), roles[role as usize]));
        family(page, "requests_total", "counter", "Requests answered, by how.", "role", &roles)?;
        describe(page, "responses_total", "counter", "Requests answered, by status.")?;
        for status in 100..1000 {
            let count = self.sum(|counts| &counts.statuses.0[status]);
            if count > 0 {
                writeln!(page, "onceflight_responses_total{{status=\"{status}\"}} {count}")?;
            }
        }
        if let Some(keys) = now.undecided {
            let help = "Keys that wait for a decision: nobody knows whether they were executed.";
            single(page, "undecided_keys", "gauge", help, keys as u64)?;
        }
        let problems: Vec<_> =
            self.problems.lock().iter().map(|(&name, &count)| (name, count)).collect();
        family(page, "problems_total", "counter", "Requests refused, by why.", "type", &problems)?;
        let failures = [
            ("unreachable", self.sum(|counts| &counts.unreachable)),
            ("slow", self.sum(|counts| &counts.slow)),
            ("broken", self.sum(|counts| &counts.broken)),
        ];
        single(
            page,
            "backend_requests_total",
            "counter",
            "Requests to the backend.",
            self.asked(),
        )?;
        let help = "Requests that the backend gave no response to.";
        family(page, "backend_failures_total", "counter", help, "reason", &failures)?;
        let errors = self.sum(|counts| &counts.store_errors);
        single(page, "store_errors_total", "counter", "Requests that the store failed.", errors)?;
        let kinds = |[coalesced, keyed]: [u64; 2]| [("coalesced", coalesced), ("keyed", keyed)];
        family(page, "in_flight", "gauge", "Executions now.", "kind", &kinds(now.in_flight))?;
        let help = "Requests that wait for another.";
        family(page, "waiting", "gauge", help, "kind", &kinds(now.waiting))?;
        let help = "Executions of a key whose earlier one was lost.";
        single(page, "takeovers_total", "counter", help, now.takeovers)?;
        let help = "Responses kept by --window-ms.";
        single(page, "window_bytes", "gauge", help, now.window_bytes)?;
        let help = "Memory taken by bodies.";
        single(page, "body_bytes", "gauge", help, now.body_bytes as u64)?;
        single(page, "connections", "gauge", "Clients connected.", now.connections as u64)?;
        self.write_observed(page)?;
        self.histogram(page)
    }

    fn write_observed(&self, page: &mut String) -> fmt::Result {
        let observed = self.observed.lock();
        if observed.is_empty() {
            return Ok(());
        }
        let help = "Requests that would have been joined to another, replayed, or parted by a write to this route.";
        describe(page, "observed_total", "counter", help)?;
        for (route, counts) in &*observed {
            let route = route.replace('\\', r"\\").replace('"', "\\\"");
            for (would, count) in WOULD.iter().zip(counts) {
                let labels = format!("would=\"{would}\",route=\"{route}\"");
                writeln!(page, "onceflight_observed_total{{{labels}}} {count}")?;
            }
        }
        Ok(())
    }

    fn histogram(&self, page: &mut String) -> fmt::Result {
        let name = "onceflight_request_duration_seconds";
        writeln!(page, "# HELP {name} From a request's arrival to its response's head.")?;
        writeln!(page, "# TYPE {name} histogram")?;
        let mut total = 0;
        let counts = self.took();
        for (bound, count) in BOUNDS.iter().zip(counts) {
            total += count;
            writeln!(
                page,
                "{name}_bucket{{le=\"{}\"}} {total}",
                Duration::from_millis(*bound).as_secs_f64()
            )?;
        }
        total += counts[BOUNDS.len()];
        writeln!(page, "{name}_bucket{{le=\"+Inf\"}} {total}")?;
        let micros = Duration::from_micros(self.sum(|counts| &counts.took_micros));
        writeln!(page, "{name}_sum {}", micros.as_secs_f64())?;
        writeln!(page, "{name}_count {total}")
    }
}

fn add(counter: &AtomicU64) {
    counter.fetch_add(1, Relaxed);
}

fn family(
    page: &mut String,
    name: &str,
    kind: &str,
    help: &str,
    label: &str,
    values: &[(&str, u64)],
) -> fmt::Result {
    describe(page, name, kind, help)?;
    values.iter().try_for_each(|(which, value)| {
        writeln!(page, "onceflight_{name}{{{label}=\"{which}\"}} {value}")
    })
}

fn single(page: &mut String, name: &str, kind: &str, help: &str, value: u64) -> fmt::Result {
    describe(page, name, kind, help)?;
    writeln!(page, "onceflight_{name} {value}")
}

fn describe(page: &mut String, name: &str, kind: &str, help: &str) -> fmt::Result {
    writeln!(page, "# HELP onceflight_{name} {help}")?;
    writeln!(page, "# TYPE onceflight_{name} {kind}")
}
