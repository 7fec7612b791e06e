//! Captures the job's output, forwards it, and records it.
//!
//! If stdout or stderr of this process is a terminal, the job gets a pseudo-terminal for that
//! stream, which keeps the job's output line-buffered and coloured. Otherwise the job gets a pipe.

use std::fs::File;
use std::io::{self, IsTerminal, PipeReader, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use super::output::{MAX_CHUNK, MAX_STORED, Output, Stream};
use super::relay::Relay;
use super::spool::SpoolWriter;
use super::{after, system};

/// The destinations of a job's output: the store, local followers, and this process's streams.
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

/// The read end of the pipe or pseudo-terminal to which the job writes one of its streams.
pub struct OutputPipe {
    stream: Stream,
    from: File,
}

impl OutputPipe {
    /// Returns the read end, and the descriptor that the job writes to.
    pub fn open(stream: Stream) -> io::Result<(Self, OwnedFd)> {
        let to = stream.open()?;
        let (from, job_end) = if to.is_terminal()
            && let Ok((from, job_end)) = system::open_terminal()
        {
            system::copy_size(to.as_fd(), from.as_fd());
            (from, job_end)
        } else {
            let (from, job_end) = io::pipe()?;
            (OwnedFd::from(from).into(), job_end.into())
        };
        Ok((Self { stream, from }, job_end))
    }

    /// Returns this process's terminal and the job's pseudo-terminal, if it has one.
    pub fn terminals(&self) -> Option<(File, File)> {
        let ours = self.stream.open().ok().filter(IsTerminal::is_terminal)?;
        Some((ours, self.from.try_clone().ok()?))
    }

    /// Copies one chunk. Returns `None` at the end of the stream.
    fn copy(&mut self, buffer: &mut [u8], recording: &mut Recording) -> Option<usize> {
        // A pseudo-terminal reports its end as an error.
        let len = self.from.read(buffer).ok().filter(|len| *len > 0)?;
        recording.push(self.stream, &buffer[..len]);
        Some(len)
    }
}

/// Copies the job's output until all pipes are closed. A background process of the job may keep a
/// pipe open, so copying also stops shortly after the job ends. `job_running` reaches EOF when the
/// job ends.
pub fn copy(mut pipes: Vec<OutputPipe>, job_running: &PipeReader, recording: &mut Recording) {
    const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);
    let mut buffer = vec![0; MAX_CHUNK];
    let mut until = None::<Instant>;
    let mut bytes_after_exit = 0;
    while !pipes.is_empty() {
        let mut files: Vec<_> = pipes.iter().map(|pipe| pipe.from.as_fd()).collect();
        files.extend(until.is_none().then(|| job_running.as_fd()));
        let left = until.map(|until| until.saturating_duration_since(Instant::now()));
        let Ok(ready) = system::readable(&files, left) else { break };
        if !ready.contains(&true) || bytes_after_exit > MAX_STORED {
            break;
        }
        if ready.get(pipes.len()) == Some(&true) {
            until = Some(after(DRAIN_TIMEOUT));
        }
        let mut ready = ready.into_iter();
        pipes.retain_mut(|pipe| {
            let copied = if ready.next() == Some(true) {
                pipe.copy(&mut buffer, recording)
            } else {
                Some(0)
            };
            if until.is_some() {
                bytes_after_exit += copied.unwrap_or(0);
            }
            copied.is_some()
        });
    }
    for pipe in pipes {
        recording.relay.forward_with_cat(pipe.stream, pipe.from);
    }
}
