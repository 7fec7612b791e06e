//! Runs the job, and classifies how it ended.

use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

use libc::{SIGHUP, SIGINT, SIGTERM, SIGWINCH};

use super::capture::{self, OutputPipe, Recording};
use super::exit::{self, Exit, notify};
use super::options::Options;
use super::output::Stream;
use super::process_tree::ProcessTree;
use super::signals::{Event, Signals, TERMINATING};
use super::{after, system};
use crate::time_format;

#[derive(Clone, Copy)]
pub enum End {
    /// The job exited by itself.
    Finished(u8),
    /// The job was killed by a signal that this process did not receive.
    Killed(u8),
    TimeLimit,
    /// This process was signalled. Other commands that wait for the job still need its result.
    Interrupted(ExitStatus),
    Superseded,
}

impl End {
    /// Returns the exit code, as a shell would report it.
    pub fn code(self) -> u8 {
        match self {
            Self::Finished(code) | Self::Killed(code) => code,
            Self::TimeLimit => exit::TIME_LIMIT,
            Self::Interrupted(status) => code_of(status),
            Self::Superseded => exit::SUPERSEDED,
        }
    }

    /// Returns the exit code. If the job was killed by a termination signal that this process also
    /// received, this function does not return. It terminates this process with the same signal.
    pub fn code_or_terminate(self) -> u8 {
        if let Self::Interrupted(status) = self
            && let Some(signal @ (SIGHUP | SIGINT | SIGTERM)) = status.signal()
        {
            system::terminate_with(signal);
        }
        self.code()
    }
}

fn code_of(status: ExitStatus) -> u8 {
    let code = status.code().and_then(|code| code.try_into().ok());
    code.unwrap_or_else(|| exit::by_signal(status.signal().unwrap_or(0)))
}

pub struct Job<'o> {
    options: &'o Options,
    pub command: Command,
    pub sender: Sender<Event>,
    events: Events,
}

/// The events received so far.
struct Events {
    receiver: Receiver<Event>,
    /// Pairs of this process's terminal and the job's pseudo-terminal.
    terminals: Vec<(File, File)>,
    signals: HashSet<i32>,
    is_superseded: bool,
}

impl<'o> Job<'o> {
    pub fn new(options: &'o Options, signals: &Signals) -> Self {
        let (sender, receiver) = mpsc::channel();
        signals.send_to(sender.clone());
        let mut command = Command::new(options.program());
        command.args(&options.command[1..]);
        let (terminals, signals) = Default::default();
        let events = Events { receiver, terminals, signals, is_superseded: false };
        Self { options, command, sender, events }
    }

    /// Runs the job with inherited streams. An error means that the job did not start.
    pub fn run(self) -> Result<End, Exit> {
        let options = self.options;
        let end = self.wait()?;
        if let End::TimeLimit = end {
            notify(time_limit_message(options));
        }
        Ok(end)
    }

    /// Runs the job, and returns when all of its output is recorded. This does not wait for the
    /// program that reads this process's output. An error means that the job did not start.
    pub fn record(mut self, recording: &mut Recording) -> Result<End, Exit> {
        let options = self.options;
        let (out, stdout) = OutputPipe::open(Stream::Out)?;
        let (err, stderr) = OutputPipe::open(Stream::Err)?;
        self.command.stdout(stdout).stderr(stderr);
        self.events.terminals =
            [&out, &err].into_iter().filter_map(OutputPipe::terminals).collect();
        let (job_running, job_running_writer) = io::pipe()?;
        let stop_waiting_for_reader = recording.relay.on_end();
        let end = thread::scope(|scope| {
            let copy = || capture::copy(vec![out, err], &job_running, recording);
            thread::Builder::new().spawn_scoped(scope, copy)?;
            let end = self.wait();
            drop(job_running_writer);
            stop_waiting_for_reader();
            end
        })?;
        if let End::TimeLimit = end {
            recording.push(Stream::Err, exit::message(time_limit_message(options)).as_bytes());
        }
        Ok(end)
    }

    /// Starts the job, and waits until it ends.
    fn wait(self) -> Result<End, Exit> {
        let Self { options, command, mut events, .. } = self;
        let mut tree = ProcessTree::start(command).map_err(|error| start_error(options, &error))?;
        let limit = options.time_limit.map(after);
        while tree.status().is_none() && !events.is_superseded && events.next(&tree, limit) {}
        let status = tree.status();
        // A signal to the whole process group may end the job before this process has received its
        // own copy of the signal. This process therefore waits briefly for that signal.
        if let Some(status) = status
            && TERMINATING.map(exit::by_signal).contains(&code_of(status))
        {
            let grace_deadline = after(Duration::from_millis(100));
            while !events.has_interrupted(status) && events.next(&tree, Some(grace_deadline)) {}
        }
        let end = match status {
            None if events.is_superseded => End::Superseded,
            None => End::TimeLimit,
            Some(status) if events.has_interrupted(status) => End::Interrupted(status),
            Some(status) if status.signal().is_some() => End::Killed(code_of(status)),
            Some(status) => return Ok(End::Finished(code_of(status))),
        };
        // No process of this run may overlap with the next run.
        tree.stop();
        Ok(end)
    }
}

impl Events {
    /// Handles one event. Returns `false` on timeout.
    fn next(&mut self, tree: &ProcessTree, until: Option<Instant>) -> bool {
        let left =
            until.map_or(Some(Duration::MAX), |it| it.checked_duration_since(Instant::now()));
        let Some(event) = left.and_then(|left| self.receiver.recv_timeout(left).ok()) else {
            return false;
        };
        match event {
            Event::Signal { signal, is_from_keyboard } => {
                self.signals.insert(signal);
                if !is_from_keyboard {
                    tree.send(signal);
                }
            }
            Event::Resized => {
                for (ours, jobs) in &self.terminals {
                    system::copy_size(ours.as_fd(), jobs.as_fd());
                }
                // The job is signalled again, because it may have queried the window size before
                // the new size was copied.
                tree.send(SIGWINCH);
            }
            Event::Superseded => self.is_superseded = true,
            Event::ChildEnded => {}
        }
        true
    }

    /// Returns whether a signal to this process caused the job's exit status. Jobs often survive
    /// SIGHUP (reload) and SIGQUIT (thread dump), so these two signals count only if the exit
    /// status shows that the signal killed the job.
    fn has_interrupted(&self, status: ExitStatus) -> bool {
        let is_cause = |signal| match signal {
            SIGINT | SIGTERM => !status.success(),
            _ => code_of(status) == exit::by_signal(signal),
        };
        TERMINATING.into_iter().any(|signal| self.signals.contains(&signal) && is_cause(signal))
    }
}

fn time_limit_message(options: &Options) -> String {
    let limit = time_format::duration(options.time_limit.unwrap_or_default());
    format!("the command was stopped at its time limit of {limit}")
}

fn start_error(options: &Options, error: &io::Error) -> Exit {
    let name = options.program().to_string_lossy();
    if error.kind() != io::ErrorKind::NotFound {
        return Exit::new(exit::CANNOT_START, format!("{name} can't be started: {error}"));
    }
    let is_file = std::path::Path::new(options.program()).is_file();
    let hint = match (is_file, name.contains('/')) {
        (true, true) => "the interpreter in its first line does not exist".into(),
        (true, false) => format!("write ./{name}"),
        _ if name.contains([' ', '=']) => "for a shell command, write sh -c 'LINE'".into(),
        (false, true) => "there is no such file".into(),
        (false, false) => "it isn't in PATH".into(),
    };
    Exit::new(exit::NOT_FOUND, format!("{name} was not found: {hint}"))
}
