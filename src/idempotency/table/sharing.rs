//! Tables of one process that name the same server share one store, with its connections, and one listener.
//!
//! Each table still opens the store for a moment. So each makes the tables that are missing, and hears what the server refuses.
//! Only if the server is full, it goes without that.

use std::sync::Arc;
use std::{env, fs};

use crate::fingerprint::Fingerprint;
use crate::idempotency::watch::{RecordWatch, WeakWatch};
use crate::platform::fork;
use crate::platform::sync::{StaticMutex, static_mutex};
use crate::store::Store;

static OPEN: StaticMutex<Vec<(Fingerprint, WeakWatch)>> = static_mutex!(Vec::new());

/// The store that a table has for this URL.
pub(super) fn store(url: &str) -> Option<Arc<dyn Store>> {
    let name = name_of(url);
    let watch = OPEN.lock().iter().rfind(|(other, _)| *other == name)?.1.clone();
    watch.store()
}

/// The watch, and with it the store, that an open table has for this URL. If there is none, `own` becomes it.
pub(super) fn share(url: &str, own: RecordWatch) -> RecordWatch {
    let name = name_of(url);
    let mut open = OPEN.lock();
    open.retain(|(_, watch)| watch.is_alive());
    let same = open.iter().rfind(|(other, _)| *other == name).map(|(_, watch)| watch.clone());
    same.and_then(|watch| watch.join()).unwrap_or_else(|| {
        open.push((name, own.downgrade()));
        own
    })
}

/// All that says which server is meant, and how to log in there.
fn name_of(url: &str) -> Fingerprint {
    // The child of a fork must not use its parent's connections.
    let mut parts = vec![url.to_owned(), fork::generation().to_string()];
    // These variables complete a Postgres URL.
    let variables = env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"PG"));
    parts.extend(variables.map(|variable| format!("{variable:?}")));
    // A store reads its certificates once. A table that is opened after their renewal needs the new ones.
    let files = url.split(['?', '&']).filter_map(|it| it.strip_prefix("ssl")?.split_once('='));
    let changed = files.filter_map(|(_, file)| fs::metadata(file).ok()?.modified().ok());
    parts.extend(changed.map(|time| format!("{time:?}")));
    Fingerprint::of(parts)
}
