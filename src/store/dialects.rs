//! Maps a database name to its SQL dialect.

use super::sql::caller::{Dialect, Steps};
use crate::error::{Error, ErrorKind};

impl Steps {
    pub fn new(database: &str, operation: &str) -> Result<Self, Error> {
        Self::of(dialect(database)?, operation)
    }
}

fn dialect(name: &str) -> Result<&'static Dialect, Error> {
    match name {
        #[cfg(feature = "sqlite")]
        "sqlite" => Ok(&super::sqlite::dialect::DIALECT),
        #[cfg(feature = "postgres")]
        "postgres" | "postgresql" | "pgsql" => Ok(&super::postgres::dialect::DIALECT),
        #[cfg(feature = "mysql")]
        "mysql" | "mariadb" => Ok(&super::mysql::dialect::DIALECT),
        _ => Err(Error::new(
            ErrorKind::Unsupported,
            format!(
                "this build has no steps for the database {name}; use sqlite, postgres or mysql"
            ),
        )),
    }
}
