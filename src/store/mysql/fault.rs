//! Classifies MySQL errors and adds advice to them. See `sql/retry.rs` for the retry policy.

use std::io::ErrorKind::{TimedOut, Unsupported};

use mysql_common::packets::ServerError;

use super::wire::WireError;
use crate::error::{Error, ErrorKind};
use crate::store::pool::ConnectionFailure;
use crate::store::sql::retry::SqlFault;

/// Error codes for denied access, a blocked host, an expired password and a locked account.
const LOGIN_REJECTED: [u16; 10] = [1044, 1045, 1129, 1130, 1698, 1862, 3118, 3955, 4150, 4151];

/// Classifies a failed request to `server`.
pub(super) fn explain(server: &str, wire_error: WireError) -> SqlFault {
    let error = match wire_error {
        WireError::Rejected(error) => return classify_rejection(server, &error),
        WireError::Lost(error) => error,
    };
    let fault = match error.kind() {
        TimedOut => SqlFault::timed_out(server),
        Unsupported => SqlFault::broken(Error::store(format!("{server} can't be used: {error}"))),
        _ => SqlFault::connection_lost(server, &error),
    };
    fault.with_source(error)
}

/// Classifies an error packet by its code, as listed in the MySQL and MariaDB manuals.
pub(super) fn classify_rejection(server: &str, error: &ServerError<'_>) -> SqlFault {
    let code = error.error_code();
    let text = if code == 1690 {
        // `sql/may_lead.sql` rejects a claim by causing this out-of-range error.
        format!(
            "{server} received this claim after its deadline, or is read-only; try again, and check its read_only"
        )
    } else {
        format!("{server}: {}{}", error.message_str(), advice(code))
    };
    let fault = match code {
        // A deadlock, or a certification conflict in Galera or Group Replication.
        1213 | 3101 => SqlFault::Conflict(Error::store(text)),
        1205 | 1317 | 1969 | 3024 | 3572 => SqlFault::Locked(Error::new(ErrorKind::Timeout, text)),
        // The node has not joined its cluster yet.
        1047 => SqlFault::broken(Error::unavailable(text)),
        // The server is stopping, closed the connection or is read-only, or a claim was late.
        1040 | 1053 | 1226 | 1152..=1161 | 1203 | 1290 | 1690 | 1792 | 1836 | 1927 | 4031 => {
            SqlFault::broken(Error::store(text))
        }
        _ => {
            let error = Error::store(text).with_login_rejected(LOGIN_REJECTED.contains(&code));
            SqlFault::Failed(ConnectionFailure::Rejected(error))
        }
    };
    fault.with_source(mysql::Error::MySqlError(error.clone().into()))
}

/// Returns the error that replaces a lock `timeout` if the whole table is locked.
pub(super) fn table_locked(server: &str, timeout: &Error) -> Error {
    let detail = format!(
        "{server}: the table of onceflight is locked, as by a backup or a migration; try again \
         when that has ended"
    );
    Error::store(detail).with_source_of(timeout)
}

fn advice(code: u16) -> &'static str {
    match code {
        1040 | 1203 | 1226 => {
            "; raise max_connections there, or lower each store's limit with ?max_connections=2 in its URL"
        }
        1044 | 1142 | 1227 | 1370 | 1410 => PRIVILEGES,
        1045 | 1698 => "; check user and password in the URL",
        1049 => "; create the database, or name another one in the URL",
        1146 => {
            "; the tables were dropped; open the store again to recreate them or get a diagnosis"
        }
        1021 | 1030 | 1114 => "; free disk space on the server, and try again",
        1205 | 1317 | 1969 | 3024 | 3572 => "; another transaction holds this key; try again",
        1213 | 3101 => "; run the transaction again",
        1020 => "; run the transaction again, and claim before it reads anything",
        1153 => "; raise max_allowed_packet there",
        1290 | 1792 | 1836 => READ_ONLY,
        1461 => "; raise max_prepared_stmt_count there",
        1665 => "; set binlog_format to ROW or MIXED there",
        _ => "",
    }
}

const PRIVILEGES: &str = "; this user needs SELECT, INSERT, UPDATE and DELETE on the database, and the first user to open the store also needs CREATE, INDEX and CREATE ROUTINE";

/// Returns whether the server rejected a statement for lack of privileges.
pub(super) fn is_access_denied(error: &Error) -> bool {
    error.to_string().contains(PRIVILEGES)
}

/// Advice for a server that rejects writes.
pub(super) const READ_ONLY: &str = "; this server is a replica, or set to read-only; name the primary, or all servers with commas between them";
