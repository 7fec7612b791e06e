//! The *spool*: a file with the complete output of a run, for followers on the same machine. Each
//! follower reads at its own pace, so none can slow the job down.
//!
//! The leader holds a lock on the file for as long as the leader's process runs. The output is
//! followed by a chunk with the exit code, and by a chunk that confirms that the result is stored.
//! If the spool is missing or incomplete, followers read the output from the store, so a failure to
//! write the spool is not an error.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::output::{Chunk, Head, Printer, Stream};
use super::record::Run;
use super::system;
use crate::state_directory;

/// The kinds of the last two chunks.
const EXIT: u8 = 3;
const SETTLED: u8 = 4;

/// The maximum size of a spool in bytes.
const MAX_SIZE: u64 = 1 << 30;

fn directory() -> io::Result<PathBuf> {
    Ok(state_directory::path()?.join("output"))
}

fn is_locked(file: &File) -> bool {
    matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))
}

/// The default writer has no file and discards everything.
#[derive(Default)]
pub struct SpoolWriter {
    file: Option<(File, PathBuf)>,
    /// The remaining capacity, or `None` after a chunk has been dropped.
    capacity: Option<u64>,
}

impl SpoolWriter {
    pub fn create(run: &Run) -> io::Result<Self> {
        let directory = directory()?;
        state_directory::make_private(&directory)?;
        remove_orphans(&directory)?;
        let path = directory.join(&run.id);
        let file = File::create_new(&path)?;
        file.lock()?;
        // Most of the free space is left for the job.
        let capacity = MAX_SIZE.min(system::free_space(file.as_fd())? / 4);
        Ok(Self { file: Some((file, path)), capacity: Some(capacity) })
    }

    pub fn push(&mut self, stream: Stream, at: u64, bytes: &[u8]) {
        self.write(stream as u8, at, bytes);
    }

    pub fn end(&mut self, code: u8) {
        self.write(EXIT, 0, &[code]);
    }

    /// Records that the result is stored, or that the leader has given up on the store.
    pub fn settle(&mut self) {
        self.write(SETTLED, 0, &[]);
    }

    fn write(&mut self, kind: u8, at: u64, content: &[u8]) {
        let (Some((file, _)), Some(capacity)) = (&mut self.file, self.capacity) else { return };
        let mut chunk = Vec::with_capacity(Head::LEN + content.len());
        Head::encode(kind, at, content, &mut chunk);
        self.capacity =
            capacity.checked_sub(chunk.len() as u64).filter(|_| file.write_all(&chunk).is_ok());
    }
}

impl Drop for SpoolWriter {
    fn drop(&mut self) {
        let _ = self.file.as_ref().map(|(_, path)| fs::remove_file(path));
    }
}

/// Removes the spools of killed leaders. Recent files are skipped, because their leaders might not
/// have locked them yet.
fn remove_orphans(directory: &Path) -> io::Result<()> {
    const MIN_AGE: Duration = Duration::from_secs(10);
    for entry in fs::read_dir(directory)?.flatten() {
        let changed = entry.metadata().and_then(|info| info.modified());
        if changed.is_ok_and(|changed| changed.elapsed().is_ok_and(|age| age > MIN_AGE))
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
    /// Returns `None` if the run has ended, or belongs to another user or machine.
    pub fn open(run: &Run) -> Option<Self> {
        let file = File::open(directory().ok()?.join(&run.id)).ok().filter(is_locked)?;
        Some(Self { file, read: 0, code: None, is_settled: false })
    }

    pub fn has_leader(&self) -> bool {
        is_locked(&self.file)
    }

    /// Shows the new output, or skips it if there is no printer. Returns the exit code if the spool
    /// has it, unless the leader was killed before it stored the result.
    pub fn show(&mut self, mut printer: Option<&mut Printer>) -> io::Result<Option<u8>> {
        let has_leader = self.has_leader();
        while let Some((head, bytes)) = self.next() {
            match Stream::from_kind(head.kind) {
                Some(stream) => {
                    if let Some(printer) = &mut printer {
                        printer.show(&Chunk { stream, at: head.at, bytes })?;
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
        let head = Head::decode(&head)?;
        let from = self.read + Head::LEN as u64;
        let mut bytes = vec![0; head.len];
        self.file.read_exact_at(&mut bytes, from).ok()?;
        self.read = from + head.len as u64;
        Some((head, bytes))
    }
}
