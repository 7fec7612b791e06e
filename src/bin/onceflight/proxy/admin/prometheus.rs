//! Renders `/metrics` in the Prometheus text format.

use std::fmt::{self, Display, Write};
use std::time::Duration;

use crate::proxy::Proxy;
use crate::proxy::metrics::LATENCY_BOUNDS;
use crate::proxy::observe::EVENT_LABELS;

pub struct Page(pub String);

impl Page {
    /// Writes all metrics. `undecided` is `None` if the store did not respond.
    pub fn write(
        &mut self,
        proxy: &Proxy,
        clients: usize,
        undecided: Option<usize>,
    ) -> fmt::Result {
        let metrics = &proxy.metrics;
        let keyed = proxy.table().stats();
        self.family("requests_total", "Responses, by role.", "role", metrics.roles())?;
        let statuses = (100..1000).map(|status| (status, metrics.sum(|it| &it.statuses[status])));
        let statuses = statuses.filter(|(_, count)| *count > 0);
        self.family("responses_total", "Responses, by status.", "status", statuses)?;
        if let Some(keys) = undecided {
            let help = "Blocked keys that need an operator's decision, counted up to 1,000.";
            self.single("undecided_keys", help, keys)?;
        }
        let problems = metrics.problems.lock().clone();
        self.family("problems_total", "Rejected requests, by problem type.", "type", problems)?;
        let requests = metrics.sum(|it| &it.backend_requests);
        self.single("backend_requests_total", "Requests to the backend.", requests)?;
        let failures = [
            ("unreachable", metrics.sum(|it| &it.unreachable)),
            ("slow", metrics.sum(|it| &it.slow)),
            ("broken", metrics.sum(|it| &it.broken)),
        ];
        let help = "Backend requests that got no response.";
        self.family("backend_failures_total", help, "reason", failures)?;
        let errors = metrics.sum(|it| &it.store_errors);
        self.single("store_errors_total", "Requests that failed because of the store.", errors)?;
        let [in_flight, waiting] = metrics.in_flight_and_waiting();
        let kinds = |coalesced, keyed| [("coalesced", coalesced), ("keyed", keyed)];
        self.family(
            "in_flight",
            "Executions in flight.",
            "kind",
            kinds(in_flight, keyed.in_flight),
        )?;
        let help = "Requests that are waiting for another request's response.";
        self.family("waiting", help, "kind", kinds(waiting, keyed.waiting))?;
        let help = "Executions that took over a key from a lost execution.";
        self.single("takeovers_total", help, keyed.takeovers)?;
        let help = "Size of the responses cached by --window-ms.";
        self.single("window_bytes", help, proxy.coalesce.window_bytes())?;
        self.single("body_bytes", "Memory used by buffered bodies.", proxy.memory.used())?;
        self.single("connections", "Open client connections.", clients)?;
        self.observed(proxy)?;
        self.histogram(proxy)
    }

    fn observed(&mut self, proxy: &Proxy) -> fmt::Result {
        let observed = proxy.observed();
        if !observed.is_empty() {
            let help = "Requests that would have been coalesced or replayed, or that a write to this \
                 route kept from coalescing.";
            self.describe("observed_total", help)?;
        }
        for (route, counts) in observed {
            let route = route.replace('\\', r"\\").replace('"', "\\\"");
            for (would, count) in EVENT_LABELS.iter().zip(counts) {
                let labels = format!("would=\"{would}\",route=\"{route}\"");
                writeln!(self.0, "onceflight_observed_total{{{labels}}} {count}")?;
            }
        }
        Ok(())
    }

    fn histogram(&mut self, proxy: &Proxy) -> fmt::Result {
        let page = &mut self.0;
        let name = "onceflight_request_duration_seconds";
        writeln!(page, "# HELP {name} Time from a request's arrival to its response headers.")?;
        writeln!(page, "# TYPE {name} histogram")?;
        let [within @ .., total] = proxy.metrics.latency();
        for (bound, count) in LATENCY_BOUNDS.map(Duration::from_millis).iter().zip(within) {
            writeln!(page, "{name}_bucket{{le=\"{}\"}} {count}", bound.as_secs_f64())?;
        }
        writeln!(page, "{name}_bucket{{le=\"+Inf\"}} {total}")?;
        let sum = Duration::from_micros(proxy.metrics.sum(|it| &it.latency_micros));
        writeln!(page, "{name}_sum {}", sum.as_secs_f64())?;
        writeln!(page, "{name}_count {total}")
    }

    fn family(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (impl Display, u64)>,
    ) -> fmt::Result {
        self.describe(name, help)?;
        values.into_iter().try_for_each(|(which, value)| {
            writeln!(self.0, "onceflight_{name}{{{label}=\"{which}\"}} {value}")
        })
    }

    fn single(&mut self, name: &str, help: &str, value: impl Display) -> fmt::Result {
        self.describe(name, help)?;
        writeln!(self.0, "onceflight_{name} {value}")
    }

    fn describe(&mut self, name: &str, help: &str) -> fmt::Result {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        writeln!(self.0, "# HELP onceflight_{name} {help}\n# TYPE onceflight_{name} {kind}")
    }
}
