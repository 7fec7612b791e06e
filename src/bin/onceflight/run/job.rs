//! Runs the command, and says how it has ended.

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

use super::exit::{self, Exit, say};
use super::family::Family;
use super::options::Options;
use super::output::Stream;
use super::signals::{ENDING, Event, Signals};
use super::taps::{self, Recording, Tap};
use super::{after, system};

#[derive(Clone, Copy)]
pub enum End {
    /// By itself.
    Finished(u8),
    /// By a signal for the job alone.
    Killed(u8),
    TimeLimit,
    /// Because our caller has sent a signal. Other callers still want the job done.
    Interrupted(ExitStatus),
    Overtaken,
}

impl End {
    /// If an interruption has killed the job, it kills this process here.
    pub fn code(self) -> u8 {
        match self {
            Self::Finished(code) | Self::Killed(code) => code,
            Self::TimeLimit => exit::TIME_LIMIT,
            Self::Interrupted(status) => match status.signal() {
                Some(signal @ (SIGHUP | SIGINT | SIGTERM)) => system::die_by(signal),
                _ => code_of(status),
            },
            Self::Overtaken => exit::OVERTAKEN,
        }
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

/// What has happened so far.
struct Events {
    receiver: Receiver<Event>,
    /// Ours and the job's.
    terminals: Vec<(File, File)>,
    signals: HashSet<i32>,
    is_overtaken: bool,
}

impl<'o> Job<'o> {
    pub fn new(options: &'o Options, signals: &Signals) -> Self {
        let (sender, receiver) = mpsc::channel();
        signals.send_to(sender.clone());
        let mut command = Command::new(options.program());
        command.args(&options.command[1..]);
        let (terminals, signals) = Default::default();
        let events = Events { receiver, terminals, signals, is_overtaken: false };
        Self { options, command, sender, events }
    }

    /// The job writes to our streams itself. After an error, it hasn't started.
    pub fn run(self) -> Result<End, Exit> {
        let options = self.options;
        let end = self.wait()?;
        if let End::TimeLimit = end {
            say(at_limit(options));
        }
        Ok(end)
    }

    /// Returns when the recording has all the output, whatever our own reader has of it. After an error, the job hasn't started.
    pub fn record(mut self, recording: &mut Recording) -> Result<End, Exit> {
        let options = self.options;
        let ((out, stdout), (err, stderr)) = (Tap::open(Stream::Out)?, Tap::open(Stream::Err)?);
        self.command.stdout(stdout).stderr(stderr);
        self.events.terminals = [&out, &err].into_iter().filter_map(Tap::terminals).collect();
        let (job_runs, until_its_end) = io::pipe()?;
        let stop_waiting_for_reader = recording.relay.on_end();
        let end = thread::scope(|scope| {
            let copy = || taps::copy(vec![out, err], &job_runs, recording);
            thread::Builder::new().spawn_scoped(scope, copy)?;
            let end = self.wait();
            drop(until_its_end);
            stop_waiting_for_reader();
            end
        })?;
        if let End::TimeLimit = end {
            recording.push(Stream::Err, exit::message(at_limit(options)).as_bytes());
        }
        Ok(end)
    }

    /// Starts the job, and waits for its end.
    fn wait(self) -> Result<End, Exit> {
        let Self { options, command, mut events, .. } = self;
        let mut family = Family::start(command).map_err(|error| not_started(options, &error))?;
        let limit = options.time_limit.map(after);
        while family.status().is_none() && !events.is_overtaken && events.next(&family, limit) {}
        let status = family.status();
        // A signal to the whole group may end the job before it arrives here.
        if let Some(status) = status
            && ENDING.map(exit::by_signal).contains(&code_of(status))
        {
            let soon = after(Duration::from_millis(100));
            while !events.has_interrupted(status) && events.next(&family, Some(soon)) {}
        }
        let end = match status {
            None if events.is_overtaken => End::Overtaken,
            None => End::TimeLimit,
            Some(status) if events.has_interrupted(status) => End::Interrupted(status),
            Some(status) if status.signal().is_some() => End::Killed(code_of(status)),
            Some(status) => return Ok(End::Finished(code_of(status))),
        };
        family.stop(); // nothing of this run goes on beside the next one
        Ok(end)
    }
}

impl Events {
    /// Handles one event. False: none has come in time.
    fn next(&mut self, family: &Family, until: Option<Instant>) -> bool {
        let left =
            until.map_or(Some(Duration::MAX), |it| it.checked_duration_since(Instant::now()));
        let Some(event) = left.and_then(|left| self.receiver.recv_timeout(left).ok()) else {
            return false;
        };
        match event {
            Event::Signal { signal, is_typed } => {
                self.signals.insert(signal);
                if !is_typed {
                    family.send(signal);
                }
            }
            Event::Resized => {
                for (ours, jobs) in &self.terminals {
                    system::copy_size(ours.as_fd(), jobs.as_fd());
                }
                family.send(SIGWINCH); // it may have asked for the size too early
            }
            Event::Overtaken => self.is_overtaken = true,
            Event::ChildEnded => {}
        }
        true
    }

    /// Whether a signal to us has made the job end so. Jobs live on after SIGHUP (reload) and SIGQUIT (list the threads), so these count
    /// only if the exit code names them.
    fn has_interrupted(&self, status: ExitStatus) -> bool {
        let is_cause = |signal| match signal {
            SIGINT | SIGTERM => !status.success(),
            _ => code_of(status) == exit::by_signal(signal),
        };
        ENDING.into_iter().any(|signal| self.signals.contains(&signal) && is_cause(signal))
    }
}

fn at_limit(options: &Options) -> String {
    let limit = humantime::format_duration(options.time_limit.unwrap_or_default());
    format!("the command was stopped at its time limit of {limit}")
}

fn not_started(options: &Options, error: &io::Error) -> Exit {
    let name = options.program().to_string_lossy();
    if error.kind() != io::ErrorKind::NotFound {
        return Exit::new(exit::CANNOT_START, format!("{name} can't be started: {error}"));
    }
    let is_file = std::path::Path::new(options.program()).is_file();
    let hint = match (is_file, name.contains('/')) {
        (true, true) => "its first line names a program that isn't there".into(),
        (true, false) => format!("write ./{name}"),
        _ if name.contains([' ', '=']) => "for a line of the shell, write sh -c 'LINE'".into(),
        (false, true) => "there is no such file".into(),
        (false, false) => "it isn't in PATH".into(),
    };
    Exit::new(exit::NOT_FOUND, format!("{name} isn't found: {hint}"))
}
