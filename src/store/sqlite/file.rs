//! The shared state of an open file: its connections, and the idempotency tables that use the file.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::connection::{Db, FileInfo};
use super::registry;
use super::writer::Writer;
use crate::platform::sync::{AtomicUsize, Mutex};
use crate::store::pool::Pool;

pub(super) struct File {
    pub writer: Writer,
    pub readers: Pool<Db>,
    pub info: Arc<FileInfo>,
    /// Purges have scanned for lost leads up to this epoch.
    pub scan_cursor: Mutex<i64>,
    /// The number of idempotency tables that use the file.
    pub tables: AtomicUsize,
    /// Must be dropped after the connections.
    pub _registration: registry::Registration,
}

/// A guard that an idempotency table holds while it uses the file. Dropping the last guard closes
/// the connections, which are reopened if the store is used again.
pub(crate) struct UsageGuard(pub(super) Arc<File>);

impl Drop for UsageGuard {
    fn drop(&mut self) {
        let file = &self.0;
        if file.tables.fetch_sub(1, Ordering::Relaxed) == 1 && file.readers.check_fork().is_ok() {
            file.readers.close_idle();
            file.writer.close_idle();
        }
    }
}
