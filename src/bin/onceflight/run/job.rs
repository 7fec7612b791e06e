//! Runs the command, and says how it has ended.

use std::fs::File;
use std::io::{self, PipeWriter};
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::exit::{self, Refusal, say};
use super::family::Family;
use super::options::Options;
use super::output::Stream;
use super::signals::{ENDING, Event, Signals};
use super::taps::{self, Recording, Tap};
use super::{ANSWER, after, system};

#[derive(Clone, Copy)]
pub enum End {
    /// By itself.
    Finished(u8),
    /// By the time limit, or by a signal for the job alone.
    Stopped(u8),
    /// Because our caller has sent a signal, or has stopped reading. Other callers still want the job done.
    Interrupted(ExitStatus),
    Overtaken,
}

impl End {
    /// If an interruption has killed the job, it kills this process here.
    pub fn code(self) -> u8 {
        match self {
            Self::Finished(code) | Self::Stopped(code) => code,
            Self::Interrupted(status) => match status.signal() {
                Some(signal @ (libc::SIGHUP | libc::SIGINT | libc::SIGTERM)) => {
                    system::die_by(signal)
                }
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
    is_interrupted: bool,
    is_overtaken: bool,
    is_copied: bool,
}

impl<'o> Job<'o> {
    pub fn new(options: &'o Options, signals: &Signals) -> Self {
        let (sender, receiver) = mpsc::channel();
        signals.send_to(sender.clone());
        let mut command = Command::new(&options.program);
        command.args(&options.arguments);
        let events = Events {
            receiver,
            terminals: Vec::new(),
            is_interrupted: false,
            is_overtaken: false,
            is_copied: true,
        };
        Self { options, command, sender, events }
    }

    /// Without a recording, the job writes to our streams itself. After an error, it hasn't started.
    pub fn run(mut self, recording: Option<&Arc<Mutex<Recording>>>) -> Result<End, Refusal> {
        let job_runs = recording.map(|recording| self.tap(recording)).transpose()?;
        let Self { options, command, mut events, .. } = self;
        let mut family = Family::start(command).map_err(|error| not_started(options, &error))?;
        let limit = options.time_limit.map(after);
        while family.status().is_none() && !events.is_overtaken && events.next(&family, limit) {}
        let status = family.status();
        let has_failed = status.is_some_and(|status| !status.success());
        // A signal to the whole group may end the job before it arrives here.
        if status.is_some_and(|status| ENDING.map(exit::by_signal).contains(&code_of(status))) {
            let soon = after(Duration::from_millis(100));
            while !events.is_interrupted && events.next(&family, Some(soon)) {}
        }
        let is_interrupted = has_failed && events.is_interrupted;
        let is_cut_off = status.is_none_or(|status| status.signal().is_some()) || is_interrupted;
        if is_cut_off {
            family.stop(); // nothing of this run goes on beside the next one
        }
        drop(job_runs);
        events.finish_copying(&family, status.is_none() || is_interrupted);

        let failure = recording.and_then(|recording| recording.lock().failure);
        Ok(match status {
            None if events.is_overtaken => End::Overtaken,
            None => {
                let limit = humantime::format_duration(options.time_limit.unwrap_or_default());
                let why = format!("the command was stopped at its time limit of {limit}");
                recording.inspect(|it| it.lock().push(Stream::Err, exit::message(&why).as_bytes()));
                say(why);
                End::Stopped(exit::TIME_LIMIT)
            }
            Some(status) if is_interrupted => End::Interrupted(status),
            Some(status) if has_failed && failure == Some(io::ErrorKind::BrokenPipe) => {
                End::Interrupted(status)
            }
            Some(status) if is_cut_off => End::Stopped(code_of(status)),
            Some(status) => End::Finished(code_of(status)),
        })
    }

    /// Has a thread copy the job's output. Dropping the result tells it that the job has ended.
    fn tap(&mut self, recording: &Arc<Mutex<Recording>>) -> io::Result<PipeWriter> {
        let ((out, stdout), (err, stderr)) = (Tap::open(Stream::Out)?, Tap::open(Stream::Err)?);
        self.command.stdout(stdout).stderr(stderr);
        self.events.terminals = [&out, &err].into_iter().filter_map(Tap::terminals).collect();
        self.events.is_copied = false;
        let (job_runs, writer) = io::pipe()?;
        let (recording, sender) = (Arc::clone(recording), self.sender.clone());
        thread::Builder::new().spawn(move || {
            taps::copy(vec![out, err], &job_runs, &recording);
            let _ = sender.send(Event::Copied);
        })?;
        Ok(writer)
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
                self.is_interrupted |= ENDING.contains(&signal);
                if !is_typed {
                    family.send(signal);
                }
            }
            Event::Resized => {
                for (ours, jobs) in &self.terminals {
                    system::copy_size(ours.as_fd(), jobs.as_fd());
                }
                family.send(libc::SIGWINCH); // it may have asked for the size too early
            }
            Event::Overtaken => self.is_overtaken = true,
            Event::Copied => self.is_copied = true,
            Event::ChildEnded => {}
        }
        true
    }

    /// Our own reader may take its time, as a pager does, unless this process has to end.
    fn finish_copying(&mut self, family: &Family, has_to_end: bool) {
        self.is_interrupted = has_to_end;
        while !self.is_copied && !self.is_interrupted {
            self.next(family, None);
        }
        let until = after(ANSWER);
        while !self.is_copied && self.next(family, Some(until)) {}
    }
}

fn not_started(options: &Options, error: &io::Error) -> Refusal {
    let name = options.program.to_string_lossy();
    if error.kind() != io::ErrorKind::NotFound {
        return Refusal::new(exit::CANNOT_START, format!("{name} can't be started: {error}"));
    }
    let is_file = std::path::Path::new(&options.program).is_file();
    let hint = match (is_file, name.contains('/')) {
        (true, true) => "its first line names a program that isn't there".into(),
        (true, false) => format!("write ./{name}"),
        _ if name.contains([' ', '=']) => "for a line of the shell, write sh -c 'LINE'".into(),
        (false, true) => "there is no such file".into(),
        (false, false) => "it isn't in PATH".into(),
    };
    Refusal::new(exit::NOT_FOUND, format!("{name} isn't found: {hint}"))
}
