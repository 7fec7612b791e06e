//! Shares one store, with its connections, and one listener among the tables of this process that
//! use the same server.
//!
//! Each table still connects briefly when it opens, so that it creates a missing schema and reports
//! a rejected login. A table skips that connection only if the server has reached its connection
//! limit.

use std::sync::Arc;
use std::{env, fs};

use crate::fingerprint::Fingerprint;
use crate::idempotency::remote::listener::{Listener, WeakListener};
use crate::platform::fork;
use crate::platform::sync::{StaticMutex, static_mutex};
use crate::store::Store;

static OPEN: StaticMutex<Vec<(Fingerprint, WeakListener)>> = static_mutex!(Vec::new());

/// Returns the store that an open table uses for this URL.
pub(super) fn store(url: &str) -> Option<Arc<dyn Store>> {
    let id = connection_id(url);
    let listener = OPEN.lock().iter().rfind(|(other, _)| *other == id)?.1.clone();
    listener.store()
}

/// Returns the listener, and with it the store, that an open table uses for this URL. If there is
/// none, `own` is registered and returned.
pub(super) fn share(url: &str, own: Listener) -> Listener {
    let id = connection_id(url);
    let mut open = OPEN.lock();
    open.retain(|(_, listener)| listener.is_alive());
    let same = open.iter().rfind(|(other, _)| *other == id).map(|(_, listener)| listener.clone());
    same.and_then(|listener| listener.join()).unwrap_or_else(|| {
        open.push((id, own.downgrade()));
        own
    })
}

/// Hashes everything that determines the server and the credentials.
fn connection_id(url: &str) -> Fingerprint {
    // The child of a fork must not use its parent's connections.
    let mut parts = vec![url.to_owned(), fork::generation().to_string()];
    // The `PG*` variables supply what a Postgres URL omits.
    let variables = env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"PG"));
    parts.extend(variables.map(|variable| format!("{variable:?}")));
    // A store reads its certificates once. Their modification times are part of the hash. Once a
    // certificate is renewed, the next table to open therefore gets a new store with the new
    // certificate.
    let files = url.split(['?', '&']).filter_map(|it| it.strip_prefix("ssl")?.split_once('='));
    let changed = files.filter_map(|(_, file)| fs::metadata(file).ok()?.modified().ok());
    parts.extend(changed.map(|time| format!("{time:?}")));
    Fingerprint::of(parts)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::idempotency::workers::pool::WorkerPool;
    use crate::store::MemoryStore;

    /// Otherwise a table whose server is full would use the records of another server.
    #[test]
    fn open_store_is_found_only_by_its_own_url() {
        let open = ["test://first", "test://second"].map(|url| {
            let store = Arc::new(MemoryStore::new());
            let listener =
                Listener::new(store, Duration::MAX, Duration::MAX, WorkerPool::default());
            (url, share(url, listener))
        });
        for (url, listener) in &open {
            assert!(Arc::ptr_eq(&store(url).unwrap(), &listener.store()), "{url}");
        }
        assert!(store("test://third").is_none());
    }
}
