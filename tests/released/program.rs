//! The program as it was released: commands, flags, their defaults, and what operators read from it.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Output, Stdio};

/// Each command's flags, with a value that it took, and the default that its help tells.
const COMMANDS: [(&str, &[[&str; 3]]); 4] = [
    (
        "proxy",
        &[
            ["--backend", "http://127.0.0.1:9000/prefix", ""],
            ["--listen", "127.0.0.1:8080", "127.0.0.1:8080"],
            ["--store", "sqlite:keys.db", "in memory"],
            ["--admin", "127.0.0.1:0", ""],
            ["--require-key", "", ""],
            ["--lenient-keys", "", ""],
            ["--scope-header", "X-Tenant", "Authorization"],
            ["--one-host", "", ""],
            ["--ttl", "500ms", "24h"],
            ["--ttl", "7d", "24h"],
            ["--lease", "10m", "30s"],
            ["--hold", "", ""],
            ["--ignore-header", "X-Trace", "Traceparent"],
            ["--ignore-header", "X-Span", "X-Request-Id"],
            ["--window-ms", "100", "0"],
            ["--wait-ms", "100", "30000"],
            ["--backend-timeout-ms", "100", "600000"], // it was 30000, and slow pages never came
            ["--client-timeout-ms", "100", "60000"],
            ["--drain-ms", "0", "30000"],
            ["--max-body", "1024", "16777216"],
            ["--max-body-memory", "1048576", "1073741824"],
            ["--max-kept", "1024", "1073741824"],
            ["--max-connections", "1", "4096"],
            ["--max-in-flight", "1", "65536"],
            ["--verbose", "", ""],
            ["-v", "", ""],
            ["--demo-exit", "", ""],
        ],
    ),
    ("inspect", OPERATE),
    ("evict", OPERATE),
    ("purge", OPERATE),
];

const OPERATE: &[[&str; 3]] = &[
    ["--store", "sqlite:keys.db", ""],
    ["--key", "4f2c81", ""],
    ["--response", "", ""],
    ["--max", "7", "100"],
    ["--url", "http://127.0.0.1:8080/orders", ""],
    ["--path", "/orders", ""],
    ["--method", "PATCH", "POST"],
    ["--principal", "Bearer ada", ""],
    ["--scope", "orders", ""],
];

fn program(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_onceflight"));
    command.args(arguments).env_remove("ONCEFLIGHT_SECRET").stdin(Stdio::null());
    command
}

fn run(arguments: &[&str]) -> (Output, String) {
    let output = program(arguments).output().expect("the program runs");
    let text = String::from_utf8(output.stdout.clone()).expect("text");
    (output, text)
}

/// All flags of a command before `--help`, which ends it before it does anything: one that is no
/// longer taken ends it with an error.
#[test]
fn every_flag_is_taken_and_has_its_default() {
    for (command, flags) in COMMANDS {
        let mut line = vec![command];
        for [flag, value, _] in flags {
            line.push(flag);
            line.extend(Some(*value).filter(|value| !value.is_empty()));
        }
        line.push("--help");
        let (output, help) = run(&line);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && !help.is_empty(), "{line:?}: {error}");
        for [flag, _, default] in flags.iter().filter(|[flag, ..]| flag.starts_with("--")) {
            let entry = entry(&help, flag);
            assert!(
                entry.contains(default),
                "{command} {flag}: the default was {default}: {entry}"
            );
        }
    }
    for flag in ["--help", "-h", "--version", "-V"] {
        assert!(run(&[flag]).0.status.success(), "{flag}");
    }
    let unknown = ["proxy", "--never-released", "--help"];
    assert_eq!(run(&unknown).0.status.code(), Some(2), "this test can't fail");
}

/// What a help says of a flag: from its name to the next flag's.
fn entry<'h>(help: &'h str, flag: &str) -> &'h str {
    let start = help.find(&format!("\n  {flag} ")).unwrap_or_else(|| panic!("no {flag}: {help}"));
    let text = &help[start + 1..];
    &text[..text.find("\n  --").unwrap_or(text.len())]
}

struct Proxy(Child);

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Scripts read the addresses from the first lines, dashboards the metrics by their names.
#[test]
fn operators_find_what_they_read() {
    let flags = ["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"];
    let backend = ["proxy", "--backend", "http://127.0.0.1:1"];
    let mut command = program(&[&backend[..], &flags].concat());
    let child = command.stdout(Stdio::piped()).spawn().expect("the program runs");
    let mut proxy = Proxy(child);
    let mut lines = BufReader::new(proxy.0.stdout.take().expect("piped")).lines();
    let mut told = |what: &str| {
        let line = lines.next().expect("a line").expect("text");
        line.strip_prefix(what).unwrap_or_else(|| panic!("{line:?}: no {what:?}")).to_owned()
    };
    told("listening on ");
    let admin = told("admin on ");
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
