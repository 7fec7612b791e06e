//! SQL statements for programs that complete a request in a transaction of their own.

use std::ffi::c_char;

use super::code::{
    CallFailure, ONCEFLIGHT_E_BUFFER, ONCEFLIGHT_E_UNSUPPORTED, ONCEFLIGHT_OK, entry, write_text,
};
use super::key::text;

/// Returns a SQL statement to run on your own connection, so that the record and your rows commit
/// in one transaction. onceflight_steps_new is easier to use.
///
/// `url` names the store, as in onceflight_table_open. `buffer` and `size` are as in
/// onceflight_last_error.
///
/// The statement "schema" creates the tables, for use in a migration, and needs no server. In
/// Postgres, the statement also adds any missing parts to existing tables. In SQLite, run it only
/// on a file that does not have these tables yet.
///
/// **Postgres** has "claim", "complete", "release", "abandon" and "purge". "purge" deletes expired
/// records. A comment in each statement explains its parameters and columns. `$1` is the
/// onceflight_fingerprint of the scope and the key, without a secret. With a full URL, this call
/// queries the server for the schema name and creates missing tables. With "postgres:" alone it
/// contacts no server, and your connection's `search_path` must include the tables.
///
/// **MySQL** ("mysql:") has the same statements, with parameters written as `:name`. No server is
/// contacted. Your connection must use the database that has the tables. "claim" is a CALL, so read
/// all of its results. To run "schema" in the `mysql` client, precede it with `DELIMITER $$`.
///
/// **SQLite** ("sqlite:") needs no path, because this call opens nothing. The first onceflight
/// table that is opened on a file creates the schema. Run all statements in one transaction that
/// starts with BEGIN IMMEDIATE. Your process may also open a onceflight table on the same file, but
/// only on Windows, or on 64-bit Linux with the shared library or the installed archive. In any
/// other configuration, two copies of SQLite can corrupt the file.
///
/// - "connection" turns off automatic WAL checkpoints on your connection, and leaves them to the
///   onceflight tables that have the file open. Run it after opening the connection if your SQLite
///   is older than 3.51.3, because those versions can corrupt the file during a checkpoint.
/// - "look" (`:id :token :fingerprint :following :take_over :boot :now :wall`) reads the record.
///   Check the row's scope and key, because the ID is only a hash. The column `verdict` says what
///   to do. For "vacant", or if there is no row, run "lead" with attempt 1 and a NULL checkpoint.
///   For "succeed", run "lead" with the next attempt number and the row's checkpoint. "held" means
///   that this token already has the lead. "completed" means that `status` and `body` are the
///   response. The verdicts "mismatch", "in progress" and "unknown" are errors.
/// - "lead" (`:id :scope :key :fingerprint :token :attempt :checkpoint :boot :lease_until :ends
///   :keep`) takes the lead and returns the epoch, which is the fence.
/// - "complete" (`:id :token :epoch :status :body :expires`) stores the response. Like "cancel" and
///   "abandon", it changes one row, or none if the lead is stale.
/// - "cancel" (`:id :token :epoch`) ends a lead whose work had no effect.
/// - "abandon" (`:id :token :epoch`) ends a lead if this or an earlier attempt may have taken
///   effect.
/// - "purge" (`:before :max`) deletes up to `:max` expired records. Set `:before` to ten seconds
///   before `:wall`, so that waiting callers still receive their response. Run the statement
///   periodically if the program has no onceflight table open.
///
/// | Parameter | Value |
/// |-|-|
/// | `:id` | The onceflight_fingerprint of the scope and the key, without a secret |
/// | `:scope`, `:key` | Bytes. The default scope is empty, not NULL |
/// | `:fingerprint` | Bytes, or NULL |
/// | `:token` | 16 random bytes, new for each claim |
/// | `:boot` | The 16 bytes of `/proc/sys/kernel/random/boot_id`, decoded from hexadecimal |
/// | `:now` | CLOCK_BOOTTIME in nanoseconds |
/// | `:wall` | Unix time in milliseconds |
/// | `:following` | The epoch of the flight that the caller waited for, or NULL |
/// | `:take_over` | 1 to take over from a lost leader, or 0 for at-most-once |
/// | `:lease_until` | The end of the lease in the unit of `:now`. NULL within one transaction |
/// | `:ends` | The end of the lease in the unit of `:wall` |
/// | `:keep` | How long a lost lead is remembered, in milliseconds. NULL is forever |
/// | `:expires` | When the response expires, in the unit of `:wall`. NULL is never |
/// | `:status`, `:body` | The response: a 32-bit integer, and bytes that are not NULL |
///
/// On macOS, `:boot` is the sysctl `kern.bootsessionuuid` and `:now` is CLOCK_MONOTONIC. On
/// Windows, `:boot` is all zeros and `:now` counts from the Unix epoch.
///
/// @retval ONCEFLIGHT_E_INVALID There is no such statement.
/// @retval ONCEFLIGHT_E_UNSUPPORTED The store has no SQL, or the library was built without it.
/// @retval ONCEFLIGHT_E_STORE The store is unreachable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_sql(
    url: *const c_char,
    statement: *const c_char,
    buffer: *mut c_char,
    size: *mut usize,
) -> i32 {
    entry(|| {
        if size.is_null() {
            return Err(CallFailure::null("size"));
        }
        // SAFETY: the pointer is not NULL, and the caller guarantees that it is valid.
        let capacity = unsafe { size.replace(0) };
        // SAFETY: the caller's strings are valid during this call.
        let (url, statement) = unsafe { (text(url, "url")?, text(statement, "statement")?) };
        let found = find(&url.to_string_lossy(), &statement.to_string_lossy())?;
        // SAFETY: the caller's buffer has `*size` writable bytes.
        let written = unsafe {
            size.write(capacity);
            write_text(&found, buffer, size)
        };
        match written {
            ONCEFLIGHT_OK => Ok(written),
            ONCEFLIGHT_E_BUFFER => {
                let needed = found.len() + 1;
                let detail = format!("the buffer is too small; the statement needs {needed} bytes");
                Err(CallFailure::new(written, detail))
            }
            _ => Err(CallFailure::null("buffer")),
        }
    })
}

fn find(url: &str, statement: &str) -> Result<String, CallFailure> {
    // SQLAlchemy's URLs name the driver after a `+`.
    let store = url.split([':', '+']).next().unwrap_or_default();
    let found: Result<Option<String>, CallFailure> = match store {
        #[cfg(feature = "sqlite")]
        "sqlite" => Ok(sqlite(statement)),
        #[cfg(feature = "postgres")]
        "postgres" | "postgresql" => postgres(url, statement),
        #[cfg(feature = "mysql")]
        "mysql" | "mariadb" => Ok(mysql(statement)),
        _ => {
            // Text without a scheme may be a connection string with a password.
            let store = store.split(['=', '/', '@']).next().unwrap_or_default();
            let detail = format!(
                "there are no statements for the store {store} in this build; use sqlite:, postgres: or mysql:"
            );
            Err(CallFailure::new(ONCEFLIGHT_E_UNSUPPORTED, detail))
        }
    };
    found?.ok_or_else(|| {
        CallFailure::invalid(format!("{store} has no statement {statement}; the header lists them"))
    })
}

#[cfg(feature = "sqlite")]
fn sqlite(statement: &str) -> Option<String> {
    let sql = crate::store::SqliteStore::sql();
    Some(match statement {
        "schema" => crate::store::SQLITE_TABLES.into(),
        "connection" => sql.connection.into(),
        "look" => sql.look.into(),
        "lead" => sql.lead.into(),
        "complete" => sql.complete.into(),
        "cancel" => sql.cancel.into(),
        "abandon" => sql.abandon.into(),
        "purge" => sql.purge.into(),
        _ => return None,
    })
}

/// Returns a Postgres statement. For a full URL, this function connects to the server, because
/// statements contain the schema's name.
#[cfg(feature = "postgres")]
fn postgres(url: &str, statement: &str) -> Result<Option<String>, CallFailure> {
    use crate::store::{PostgresStatement, PostgresStore};
    let statement = match statement {
        "schema" => return Ok(Some(crate::store::postgres_tables())),
        "claim" => PostgresStatement::Claim,
        "complete" => PostgresStatement::Complete,
        "release" => PostgresStatement::Release,
        "abandon" => PostgresStatement::Abandon,
        "purge" => PostgresStatement::Purge,
        _ => return Ok(None),
    };
    if url.ends_with(':') {
        return Ok(Some(crate::store::postgres_unqualified(statement)));
    }
    Ok(Some(PostgresStore::open(url)?.sql(statement).to_owned()))
}

#[cfg(feature = "mysql")]
fn mysql(statement: &str) -> Option<String> {
    use crate::store::{MysqlStatement, MysqlStore};
    let statement = match statement {
        "schema" => return Some(crate::store::mysql_tables()),
        "claim" => MysqlStatement::Claim,
        "complete" => MysqlStatement::Complete,
        "release" => MysqlStatement::Release,
        "abandon" => MysqlStatement::Abandon,
        "purge" => MysqlStatement::Purge,
        _ => return None,
    };
    Some(MysqlStore::sql(statement))
}
