//! Shortens the grace period for tests that wait for expired records to be purged. It is normally
//! ten seconds, and one second in a debug build with `ONCEFLIGHT_TEST_GRACE=1`.

use std::env;
use std::time::Duration;

const VARIABLE: &str = "ONCEFLIGHT_TEST_GRACE";
/// The grace period that the library uses under [`with_short_period`].
pub const TIME: Duration = Duration::from_secs(if cfg!(debug_assertions) { 1 } else { 10 });

/// Runs `work` in a child process with the short grace period. `test` must be the full name of the
/// calling test, which the child runs again.
pub fn with_short_period(test: &str, work: impl FnOnce()) {
    if env::var_os(VARIABLE).is_some() {
        return work();
    }
    crate::run_again(test, &[(VARIABLE, TIME.as_secs().to_string().as_ref())]);
}
