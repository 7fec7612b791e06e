//! Decides once per store whether requests must look for records under legacy names.
//!
//! A store that is empty at its first request with a key can never have such records. The table
//! then stores a permanent *marker* record, which tells all later processes so. A store that has
//! records but no marker is searched for good, because some records never expire.
//!
//! Every failure errs towards searching: a marker that is lost, or that another process hasn't
//! written yet, costs reads but hides no record.

use std::sync::Arc;
use std::time::Instant;

use crate::error::Error;
use crate::idempotency::internal::{Lane, PERMANENT_TTL, StoreTable, internal_claim};
use crate::platform::clock;
use crate::store::{Claimed, Held, RecordKey, Response, Store, Token};

const MARKER_SCOPE: &[u8] = b"\0onceflight: formats";
const MARKER_KEY: &[u8] = b"no legacy HTTP names";

/// What a store contains, as far as legacy names are concerned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contents {
    /// The store has no records, and the caller must mark it.
    Empty,
    /// The store has no legacy names.
    Marked,
    /// The store may have legacy names.
    Unmarked,
}

/// Returns `false` if the table knows that its store has no legacy names. This never calls the
/// store.
pub(crate) fn may_have_legacy_names(table: &StoreTable) -> bool {
    !table.is_in_memory() && table.has_legacy_names.get() != Some(&false)
}

/// Inspects the table's store, unless the table has already done so. Only one caller gets `Empty`.
pub(crate) fn inspect_once(table: &StoreTable, deadline: Instant) -> Contents {
    if table.has_legacy_names.get().is_none() {
        // The request keeps half of its time, because its own record may be on another server than
        // the marker. After an error, the next request asks again.
        let now = Instant::now();
        let deadline = now + deadline.saturating_duration_since(now) / 2;
        if let Ok(contents) = inspect(&*table.store, deadline)
            && table.has_legacy_names.set(contents == Contents::Unmarked).is_ok()
        {
            return contents;
        }
    }
    if may_have_legacy_names(table) { Contents::Unmarked } else { Contents::Marked }
}

/// Marks the table's store on a worker, because the caller's transaction may hold SQLite's write
/// lock. Call this after the request's claim: an SQLite transaction that has only read so far can't
/// write once another connection has written.
pub(crate) fn mark_later(table: &StoreTable) {
    let store = Arc::clone(&table.store);
    let timeout = table.config().store_timeout;
    table.pool.run_unless_closed(Lane::Settle, move || {
        let _ = write_marker(&*store, clock::instant_after(timeout));
    });
}

/// Marks a store if it is new. The proxy calls this before it stores a record of its own, which
/// would make a new store look like an old one.
///
/// # Errors
/// Those of the store.
pub fn mark_if_new(store: &dyn Store, deadline: Instant) -> Result<(), Error> {
    match inspect(store, deadline)? {
        Contents::Empty => write_marker(store, deadline),
        Contents::Marked | Contents::Unmarked => Ok(()),
    }
}

fn inspect(store: &dyn Store, deadline: Instant) -> Result<Contents, Error> {
    let is_marked = || store.read(&marker(), deadline).map(|record| record.is_some());
    if is_marked()? {
        return Ok(Contents::Marked);
    }
    if store.is_empty(deadline).unwrap_or(false) {
        return Ok(Contents::Empty);
    }
    // Somebody else may have written the marker since the first read.
    Ok(if is_marked()? { Contents::Marked } else { Contents::Unmarked })
}

fn marker() -> RecordKey {
    RecordKey::new(MARKER_SCOPE, MARKER_KEY).expect("the scope is within the length limit")
}

/// Writes the marker unless it exists. If this process dies after the claim, the unfinished record
/// still serves as the marker. It has no lease, so it never awaits an operator's decision.
fn write_marker(store: &dyn Store, deadline: Instant) -> Result<(), Error> {
    let key = marker();
    let token = Token::draw()?;
    if let Claimed::Lead(grant) = store.claim(&key, &internal_claim(token, None, None), deadline)? {
        let held = Held { token, epoch: grant.epoch };
        let _ = store.complete(&key, held, &Response::new(0, b""), PERMANENT_TTL, deadline)?;
    }
    Ok(())
}
