//! Forwards the job's output to this process's streams on a dedicated thread.
//!
//! A slow reader, such as a pager, applies backpressure to a running job, as it would without
//! onceflight. A slow reader cannot delay or truncate the stored result of a finished job. If the
//! reader closes its pipe, the job continues, because other commands need the job's result.

use std::fs::File;
use std::io;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use super::exit::notify;
use super::output::{self, Stream};

/// A running job can get ahead of the reader by at most this many chunks.
const MAX_QUEUED: usize = 4;

enum Item {
    Chunk(Vec<u8>),
    /// An output pipe that a background process keeps open after the job has ended.
    Rest(File),
}

enum Credit {
    OneChunk,
    Unlimited,
}

pub struct Relay {
    items: Sender<(Stream, Item)>,
    /// The flow-control credits, or `None` after backpressure has been disabled.
    credits: Option<Receiver<Credit>>,
    add_credit: Sender<Credit>,
    has_failed: Receiver<bool>,
}

impl Relay {
    pub fn start() -> io::Result<Self> {
        let streams = [Stream::Out.open()?, Stream::Err.open()?];
        let (items, to_write) = mpsc::channel();
        let (add_credit, credits) = mpsc::channel();
        let (end, has_failed) = mpsc::channel();
        for _ in 0..MAX_QUEUED {
            let _ = add_credit.send(Credit::OneChunk);
        }
        let written = add_credit.clone();
        thread::Builder::new().spawn(move || end.send(write(streams, to_write, &written)))?;
        Ok(Self { items, credits: Some(credits), add_credit, has_failed })
    }

    /// Queues a chunk. While the job runs, this blocks if the reader is slow.
    pub fn push(&mut self, stream: Stream, bytes: &[u8]) {
        let _ = self.items.send((stream, Item::Chunk(bytes.into())));
        self.credits.take_if(|credits| !matches!(credits.recv(), Ok(Credit::OneChunk)));
    }

    /// Returns a function that stops `push` from blocking.
    pub fn on_end(&self) -> impl FnOnce() + use<> {
        let add_credit = self.add_credit.clone();
        move || _ = add_credit.send(Credit::Unlimited)
    }

    /// Starts `cat` to keep forwarding one of the job's output pipes. Without a reader, a daemon
    /// that the job has started would get SIGPIPE on its next write.
    pub fn forward_with_cat(&self, stream: Stream, pipe: File) {
        let _ = self.items.send((stream, Item::Rest(pipe)));
    }

    /// Waits up to `limit` for the reader. Returns `false` if a reader that is still open has not
    /// received all output.
    pub fn finish(self, limit: Duration) -> bool {
        drop(self.items);
        self.has_failed.recv_timeout(limit) == Ok(false)
    }
}

/// Returns whether a write failed. A closed pipe, as in `| head`, is not a failure.
fn write(streams: [File; 2], items: Receiver<(Stream, Item)>, written: &Sender<Credit>) -> bool {
    let [mut out, mut err] = streams.map(Some);
    let mut has_failed = false;
    for (stream, item) in items {
        let to = if stream == Stream::Out { &mut out } else { &mut err };
        match item {
            Item::Chunk(bytes) => {
                if let Some(Err(error)) = to.as_ref().map(|to| output::write_all(to, &bytes)) {
                    *to = None;
                    if error.kind() != io::ErrorKind::BrokenPipe {
                        has_failed = true;
                        notify(error);
                    }
                }
                let _ = written.send(Credit::OneChunk);
            }
            Item::Rest(pipe) => {
                let to = to.as_ref().and_then(|to| to.try_clone().ok());
                let to = to.map_or_else(Stdio::null, Stdio::from);
                let _ = Command::new("cat").stdin(pipe).stdout(to).stderr(Stdio::null()).spawn();
            }
        }
    }
    has_failed
}
