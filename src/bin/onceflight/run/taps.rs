//! Catches what the job writes, passes it on, and records it.
//!
//! Where our own stream is a terminal, the job gets one too, so that it writes line by line and in colour. Elsewhere it gets a pipe.

use std::fs::File;
use std::io::{self, IsTerminal, PipeReader, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use super::output::{MOST, Output, PIECE, Stream};
use super::relay::Relay;
use super::spool::SpoolWriter;
use super::{after, system};

/// Where a job's output goes: to the store, to followers on this machine, and to our own streams.
pub struct Recording {
    pub output: Output,
    pub stdout_len: u64,
    pub spool: SpoolWriter,
    pub relay: Relay,
}

impl Recording {
    pub fn push(&mut self, stream: Stream, bytes: &[u8]) {
        self.spool.push(stream, self.output.end(), bytes);
        self.output.push(stream, bytes);
        if stream == Stream::Out {
            self.stdout_len += bytes.len() as u64;
        }
        self.relay.push(stream, bytes);
    }
}

pub struct Tap {
    stream: Stream,
    from: File,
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
        Ok((Self { stream, from }, jobs))
    }

    /// Our terminal and the job's, if it has one.
    pub fn terminals(&self) -> Option<(File, File)> {
        let ours = self.stream.open().ok().filter(IsTerminal::is_terminal)?;
        Some((ours, self.from.try_clone().ok()?))
    }

    /// Copies one piece. `None`: this tap is to be closed.
    fn copy(&mut self, buffer: &mut [u8], recording: &mut Recording) -> Option<usize> {
        // A terminal ends with an error.
        let len = self.from.read(buffer).ok().filter(|len| *len > 0)?;
        recording.push(self.stream, &buffer[..len]);
        Some(len)
    }
}

/// Copies until the taps end. Programs that the job leaves behind may keep them open: they have a moment after `job_runs` has closed.
pub fn copy(mut taps: Vec<Tap>, job_runs: &PipeReader, recording: &mut Recording) {
    const MOMENT: Duration = Duration::from_millis(250);
    let mut buffer = vec![0; PIECE];
    let (mut until, mut late) = (None::<Instant>, 0);
    while !taps.is_empty() {
        let mut files: Vec<_> = taps.iter().map(|tap| tap.from.as_fd()).collect();
        files.extend(until.is_none().then(|| job_runs.as_fd()));
        let left = until.map(|until| until.saturating_duration_since(Instant::now()));
        let Ok(ready) = system::readable(&files, left) else { break };
        if !ready.contains(&true) || late > MOST {
            break;
        }
        if ready.get(taps.len()) == Some(&true) {
            until = Some(after(MOMENT));
        }
        let mut ready = ready.into_iter();
        taps.retain_mut(|tap| {
            let copied =
                if ready.next() == Some(true) { tap.copy(&mut buffer, recording) } else { Some(0) };
            if until.is_some() {
                late += copied.unwrap_or(0);
            }
            copied.is_some()
        });
    }
    for tap in taps {
        recording.relay.leave_to_cat(tap.stream, tap.from);
    }
}
