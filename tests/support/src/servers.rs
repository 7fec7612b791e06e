//! Dedicated servers, which a test can stop or reconfigure without affecting other tests.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/servers.sh");

/// Returns a test server's URL in a form that `at_most_once` accepts. Only Memcached needs a
/// parameter, because the Redis servers of the script have `appendonly`.
pub fn accepting_volatile(url: &str) -> String {
    if !url.starts_with("memcached") {
        return url.into();
    }
    let separator = if url.contains('?') { '&' } else { '?' };
    format!("{url}{separator}volatile=allow")
}

/// The servers of one store, which are stopped on drop.
pub struct Servers {
    dir: PathBuf,
    pub url: String,
}

impl Servers {
    /// Starts the servers with these additional environment variables.
    pub fn start(store: &str, environment: &[(&str, &OsStr)]) -> Self {
        let script = r#"variables=$("$0" start "$1") && eval "$variables" && env"#;
        let mut shell = Command::new("bash");
        shell.args(["-c", script, SCRIPT, &store.replace('_', "-")]).stderr(Stdio::inherit());
        let output = shell.envs(environment.iter().copied()).output().expect("bash");
        assert!(output.status.success(), "the server script failed: start {store}");
        let output = String::from_utf8(output.stdout).expect("text");
        let pairs = output.lines().filter_map(|line| line.split_once('='));
        let variables: HashMap<_, _> = pairs.collect();
        let url = variables[&*format!("ONCEFLIGHT_TEST_{}", store.to_uppercase())].into();
        Self { dir: variables["ONCEFLIGHT_TEST_SERVERS"].into(), url }
    }

    /// Returns the ID of a server's main process.
    pub fn process(&self, server: &str) -> String {
        let file = self.dir.join(format!("{server}.pid"));
        fs::read_to_string(file).expect("it runs").trim().into()
    }

    /// Runs `stop`, `kill`, `start`, `freeze` or `thaw` for one server, and waits until it has
    /// finished.
    pub fn control(&self, server: &str, action: &str) {
        let status = Command::new(self.dir.join(format!("{server}.{action}"))).status();
        assert!(status.expect("a script").success(), "the server script failed: {server}.{action}");
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        let _ = Command::new(SCRIPT).arg("stop").arg(&self.dir).status();
    }
}
