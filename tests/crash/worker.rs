//! Worker processes, which re-execute this test program to run one test and can be killed.
//!
//! A test first calls [`task`], which returns `Some` only in a worker. The worker shares the test's
//! [`Fixture`].

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::{env, panic, process, thread};

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use crate::harness::Fixture;

const ARGS_VARIABLE: &str = "ONCEFLIGHT_CRASH_WORKER";

/// The arguments of a worker, passed in an environment variable.
#[derive(Serialize, Deserialize)]
struct WorkerArgs<T> {
    fixture: Address,
    task: T,
}

/// The location of the test's records.
#[derive(Clone, Serialize, Deserialize)]
pub struct Address {
    pub url: String,
    pub scope: String,
    pub dir: PathBuf,
}

fn worker_args<T: DeserializeOwned>() -> Option<WorkerArgs<T>> {
    let worker_args = env::var(ARGS_VARIABLE).ok()?;
    Some(serde_json::from_str(&worker_args).expect("the arguments of this test"))
}

/// In a worker, returns the location of the records.
pub fn address() -> Option<Address> {
    worker_args::<IgnoredAny>().map(|worker_args| worker_args.fixture)
}

/// In a worker, returns its task.
pub fn task<T: DeserializeOwned>() -> Option<T> {
    let WorkerArgs { task, .. } = worker_args()?;
    // A panic in any thread must fail the worker.
    let default_hook = panic::take_hook();
    panic::set_hook(Box::new(move |failure| {
        default_hook(failure);
        process::exit(101);
    }));
    Some(task)
}

/// Sends a report from the worker to the test.
pub fn send_report(message: impl Serialize) {
    let message = serde_json::to_string(&message).expect("JSON");
    // The test harness captures `println`.
    writeln!(std::io::stdout(), "\nreport: {message}").expect("a pipe");
}

/// In a worker, waits for the next line from the test.
pub fn wait_for_message() -> String {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).expect("a pipe");
    line.trim().into()
}

/// A running worker, which is killed on drop.
pub struct Worker {
    process: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
}

impl Worker {
    pub fn start(fixture: &Fixture, task: impl Serialize) -> Self {
        Self::start_with(Command::new(env::current_exe().expect("this program")), fixture, task)
    }

    /// Starts a worker through `command`, whose last argument must be this program.
    pub fn start_with(mut command: Command, fixture: &Fixture, task: impl Serialize) -> Self {
        let worker_args = WorkerArgs { fixture: fixture.address(), task };
        let mut process = command
            .args([fixture.test, "--exact", "--nocapture", "--test-threads=1"])
            .env(ARGS_VARIABLE, serde_json::to_string(&worker_args).expect("JSON"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a process");
        let stdin = process.stdin.take().expect("a pipe");
        let stdout = BufReader::new(process.stdout.take().expect("a pipe"));
        Self { process, stdin, stdout }
    }

    /// Waits for the worker's next report.
    #[track_caller]
    pub fn receive<T: DeserializeOwned>(&mut self) -> T {
        self.try_receive().expect("a report from the worker")
    }

    /// Waits for the next report. Returns `None` if the worker has exited, possibly in the middle
    /// of a line.
    pub fn try_receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        let mut lines = (&mut self.stdout).lines().map_while(Result::ok);
        let report = lines.find_map(|line| line.strip_prefix("report: ").map(String::from))?;
        serde_json::from_str(&report).ok()
    }

    pub fn send(&mut self, message: &str) {
        writeln!(self.stdin, "{message}").expect("a running worker");
    }

    pub fn kill(&mut self) {
        let _ = self.process.kill(); // The worker may have killed itself.
    }

    /// Waits for the worker to exit, and asserts that SIGKILL was the cause.
    #[track_caller]
    pub fn expect_killed(mut self) {
        let status = self.process.wait().expect("its end");
        assert_eq!(status.signal(), Some(libc::SIGKILL), "a worker failed: {status}");
    }

    /// Waits for the worker to exit, and asserts that it succeeded.
    #[track_caller]
    pub fn expect_success(mut self) {
        let status = self.process.wait().expect("its end");
        assert!(status.success(), "a worker failed: {status}");
    }

    /// Pauses the worker until [`thaw`](Self::thaw).
    pub fn freeze(&self) {
        self.signal("-STOP");
    }

    pub fn thaw(&self) {
        self.signal("-CONT");
    }

    fn signal(&self, signal: &str) {
        let status = Command::new("kill").args([signal, &self.process.id().to_string()]).status();
        assert!(status.expect("kill").success());
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[derive(Debug)]
/// Kills the process when it passes a point for the given number of times.
pub struct CrashPlan<P> {
    point: Option<P>,
    left: AtomicU64,
}

impl<P: PartialEq> CrashPlan<P> {
    pub fn new(point: P, times: u64) -> Self {
        Self { point: Some(point), left: AtomicU64::new(times) }
    }

    /// Returns a crash plan that never triggers.
    pub fn none() -> Self {
        Self { point: None, left: AtomicU64::new(0) }
    }

    /// Kills the process if this is the planned pass of the planned point.
    pub fn pass(&self, point: P) {
        if self.point == Some(point) && self.left.fetch_sub(1, Ordering::Relaxed) == 1 {
            signal_hook::low_level::raise(libc::SIGKILL).expect("SIGKILL");
            loop {
                thread::park(); // This is unreachable unless the signal is delayed.
            }
        }
    }
}
