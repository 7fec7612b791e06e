//! A file with all the output of a run, for followers on its machine. Each reads at its own pace, and none can hold the job up.
//!
//! The leader locks the file while it lives. After the output, one piece has the exit code, and a last one says that the store has it. Without
//! a spool, or beyond its end, followers show what the store has, so no failure here is an error.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::output::{Head, Piece, Screen, Stream};
use super::record::Run;
use super::{slot, system};

/// The kinds of the last two pieces.
const EXIT: u8 = 3;
const SETTLED: u8 = 4;

/// So many bytes a spool has at most.
const MOST: u64 = 1 << 30;

fn directory() -> io::Result<PathBuf> {
    Ok(slot::state_directory()?.join("output"))
}

fn is_locked(file: &File) -> bool {
    matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))
}

/// The default one has no file, and writes nothing.
#[derive(Default)]
pub struct SpoolWriter {
    file: Option<(File, PathBuf)>,
    /// `None` once a piece is missing.
    room: Option<u64>,
}

impl SpoolWriter {
    pub fn create(run: &Run) -> io::Result<Self> {
        let directory = directory()?;
        slot::make_private(&directory)?;
        sweep(&directory)?;
        let path = directory.join(&run.id);
        let file = File::create_new(&path)?;
        file.lock()?;
        // The job may need the disk more.
        let room = MOST.min(system::free_space(file.as_fd())? / 4);
        Ok(Self { file: Some((file, path)), room: Some(room) })
    }

    pub fn push(&mut self, stream: Stream, at: u64, bytes: &[u8]) {
        self.write(stream as u8, at, bytes);
    }

    pub fn end(&mut self, code: u8) {
        self.write(EXIT, 0, &[code]);
    }

    /// The store has the result, or has been away for too long.
    pub fn settle(&mut self) {
        self.write(SETTLED, 0, &[]);
    }

    fn write(&mut self, kind: u8, at: u64, content: &[u8]) {
        let (Some((file, _)), Some(room)) = (&mut self.file, self.room) else { return };
        let mut piece = Vec::with_capacity(Head::LEN + content.len());
        Head::encode(kind, at, content, &mut piece);
        self.room = room.checked_sub(piece.len() as u64).filter(|_| file.write_all(&piece).is_ok());
    }
}

impl Drop for SpoolWriter {
    fn drop(&mut self) {
        let _ = self.file.as_ref().map(|(_, path)| fs::remove_file(path));
    }
}

/// Removes what killed leaders have left. A new file may not be locked yet.
fn sweep(directory: &Path) -> io::Result<()> {
    const NEW: Duration = Duration::from_secs(10);
    for entry in fs::read_dir(directory)?.flatten() {
        let changed = entry.metadata().and_then(|about| about.modified());
        if changed.is_ok_and(|changed| changed.elapsed().is_ok_and(|age| age > NEW))
            && File::open(entry.path()).is_ok_and(|file| !is_locked(&file))
        {
            let _ = fs::remove_file(entry.path());
        }
    }
    Ok(())
}

pub struct SpoolReader {
    file: File,
    read: u64,
    code: Option<u8>,
    pub is_settled: bool,
}

impl SpoolReader {
    /// `None`: the run isn't this user's on this machine, or it is over.
    pub fn open(run: &Run) -> Option<Self> {
        let file = File::open(directory().ok()?.join(&run.id)).ok().filter(is_locked)?;
        Some(Self { file, read: 0, code: None, is_settled: false })
    }

    pub fn has_leader(&self) -> bool {
        is_locked(&self.file)
    }

    /// Shows the new output, or skips it without a screen. Returns the exit code, unless the leader
    /// was killed before it stored the result.
    pub fn show(&mut self, mut screen: Option<&mut Screen>) -> io::Result<Option<u8>> {
        let has_leader = self.has_leader();
        while let Some((head, bytes)) = self.next() {
            match Stream::of(head.kind) {
                Some(stream) => {
                    if let Some(screen) = &mut screen {
                        screen.show(&Piece { stream, at: head.at, bytes })?;
                    }
                }
                None if head.kind == EXIT => self.code = bytes.first().copied(),
                None => self.is_settled |= head.kind == SETTLED,
            }
        }
        Ok(self.code.filter(|_| has_leader || self.is_settled))
    }

    fn next(&mut self) -> Option<(Head, Vec<u8>)> {
        let mut head = [0; Head::LEN];
        self.file.read_exact_at(&mut head, self.read).ok()?;
        let (head, from) = (Head::decode(&head)?, self.read + Head::LEN as u64);
        let mut bytes = vec![0; head.len];
        self.file.read_exact_at(&mut bytes, from).ok()?;
        self.read = from + head.len as u64;
        Some((head, bytes))
    }
}
