//! Why a statement has no result, and what that means for its connection and its caller.

use std::path::Path;

use rusqlite::{ErrorCode, OpenFlags, ffi};

use crate::error::{Error, ErrorKind};
use crate::store::pool::ConnectionFailure;

/// A connection is one thread's at a time, so SQLite needn't lock it.
pub(crate) const FLAGS: OpenFlags =
    OpenFlags::SQLITE_OPEN_READ_WRITE.union(OpenFlags::SQLITE_OPEN_NO_MUTEX);

/// Why a statement has no result.
pub(crate) enum SqliteFault {
    Sqlite(rusqlite::Error),
    /// What was read can't be used; the connection can.
    Ours(Error),
}

pub(super) fn is_busy(error: &rusqlite::Error) -> bool {
    matches!(error.sqlite_error_code(), Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked))
}

/// A reader would write, and somebody has written since it began.
fn is_stale(error: &rusqlite::Error) -> bool {
    error.sqlite_error().is_some_and(|error| error.extended_code == ffi::SQLITE_BUSY_SNAPSHOT)
}

impl From<rusqlite::Error> for SqliteFault {
    fn from(error: rusqlite::Error) -> Self {
        Self::Sqlite(error)
    }
}

impl From<Error> for SqliteFault {
    fn from(error: Error) -> Self {
        Self::Ours(error)
    }
}

impl SqliteFault {
    /// The same for a transaction that had read before it would write: SQLite doesn't let it wait for another writer.
    pub fn of_a_reader(self) -> Self {
        match self {
            Self::Sqlite(error) if is_busy(&error) && !is_stale(&error) => {
                Self::Ours(Error::store(format!(
                    "{error}; the transaction had read before it claimed the key, so it can't wait for another writer; begin it with \
                     BEGIN IMMEDIATE (rusqlite: TransactionBehavior::Immediate)"
                )).with_source(error))
            }
            fault => fault,
        }
    }

    /// What a connection is worth after it: one to a file that can't be read, or is somebody else's by
    /// now, is opened anew.
    pub(super) fn failure(self, path: &Path) -> ConnectionFailure {
        let refused = match &self {
            Self::Ours(_) => true,
            Self::Sqlite(error) => {
                is_busy(error)
                    || matches!(
                        error.sqlite_error_code(),
                        Some(ErrorCode::DiskFull | ErrorCode::TooBig)
                    )
            }
        };
        let error = self.at(path);
        if refused { ConnectionFailure::Refused(error) } else { ConnectionFailure::Broken(error) }
    }

    /// What to tell the caller.
    pub(crate) fn at(self, path: &Path) -> Error {
        let error = match self {
            Self::Ours(error) => return error,
            Self::Sqlite(error) => error,
        };
        let advice = match error.sqlite_error_code() {
            Some(ErrorCode::TooBig) => {
                return Error::new(
                    ErrorKind::TooLarge,
                    "the data has more than a billion bytes, which SQLite can't store; make it smaller",
                ).with_source(error);
            }
            Some(ErrorCode::DatabaseBusy) if is_stale(&error) => {
                "another connection has changed what this transaction had read; begin it with BEGIN IMMEDIATE (rusqlite: TransactionBehavior::Immediate)"
            }
            Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => {
                "another connection held the write lock until the deadline; look for a long transaction"
            }
            Some(ErrorCode::DiskFull) => "make room on the disk",
            Some(ErrorCode::ReadOnly | ErrorCode::PermissionDenied) => {
                "this user must be able to write to the file and to its directory"
            }
            Some(ErrorCode::CannotOpen) => {
                "check that its directory exists, and that this user may write there"
            }
            Some(ErrorCode::NotADatabase) => {
                "this is no SQLite database, or an encrypted one; use another file"
            }
            Some(ErrorCode::DatabaseCorrupt) => "restore it from a backup",
            _ => "see SQLite's documentation of that error",
        };
        Error::store(format!("{}: {error}; {advice}", path.display())).with_source(error)
    }
}
