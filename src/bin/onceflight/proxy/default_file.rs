//! The SQLite file of a proxy without `--store`.
//!
//! Each pair of `--backend` and `--backend-host` has its own file, because clients may reach two
//! sites under one host name, and send both the same key.
//!
//! Up to 0.2.0, all proxies of a backend used one *common file*, which now belongs to the proxy
//! without `--backend-host`. Its records don't say which proxy wrote them, so every other proxy
//! starts its own file with a copy of them all. A row of `onceflight_meta` names the last such
//! record, so that later ones are never copied. Without that row, all records are common.

use std::error::Error as StdError;
use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use http::HeaderValue;
use onceflight::idempotency::Builder;
use onceflight::store::SqliteStore;
use onceflight::{Error, Fingerprint, IdempotencyTable};
use rusqlite::{Connection, OpenFlags};

use crate::state_directory;

const FIND_COMMON_END: &str = "SELECT 1 FROM onceflight_meta WHERE name = 'last common epoch'";

const END_COMMON_RECORDS: &str = "INSERT OR IGNORE INTO onceflight_meta
    SELECT 'last common epoch', ifnull(max(epoch), 0) FROM onceflight_records";

/// The condition for a common record.
const IS_COMMON: &str =
    "epoch <= ifnull((SELECT value FROM onceflight_meta WHERE name = 'last common epoch'), epoch)";

/// Returns the file's name. A change to this function would hide stored keys.
pub fn name(backend: &str, host: Option<&HeaderValue>) -> String {
    let backend = backend.trim_end_matches('/').as_bytes();
    let host = host.map(|host| host.as_bytes().to_ascii_lowercase());
    format!("proxy-{}.db", Fingerprint::of([backend].into_iter().chain(host.as_deref())))
}

/// Opens the table over the file, and returns the file's URL too.
pub fn open(
    backend: &str,
    host: Option<&HeaderValue>,
    max_bytes: usize,
    table: Builder,
) -> Result<(IdempotencyTable, String), Error> {
    let own_name = name(backend, host);
    let url = state_directory::prepare_store(&own_name)?;
    let directory = state_directory::path().map_err(|error| Error::store(error.to_string()))?;
    let common = directory.join(name(backend, None));
    if host.is_some() {
        copy_common_records(&directory, &common, &directory.join(own_name)).map_err(|error| {
            Error::store(format!("the keys in {} cannot be copied: {error}", common.display()))
        })?;
    }
    let table = table.over(Arc::new(SqliteStore::open(&url)?.bounded(max_bytes)))?;
    if host.is_none()
        && let Err(error) = end_common_records(&common)
    {
        log::warn!(
            "until this proxy is restarted, a new one with --backend-host would copy its keys: \
             {error}"
        );
    }
    Ok((table, url))
}

/// Names the last common record, unless an earlier start has done so.
fn end_common_records(common: &Path) -> rusqlite::Result<()> {
    let file = connect(common)?;
    // Even an ignored insert waits for the write lock, and the proxy serves no page meanwhile.
    if !file.prepare(FIND_COMMON_END)?.exists([])? {
        file.execute(END_COMMON_RECORDS, [])?;
    }
    Ok(())
}

/// Creates the file `own` with the common records, unless it exists or there are none.
fn copy_common_records(
    directory: &Path,
    common: &Path,
    own: &Path,
) -> Result<(), Box<dyn StdError>> {
    if own.try_exists()? || !common.try_exists()? {
        return Ok(());
    }
    // Without the lock, a second process could replace the file that the first one already uses.
    let directory = File::open(directory)?;
    directory.lock()?;
    let source = connect(common)?;
    if own.try_exists()? || !has_common_records(&source)? {
        return Ok(());
    }
    // The copy gets its name only when it is complete, so that a crash can't hide any record.
    let partial = own.with_extension("partial");
    let file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
    source.execute("VACUUM INTO ?1", [partial.to_string_lossy()])?;
    let delete_others = format!("DELETE FROM onceflight_records WHERE NOT ({IS_COMMON})");
    connect(&partial)?.execute(&delete_others, [])?;
    file.sync_all()?;
    fs::rename(&partial, own)?;
    directory.sync_all()?;
    log::info!("the keys that an earlier release kept in {} were copied", common.display());
    Ok(())
}

fn has_common_records(file: &Connection) -> rusqlite::Result<bool> {
    let query = format!("SELECT 1 FROM onceflight_records WHERE {IS_COMMON}");
    Ok(file.table_exists(None, "onceflight_records")? && file.prepare(&query)?.exists([])?)
}

fn connect(file: &Path) -> rusqlite::Result<Connection> {
    Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_WRITE)
}
