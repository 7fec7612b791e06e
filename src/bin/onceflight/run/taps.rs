//! Catches what the job writes, passes it on, and records it.
//!
//! Where our own stream is a terminal, the job gets one too, so that it writes line by line and in colour. Elsewhere it gets a pipe.

use std::fs::File;
use std::io::{self, IsTerminal, PipeReader, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::exit::say;
use super::output::{self, Output, PIECE, Stream};
use super::spool::SpoolWriter;
use super::{after, system};

/// What others will get of a job's output.
#[derive(Default)]
pub struct Recording {
    pub output: Output,
    pub spool: Option<SpoolWriter>,
    /// Why our own stream doesn't have all of it.
    pub failure: Option<io::ErrorKind>,
}

impl Recording {
    pub fn push(&mut self, stream: Stream, bytes: &[u8]) {
        if let Some(spool) = &mut self.spool {
            spool.push(stream, self.output.end(), bytes);
        }
        self.output.push(stream, bytes);
    }
}

pub struct Tap {
    stream: Stream,
    from: File,
    /// `None` after it has failed.
    to: Option<File>,
}

impl Tap {
    /// Returns the job's end, too.
    pub fn open(stream: Stream) -> io::Result<(Self, OwnedFd)> {
        let to = stream.open()?;
        let (from, jobs) = if to.is_terminal()
            && let Ok((from, jobs)) = system::open_terminal()
        {
            system::copy_size(to.as_fd(), from.as_fd());
            (from, jobs)
        } else {
            let (from, jobs) = io::pipe()?;
            (OwnedFd::from(from).into(), jobs.into())
        };
        Ok((Self { stream, from, to: Some(to) }, jobs))
    }

    /// Our terminal and the job's, if it has one.
    pub fn terminals(&self) -> Option<(File, File)> {
        let ours = self.to.as_ref().filter(|ours| ours.is_terminal())?;
        Some((ours.try_clone().ok()?, self.from.try_clone().ok()?))
    }

    /// Copies one piece. `None`: this tap is to be closed.
    fn copy(&mut self, buffer: &mut [u8], recording: &Mutex<Recording>) -> Option<usize> {
        // A terminal ends with an error.
        let len = self.from.read(buffer).ok().filter(|len| *len > 0)?;
        recording.lock().push(self.stream, &buffer[..len]);
        let Some(Err(error)) = self.to.as_ref().map(|to| output::write_all(to, &buffer[..len]))
        else {
            return Some(len);
        };
        self.to = None;
        recording.lock().failure = Some(error.kind());
        if error.kind() != io::ErrorKind::BrokenPipe {
            say(error);
            return Some(len);
        }
        // Our reader has gone, and the job learns that as it would without us. What it has written until now still counts.
        if system::unread(self.from.as_fd()).is_ok_and(|unread| unread > 0) {
            self.copy(buffer, recording);
        }
        None
    }

    /// A server that the job has started would die of its next line if nobody read it.
    fn leave_to_cat(self) {
        let to = self.to.map_or_else(Stdio::null, Stdio::from);
        let _ = Command::new("cat").stdin(self.from).stdout(to).stderr(Stdio::null()).spawn();
    }
}

/// Copies until the taps end. Programs that the job leaves behind may keep them open: they have a moment after `job_runs` has closed.
pub fn copy(mut taps: Vec<Tap>, job_runs: &PipeReader, recording: &Mutex<Recording>) {
    const MOMENT: Duration = Duration::from_millis(250);
    /// More than the pipes can have held at the job's end.
    const BACKLOG: usize = 4 << 20;
    let mut buffer = vec![0; PIECE];
    let (mut until, mut late) = (None::<Instant>, 0);
    while !taps.is_empty() {
        let mut files: Vec<_> = taps.iter().map(|tap| tap.from.as_fd()).collect();
        files.extend(until.is_none().then(|| job_runs.as_fd()));
        let left = until.map(|until| until.saturating_duration_since(Instant::now()));
        let Ok(ready) = system::readable(&files, left) else { break };
        if !ready.contains(&true) || late > BACKLOG {
            break;
        }
        if ready.get(taps.len()) == Some(&true) {
            until = Some(after(MOMENT));
        }
        let mut ready = ready.into_iter();
        taps.retain_mut(|tap| {
            let copied =
                if ready.next() == Some(true) { tap.copy(&mut buffer, recording) } else { Some(0) };
            if left == Some(Duration::ZERO) {
                late += copied.unwrap_or(0);
            }
            copied.is_some()
        });
    }
    taps.into_iter().for_each(Tap::leave_to_cat);
}
