//! Gives a table's size limit to its store.

use std::sync::Arc;

use super::Store;
use super::api::size_limit::SizeLimit;
use crate::error::{Error, ErrorKind};

/// Returns the store for a table with this limit.
pub(crate) fn with_size_limit(
    store: Arc<dyn Store>,
    limit: Option<&Arc<SizeLimit>>,
) -> Result<Arc<dyn Store>, Error> {
    #[cfg(feature = "sqlite")]
    if let Some(file) = (&*store as &dyn std::any::Any).downcast_ref::<super::SqliteStore>()
        && let Some(limited) = file.for_table(limit)?
    {
        return Ok(Arc::new(limited));
    }
    if limit.is_none() {
        return Ok(store);
    }
    let detail = "max_completed_bytes applies only to in-memory tables and to SQLite; remove the \
        option, and limit the size of this store with completed_ttl";
    Err(Error::new(ErrorKind::Invalid, detail))
}
