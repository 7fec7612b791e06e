//! A temporary directory in which tests start commands and control their jobs.

use std::cell::Cell;
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant, SystemTime};
use std::{env, process, thread};

use test_support::polling::MAX_WAIT;

pub const PROGRAM: &str = env!("CARGO_BIN_EXE_onceflight");
pub const FAKETIME: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/faketime.sh");

/// The prefix of each job. It counts runs in `$run`, and defines `gate`, which blocks until the
/// test opens the gate.
const PRELUDE: &str = "echo >>runs; run=$(wc -l <runs); gate() { flock -s gate true; }";

/// A polling gate for jobs with traps, which a shell runs only between commands.
pub const GATE_WITH_TRAPS: &str = "until flock -sn gate true; do sleep 0.05; done";

pub const GATED: &str = "echo begin $run; gate; echo end $run";

pub struct Site {
    pub dir: PathBuf,
    pub store: Option<String>,
    started: Cell<u32>,
    /// The gate is closed while this file is locked.
    gate: File,
}

impl Site {
    /// Creates a site whose commands use the default store.
    pub fn new() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let (count, now) =
            (COUNT.fetch_add(1, Ordering::Relaxed), SystemTime::UNIX_EPOCH.elapsed());
        let name = format!("onceflight-run-{}-{count}-{}", process::id(), now.unwrap().as_nanos());
        let dir = env::temp_dir().join(name);
        fs::create_dir(&dir).unwrap();
        let gate = File::create(dir.join("gate")).unwrap();
        gate.lock().unwrap();
        let site = Self { dir, store: None, started: Cell::new(0), gate };
        site.write("runs", "");
        site
    }

    pub fn over(store: &str) -> Self {
        let mut site = Self::new();
        site.store = Some(store.into());
        site
    }

    /// Uses a server that all tests share. The jobs of two sites differ by their directory, but
    /// equal `--key` values collide.
    pub fn over_server(name: &str) -> Self {
        let url = env::var(format!("ONCEFLIGHT_TEST_{name}"));
        let url = url.expect("run this under `scripts/servers.sh run`");
        Self::over(&test_support::servers::accepting_volatile(&url))
    }

    /// Creates a site whose machines share an SQLite file.
    pub fn shared() -> Self {
        Self::over("sqlite:jobs.db")
    }

    pub fn write(&self, file: &str, text: &str) {
        fs::write(self.dir.join(file), text).unwrap();
    }

    pub fn read(&self, file: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.join(file)).unwrap_or_default()).into()
    }

    pub fn open_gate(&self) {
        self.gate.unlock().unwrap();
    }

    pub fn runs(&self) -> usize {
        self.read("runs").len()
    }

    /// Builds a command for a simulated machine. Signal dispositions are reset, regardless of how
    /// the tests were started.
    pub fn command(&self, machine: &str, program: &str) -> Command {
        let mut command = Command::new("env");
        command.args(["--default-signal", program]).current_dir(&self.dir).stdin(Stdio::null());
        command.env("XDG_STATE_HOME", self.dir.join(machine)).env("PROGRAM", PROGRAM);
        command.env_remove("ONCEFLIGHT_STORE");
        command.envs(self.store.iter().map(|url| ("ONCEFLIGHT_STORE", url)));
        command
    }

    /// Builds `onceflight run` with these flags, and a script as its job.
    pub fn job(&self, machine: &str, flags: &str, script: &str) -> Command {
        let mut command = self.command(machine, PROGRAM);
        command.arg("run").args(flags.split_whitespace());
        command.args(["--", "sh", "-c", &format!("{PRELUDE}; {script}")]);
        command
    }

    pub fn spawn(&self, command: &mut Command) -> Started {
        let number = self.started.replace(self.started.get() + 1);
        let [out, err] = ["out", "err"].map(|name| self.dir.join(format!("{number}.{name}")));
        command.stdout(File::create(&out).unwrap()).stderr(File::create(&err).unwrap());
        Started { child: command.process_group(0).spawn().unwrap(), out, err }
    }

    pub fn start(&self, machine: &str, flags: &str, script: &str) -> Started {
        self.spawn(&mut self.job(machine, flags, script))
    }

    /// Starts a command, and waits until its job has started.
    pub fn leader(&self, machine: &str, flags: &str, script: &str) -> Started {
        let before = self.runs();
        let leader = self.start(machine, flags, script);
        wait_until("the job", || self.runs() > before);
        leader
    }

    /// Starts a command, and waits until it has found the run in progress.
    pub fn follower(&self, machine: &str, flags: &str, script: &str) -> Started {
        let follower = self.start(machine, &format!("--verbose {flags}"), script);
        follower.wait_for_stderr("onceflight run: ");
        follower
    }

    pub fn run(&self, flags: &str, script: &str) -> Ended {
        self.start("a", flags, script).end()
    }

    /// Starts a shell line on a pseudo-terminal, which merges stderr into stdout.
    pub fn in_terminal(&self, line: &str) -> Started {
        let mut script = self.command("a", "script");
        self.spawn(script.env("SHELL", "/bin/sh").args(["-qec", line, "/dev/null"]))
    }

    /// Runs a shell line in which `$PROGRAM` is onceflight.
    pub fn shell(&self, line: &str) -> Ended {
        self.spawn(self.command("a", "sh").args(["-c", line])).end()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.dir);
    }
}

pub struct Started {
    pub child: Child,
    out: PathBuf,
    err: PathBuf,
}

impl Started {
    #[track_caller]
    pub fn wait_for_stdout(&self, text: &str) {
        wait_until(text, || String::from_utf8_lossy(&fs::read(&self.out).unwrap()).contains(text));
    }

    #[track_caller]
    pub fn wait_for_stderr(&self, text: &str) {
        wait_until(text, || fs::read_to_string(&self.err).unwrap().contains(text));
    }

    /// Signals onceflight, but not its job.
    pub fn signal(&self, signal: i32) {
        // SAFETY: `kill` has no memory preconditions.
        unsafe { libc::kill(self.child.id().cast_signed(), signal) };
    }

    /// Kills the process group, to simulate a lost machine.
    pub fn kill(self) {
        drop(self);
    }

    #[track_caller]
    pub fn end(mut self) -> Ended {
        wait_until("the exit", || self.child.try_wait().unwrap().is_some());
        let status = self.child.wait().unwrap();
        let (bytes, err) = (fs::read(&self.out).unwrap(), fs::read_to_string(&self.err).unwrap());
        Ended { status, out: str::from_utf8(&bytes).unwrap_or("(no text)").into(), bytes, err }
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            // SAFETY: `killpg` has no memory preconditions.
            unsafe { libc::killpg(self.child.id().cast_signed(), libc::SIGKILL) };
            let _ = self.child.wait();
        }
    }
}

pub struct Ended {
    pub status: ExitStatus,
    pub bytes: Vec<u8>,
    pub out: String,
    pub err: String,
}

impl Ended {
    #[track_caller]
    pub fn assert_exit(&self, code: i32, out: &str) -> &Self {
        assert_eq!((self.status.code(), &*self.out), (Some(code), out), "{}", self.err);
        self
    }

    #[track_caller]
    pub fn assert_stderr(&self, text: &str) -> &Self {
        assert!(self.err.contains(text), "{text}: {}", self.err);
        self
    }

    #[track_caller]
    pub fn assert_no_stderr(&self) {
        assert_eq!(self.err, "");
    }
}

/// Polls a condition with backoff, since some tests wait for seconds.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < MAX_WAIT, "timed out waiting for {what}");
        thread::sleep(
            (began.elapsed() / 4).clamp(Duration::from_millis(5), Duration::from_millis(50)),
        );
    }
}

/// Returns whether the process with this ID has exited, even if it has not been reaped.
pub fn is_gone(process: &str) -> bool {
    let about = fs::read_to_string(format!("/proc/{}/stat", process.trim()));
    about.map_or(true, |about| about.contains(") Z "))
}
