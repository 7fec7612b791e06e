//! Starts and controls the programs in `workers`.

use std::env;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use crate::deployment::Disk;
use crate::protocol::{Caller, Settings};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

#[derive(Clone, Copy, Debug)]
pub enum Language {
    Python,
    Rust,
}

/// A worker process, which is killed on drop.
pub struct Worker(Child);

impl Worker {
    pub fn start(language: Language, settings: &Settings, disk: &Disk) -> Self {
        let mut command = match language {
            Language::Python => python("python.py"),
            Language::Rust => Command::new(path_or("ONCEFLIGHT_BUSY_WORKER", || {
                test_support::example!("busy_worker")
            })),
        };
        let log = settings.history.with_file_name(format!("worker-{}.log", settings.process));
        command.arg(serde_json::to_string(settings).unwrap()).env("LD_PRELOAD", disk.library());
        command.stdin(Stdio::piped()).stderr(File::create(log).unwrap());
        Self(command.spawn().expect("the worker should start"))
    }

    pub fn add(&mut self, caller: &Caller) {
        self.send(&serde_json::to_string(caller).unwrap());
    }

    pub fn stop(&mut self) {
        self.send("");
    }

    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().unwrap()
    }

    fn send(&mut self, line: &str) {
        // A write fails only if the worker has exited, which the next wait reports.
        let _ = writeln!(self.0.stdin.as_mut().unwrap(), "{line}");
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the command that runs a script in `workers`.
pub fn python(script: &str) -> Command {
    let package = path_or("ONCEFLIGHT_BUSY_PACKAGE", || Path::new(ROOT).join("python"));
    let library = built_file("ONCEFLIGHT_LIBRARY", "libonceflight.so");
    assert!(library.exists(), "{} is missing; build the package onceflight-c", library.display());
    let mut python = Command::new("python3");
    // The worker needs no installed package, and starts sooner with `-S`.
    python.arg("-S").arg(Path::new(ROOT).join("tests/busy/workers").join(script));
    python.env("PYTHONPATH", package).env("ONCEFLIGHT_LIBRARY", library);
    python
}

/// Returns the path in `variable`, or else that of a file which was built with the test's profile.
pub fn built_file(variable: &str, name: &str) -> PathBuf {
    path_or(variable, || test_support::profile_dir().join(name))
}

fn path_or(variable: &str, default: impl FnOnce() -> PathBuf) -> PathBuf {
    env::var_os(variable).map_or_else(default, PathBuf::from)
}
