//! Runs the idempotency conformance suite against the proxy.

use std::env;
use std::process::Command;

/// The documented ways to identify callers, apart from the default one. The suite's `profiles.py`
/// has their flags.
const OTHER_MODES: [&str; 3] = ["proxy-caller-cookie", "proxy-scope-header", "proxy-unique-keys"];

fn conforms(flags: &[&str]) {
    conforms_as("proxy", flags);
}

fn conforms_as(target: &str, flags: &[&str]) {
    let suite = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/http/conformance");
    let output = Command::new("python3")
        .args([suite, "--target", target])
        .args(flags)
        .args(["--", env!("CARGO_BIN_EXE_onceflight"), "proxy"])
        .output()
        .expect("python3");
    print!("{}", String::from_utf8_lossy(&output.stdout));
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{}", output.status);
}

/// Runs the suite over a server from `scripts/servers.sh`. Two kinds are enough here, because
/// `tests/http` runs the suite on every store.
fn conforms_over(variable: &str) {
    let store = env::var(variable)
        .unwrap_or_else(|_| panic!("no {variable}: run this under `scripts/servers.sh run`"));
    conforms(&["--store", &store]);
}

#[test]
fn with_keys_in_memory() {
    conforms(&["--store", "memory:"]);
}

#[test]
fn callers_in_other_modes() {
    let flags =
        ["--store", "memory:", "Credentials.", "Sessions.", "Unique.", "test_09", "test_30"];
    for mode in OTHER_MODES {
        conforms_as(mode, &flags);
    }
}

#[test]
fn in_other_modes() {
    for mode in OTHER_MODES {
        conforms_as(mode, &["--store", "sqlite:"]);
    }
}

#[test]
fn with_keys_in_sqlite() {
    conforms(&["--store", "sqlite:"]);
}

#[test]
fn with_keys_in_postgres() {
    conforms_over("ONCEFLIGHT_TEST_POSTGRES");
}

#[test]
fn with_keys_in_redis() {
    conforms_over("ONCEFLIGHT_TEST_REDIS");
}

#[test]
fn by_curl() {
    conforms(&["--store", "sqlite:", "--client", "curl"]);
}
