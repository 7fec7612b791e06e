//! A file that is open: its connections, and the tables that use it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::connection::{Db, FilePlace};
use super::registry;
use super::writer::Writer;
use crate::platform::sync::{AtomicUsize, Mutex};
use crate::store::pool::Pool;

/// A file that is open.
pub(super) struct File {
    pub writer: Writer,
    pub readers: Pool<Db>,
    pub place: Arc<FilePlace>,
    /// Up to which epoch purges have looked for lost leads.
    pub looked_at: Mutex<i64>,
    /// How many tables use it.
    pub tables: AtomicUsize,
    /// Dropped last.
    pub _listing: registry::Listing,
}

/// A table's use of a file. When the last one ends, the file is closed; whoever still has the store opens it again by using it.
pub(crate) struct InUse(pub(super) Arc<File>);

impl Drop for InUse {
    fn drop(&mut self) {
        let file = &self.0;
        if file.tables.fetch_sub(1, Ordering::Relaxed) == 1 && file.readers.check_fork().is_ok() {
            file.readers.close_idle();
            file.writer.close_idle();
        }
    }
}
