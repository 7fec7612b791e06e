//! Checks that `synchronous_commit` is not off, because a crash of the server would then lose its
//! latest commits. See `common/durability.rs`.
//!
//! The store does not override the setting in its sessions, because every write of a cache would
//! then wait for the disk.

use std::time::Instant;

use super::PostgresStore;
use crate::error::Error;
use crate::store::common::durability::rejection;

/// The condition under which a session's commits are on disk when they are acknowledged.
pub(super) const IS_DURABLE: &str = "current_setting('synchronous_commit') <> 'off'";

const REMEDY: &str = "Turn it on for the server, or add options=-csynchronous_commit%3Don to the \
    parameters of the URL";

/// Returns `Invalid` unless the store's sessions commit synchronously, or the URL accepts that.
pub(super) fn check(store: &PostgresStore, deadline: Instant) -> Result<(), Error> {
    let PostgresStore { server, pool, .. } = store;
    if server.allow_volatile || server.durability.is_confirmed() {
        return Ok(());
    }
    let query = format!("SELECT {IS_DURABLE}");
    let rows = pool.with(deadline, |connection| connection.query(&query, deadline))?;
    if !rows.first().is_some_and(|row| row.get(0)) {
        return Err(rejection(&format!("{} has synchronous_commit=off", server.name), REMEDY));
    }
    server.durability.confirm();
    // A session keeps the setting that its role or database had at the login.
    pool.close_idle();
    Ok(())
}
