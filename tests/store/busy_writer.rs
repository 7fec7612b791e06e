//! A connection that stands in for many processes that write to a SQLite file on a slow disk.

use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rusqlite::Connection;
use test_support::polling::MAX_WAIT;

const COMMIT_INTERVAL: Duration = Duration::from_millis(100);

/// Keeps committing, and takes the write lock again at once. Another writer can get the lock in
/// between, but rarely does.
pub struct BusyWriter {
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl BusyWriter {
    /// Takes the lock, and writes until `duration` has passed or the writer is dropped.
    pub fn start(file: impl AsRef<Path>, duration: Duration) -> Self {
        Self::start_with_stall(file, duration, Duration::ZERO)
    }

    /// Like [`start`](Self::start), but then keeps the lock for `stall` without committing.
    pub fn start_with_stall(file: impl AsRef<Path>, duration: Duration, stall: Duration) -> Self {
        let connection = Connection::open(file).unwrap();
        connection.busy_timeout(MAX_WAIT).unwrap();
        let begin =
            "PRAGMA synchronous = OFF; BEGIN IMMEDIATE; CREATE TABLE IF NOT EXISTS orders (id)";
        connection.execute_batch(begin).unwrap();
        let until = Instant::now() + duration;
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            while Instant::now() < until
                && stopped.recv_timeout(COMMIT_INTERVAL) == Err(RecvTimeoutError::Timeout)
            {
                let commit = "INSERT INTO orders VALUES (1); COMMIT; BEGIN IMMEDIATE";
                connection.execute_batch(commit).unwrap();
            }
            thread::sleep(stall);
        });
        Self { stop, thread: Some(thread) }
    }
}

impl Drop for BusyWriter {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        if let Some(thread) = self.thread.take() {
            thread.join().expect("the writer should not fail");
        }
    }
}
