//! Tests that wait until expired records are dropped. Users' are kept for ten seconds more, and those of a
//! process with `ONCEFLIGHT_TEST_GRACE=1` for one.

use std::env;
use std::process::Command;
use std::time::Duration;

const VARIABLE: &str = "ONCEFLIGHT_TEST_GRACE";
/// As `src/store/grace.rs` has it.
pub const TIME: Duration = Duration::from_secs(if cfg!(debug_assertions) { 1 } else { 10 });

/// Runs the calling test again, in a process where records are dropped soon, and there does `work`.
/// `test` is its name, as the test harness has it.
pub fn with_short_period(test: &str, work: impl FnOnce()) {
    if env::var_os(VARIABLE).is_some() {
        return work();
    }
    let again = Command::new(env::current_exe().expect("this program"))
        .args([test, "--exact", "--nocapture"])
        .env(VARIABLE, TIME.as_secs().to_string())
        .output()
        .expect("a process");
    let [said, complaints] = [again.stdout, again.stderr].map(|it| String::from_utf8(it).unwrap());
    println!("{said}");
    eprintln!("{complaints}");
    assert!(said.contains("test result: ok. 1 passed"), "{test}: {}", again.status);
}
