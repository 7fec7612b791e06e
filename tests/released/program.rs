//! The proxy's startup lines, admin routes and metrics keep their released names.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

fn program(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_onceflight"));
    command.args(arguments).env_remove("ONCEFLIGHT_SECRET").stdin(Stdio::null());
    command
}

struct Proxy(Child);

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Scripts parse the addresses in the startup lines, and dashboards select metrics by name.
#[test]
fn startup_lines_and_metrics_keep_their_names() {
    let flags = ["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"];
    let backend = ["proxy", "--backend", "http://127.0.0.1:1"];
    let mut command = program(&[&backend[..], &flags].concat());
    let child = command.stdout(Stdio::piped()).spawn().expect("the program runs");
    let mut proxy = Proxy(child);
    let mut lines = BufReader::new(proxy.0.stdout.take().expect("piped")).lines();
    let mut next_line = |prefix: &str| {
        let line = lines.next().expect("a line").expect("text");
        line.strip_prefix(prefix).unwrap_or_else(|| panic!("{line:?}: no {prefix:?}")).to_owned()
    };
    next_line("listening on ");
    let admin = next_line("admin on ");
    let get = |path| {
        let mut response = ureq::get(format!("http://{admin}{path}")).call().expect("a response");
        response.body_mut().read_to_string().expect("text")
    };
    assert_eq!(get("/healthz"), "ok\n");
    let page = get("/metrics");
    for metric in [
        "requests_total{role=\"led\"}",
        "requests_total{role=\"shared\"}",
        "requests_total{role=\"replayed\"}",
        "requests_total{role=\"alone\"}",
        "requests_total{role=\"refused\"}",
        "backend_requests_total",
        "backend_failures_total{reason=\"unreachable\"}",
        "backend_failures_total{reason=\"slow\"}",
        "backend_failures_total{reason=\"broken\"}",
        "store_errors_total",
        "in_flight{kind=\"coalesced\"}",
        "in_flight{kind=\"keyed\"}",
        "waiting{kind=\"coalesced\"}",
        "waiting{kind=\"keyed\"}",
        "takeovers_total",
        "window_bytes",
        "body_bytes",
        "connections",
        "request_duration_seconds_bucket{le=\"0.001\"}",
        "request_duration_seconds_bucket{le=\"60\"}",
        "request_duration_seconds_bucket{le=\"+Inf\"}",
        "request_duration_seconds_sum",
        "request_duration_seconds_count",
    ] {
        assert!(page.contains(&format!("\nonceflight_{metric} ")), "no {metric}: {page}");
    }
}
