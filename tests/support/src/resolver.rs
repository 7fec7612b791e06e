//! A mock of the system's resolver. `resolver.c` lists its names.

use std::env;
use std::process::Command;

const VARIABLE: &str = "ONCEFLIGHT_TEST_RESOLVER";

/// Runs `work` in a child process that uses the mock, as do the programs that `work` starts. `test`
/// must be the full name of the calling test, which the child runs again.
pub fn with_mock(test: &str, work: impl FnOnce()) {
    if env::var_os(VARIABLE).is_some() {
        return work();
    }
    let directory = crate::temp_dir();
    let library = directory.path().join("resolver.so");
    let mut gcc = Command::new("gcc");
    gcc.args(["-shared", "-fPIC", "-o"]).arg(&library);
    gcc.args([concat!(env!("CARGO_MANIFEST_DIR"), "/src/resolver.c"), "-ldl"]);
    assert!(gcc.status().expect("gcc").success());
    crate::run_again(test, &[(VARIABLE, "1".as_ref()), ("LD_PRELOAD", library.as_os_str())]);
}
