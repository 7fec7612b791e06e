//! Classifies Postgres errors and adds advice to them. See `sql/retry.rs` for the retry policy.

use std::io;

use tokio_postgres::error::{DbError, Severity, SqlState};

use crate::error::{Error, ErrorKind};
#[cfg(feature = "tls")]
use crate::store::net::tls;
use crate::store::net::trust;
use crate::store::pool::ConnectionFailure;
use crate::store::sql::retry::SqlFault;

/// Classifies the driver's error for a request to `server`, and keeps that error as the source.
pub(super) fn explain(server: &str, error: tokio_postgres::Error) -> SqlFault {
    match why_untrusted(&error) {
        Some(why) => untrusted(server, trust::untrusted(why)),
        None => classify(server, &error).with_source(error),
    }
}

/// Creates the fault for a `cause` from [`trust`].
pub(super) fn untrusted(server: &str, cause: io::Error) -> SqlFault {
    SqlFault::broken(Error::store(format!("{server} can't be used: {cause}"))).with_source(cause)
}

fn why_untrusted(error: &tokio_postgres::Error) -> Option<String> {
    #[cfg(feature = "tls")]
    if tls::is_bad_certificate(error) {
        return tls::explain(error);
    }
    (cause(error) == "server does not support TLS").then(|| {
        "it has no TLS; set ssl = on there, or make sslmode=disable the URL's only TLS parameter".into()
    })
}

fn classify(server: &str, error: &tokio_postgres::Error) -> SqlFault {
    let Some(db_error) = error.as_db_error() else {
        #[cfg(feature = "tls")]
        if let Some(why) = tls::explain(error) {
            let text = format!("there is no TLS connection to {server}: {why}");
            return SqlFault::broken(Error::store(text));
        }
        return SqlFault::connection_lost(server, cause(error));
    };
    let text = format!("{server}: {}{}", db_error.message(), advice(db_error.code()));
    match *db_error.code() {
        SqlState::T_R_SERIALIZATION_FAILURE | SqlState::T_R_DEADLOCK_DETECTED => {
            SqlFault::Conflict(Error::store(text))
        }
        SqlState::LOCK_NOT_AVAILABLE | SqlState::QUERY_CANCELED => {
            SqlFault::Locked(Error::new(ErrorKind::Timeout, text))
        }
        SqlState::CANNOT_CONNECT_NOW => SqlFault::broken(Error::unavailable(text)), // The server is starting up.
        _ if rejects_login(db_error) => {
            SqlFault::broken(Error::store(text).with_login_rejected(true))
        }
        _ if breaks_connection(db_error) => SqlFault::broken(Error::store(text)),
        _ => SqlFault::Failed(ConnectionFailure::Rejected(Error::store(text))),
    }
}

/// Returns the message of the innermost error, because the outer ones are generic.
fn cause(error: &tokio_postgres::Error) -> String {
    let mut inner: &dyn std::error::Error = error;
    while let Some(source) = inner.source() {
        inner = source;
    }
    inner.to_string()
}

fn breaks_connection(db_error: &DbError) -> bool {
    matches!(db_error.parsed_severity(), Some(Severity::Fatal | Severity::Panic))
        || *db_error.code() == SqlState::READ_ONLY_SQL_TRANSACTION
}

fn rejects_login(db_error: &DbError) -> bool {
    match *db_error.code() {
        SqlState::INVALID_PASSWORD | SqlState::INVALID_AUTHORIZATION_SPECIFICATION => true,
        // PgBouncer uses this one code for all of its own errors.
        SqlState::PROTOCOL_VIOLATION => db_error.message().contains("authentication failed"),
        _ => false,
    }
}

const READ_ONLY: &str = "; this server is a standby, or set to read-only; name the primary, or all servers and target_session_attrs=read-write";

/// Returns whether the server rejected a statement because it is read-only.
pub(super) fn is_read_only(error: &Error) -> bool {
    error.to_string().contains(READ_ONLY)
}

fn advice(code: &SqlState) -> &'static str {
    match *code {
        SqlState::READ_ONLY_SQL_TRANSACTION => READ_ONLY,
        SqlState::UNDEFINED_TABLE
        | SqlState::UNDEFINED_OBJECT
        | SqlState::UNDEFINED_FUNCTION
        | SqlState::INVALID_SCHEMA_NAME => {
            "; the tables were dropped or moved; open the store again to recreate them or get a diagnosis"
        }
        // The unique index on `id` is missing. Claims fail without it, so no duplicate lead has
        // been granted.
        SqlState::INVALID_COLUMN_REFERENCE => {
            "; onceflight_records lacks its primary key, as after a restore of the table alone; open the store again to create it"
        }
        SqlState::UNIQUE_VIOLATION => {
            "; while the table had no primary key, two callers have led this key; check the effects of both, and delete one of its rows"
        }
        SqlState::INSUFFICIENT_PRIVILEGE => {
            "; this role needs USAGE on the schema, SELECT on onceflight_schema, SELECT, INSERT, UPDATE and DELETE on onceflight_records, and USAGE and UPDATE on the sequence onceflight_epochs; the first role to open the store needs CREATE on the schema"
        }
        SqlState::TOO_MANY_CONNECTIONS => {
            "; raise max_connections there, or lower each store's limit with ?max_connections=2 in its URL"
        }
        SqlState::INVALID_AUTHORIZATION_SPECIFICATION => {
            "; check pg_hba.conf there: it may require TLS (sslmode=require in the URL), or a client certificate (sslcert and sslkey)"
        }
        SqlState::DISK_FULL => "; free disk space on the server, and try again",
        SqlState::LOCK_NOT_AVAILABLE | SqlState::QUERY_CANCELED => {
            "; another transaction holds this key; try again, or raise lock_timeout or statement_timeout"
        }
        SqlState::T_R_SERIALIZATION_FAILURE | SqlState::T_R_DEADLOCK_DETECTED => {
            "; run the transaction again"
        }
        _ => "",
    }
}
