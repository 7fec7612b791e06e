//! Passes the job's output on to our own streams, on a thread of its own.
//!
//! A slow reader, such as a pager, slows a running job down, as it would without us. It can't delay or shorten the result of a job that
//! has ended. A reader that has gone changes nothing for the job: other commands want its result.

use std::fs::File;
use std::io;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use super::exit::say;
use super::output::{self, Stream};

/// So many pieces a running job can be ahead of our reader.
const AHEAD: usize = 4;

enum Item {
    Piece(Vec<u8>),
    /// A tap that a program in the background keeps open.
    Rest(File),
}

enum Room {
    OnePiece,
    Unlimited,
}

pub struct Relay {
    items: Sender<(Stream, Item)>,
    /// `None`: there is no limit any more.
    room: Option<Receiver<Room>>,
    more_room: Sender<Room>,
    has_failed: Receiver<bool>,
}

impl Relay {
    pub fn start() -> io::Result<Self> {
        let streams = [Stream::Out.open()?, Stream::Err.open()?];
        let (items, to_write) = mpsc::channel();
        let (more_room, room) = mpsc::channel();
        let (end, has_failed) = mpsc::channel();
        for _ in 0..AHEAD {
            let _ = more_room.send(Room::OnePiece);
        }
        let written = more_room.clone();
        thread::Builder::new().spawn(move || end.send(write(streams, to_write, &written)))?;
        Ok(Self { items, room: Some(room), more_room, has_failed })
    }

    /// While the job runs, this waits for a slow reader.
    pub fn push(&mut self, stream: Stream, bytes: &[u8]) {
        let _ = self.items.send((stream, Item::Piece(bytes.into())));
        self.room.take_if(|room| !matches!(room.recv(), Ok(Room::OnePiece)));
    }

    /// After a call of the result, `push` waits no more.
    pub fn on_end(&self) -> impl FnOnce() + use<> {
        let more_room = self.more_room.clone();
        move || _ = more_room.send(Room::Unlimited)
    }

    /// A server that the job has started would die of its next line if nobody read it.
    pub fn leave_to_cat(&self, stream: Stream, tap: File) {
        let _ = self.items.send((stream, Item::Rest(tap)));
    }

    /// Waits for our reader for so long at most. False: it lacks something, and hasn't gone.
    pub fn finish(self, limit: Duration) -> bool {
        drop(self.items);
        self.has_failed.recv_timeout(limit) == Ok(false)
    }
}

/// Returns whether a write has failed. As in `| head`, a closed pipe is no failure.
fn write(streams: [File; 2], items: Receiver<(Stream, Item)>, written: &Sender<Room>) -> bool {
    let [mut out, mut err] = streams.map(Some);
    let mut has_failed = false;
    for (stream, item) in items {
        let to = if stream == Stream::Out { &mut out } else { &mut err };
        match item {
            Item::Piece(bytes) => {
                if let Some(Err(error)) = to.as_ref().map(|to| output::write_all(to, &bytes)) {
                    *to = None;
                    if error.kind() != io::ErrorKind::BrokenPipe {
                        has_failed = true;
                        say(error);
                    }
                }
                let _ = written.send(Room::OnePiece);
            }
            Item::Rest(tap) => {
                let to = to.as_ref().and_then(|to| to.try_clone().ok());
                let to = to.map_or_else(Stdio::null, Stdio::from);
                let _ = Command::new("cat").stdin(tap).stdout(to).stderr(Stdio::null()).spawn();
            }
        }
    }
    has_failed
}
