//! Creates and upgrades the tables and the stored procedure.
//!
//! | Schema found | Action |
//! |-|-|
//! | Current version | Used as is, without DDL privileges |
//! | None | Created; DDL is not transactional, so each step tolerates concurrent processes |
//! | Older revision of the procedure | Replaced |
//! | No procedure, and no privilege to create it | Used as is; only `Claim` needs the procedure |
//! | Newer version | Error, because this program is too old |
//! | Procedure without the records table | Error, because a migration has dropped the records |

use std::time::Instant;

use super::connection::MysqlConnection;
use super::statements::fill;
use super::{OPEN_TIMEOUT, fault};
use crate::error::Error;
use crate::store::pool::ConnectionFailure;

const VERSION: i64 = 1;

/// The revision of the procedure, stored in its comment. Increase it whenever the text changes.
pub(super) const REVISION: i64 = 5;

const TABLES: &str = include_str!("sql/schema-1.sql");
const PROCEDURE: &str = include_str!("sql/procedure-1.sql");

/// Selects which objects exist. The procedure is created after the tables and must be checked
/// before them. Otherwise another process could create both between the two checks, and the tables
/// would seem to have been dropped.
const EXISTING_OBJECTS: &str = "
    SELECT count(*), max(CAST(routine_comment AS signed)) FROM information_schema.routines WHERE routine_schema = database() AND routine_name = 'onceflight_claim';
    SELECT count(*) FROM information_schema.tables WHERE table_schema = database() AND table_name = 'onceflight_records';
    SELECT count(*) FROM information_schema.tables WHERE table_schema = database() AND table_name = 'onceflight_schema'";

/// Returns the script that creates the schema. Epochs start at the current time, so that they
/// exceed those of any earlier table.
pub(crate) fn tables() -> String {
    let since = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let procedure = PROCEDURE
        .replace("{look}", include_str!("sql/look_in_claim.sql").trim_end())
        .replace("{revision}", &REVISION.to_string());
    fill(&[TABLES, &procedure].join("\n")).replace("{epoch}", &since.as_micros().to_string())
}

/// Checks the schema, and creates or upgrades it if necessary.
pub(super) fn prepare(connection: &mut MysqlConnection, deadline: Instant) -> Result<(), Error> {
    let ExistingObjects { procedure, has_records, has_version } =
        existing_objects(connection, deadline)?;
    if procedure.is_some() && !has_records {
        // Migration tools drop tables that they don't know, but leave procedures. Silently
        // recreating the table would let completed work run again.
        return Err(Error::store(format!(
            "{}: the table onceflight_records was dropped, perhaps by a migration, and with it all keys: completed work could be repeated. \
             Restore it from a backup. To begin without them, run DROP PROCEDURE onceflight_claim",
            connection.server()
        )));
    }
    if has_version {
        let reply = connection.query("SELECT max(version) FROM onceflight_schema", deadline)?;
        if let Some(version) = reply.value::<i64>(0, 0).filter(|version| *version > VERSION) {
            return Err(Error::store(format!(
                "{}: the tables are from a newer onceflight (version {version}, and this program knows {VERSION}); upgrade this program",
                connection.server()
            )));
        }
    }
    if procedure >= Some(REVISION) {
        return Ok(());
    }
    let is_old = procedure.is_some();
    // Creating the schema takes longer than any request.
    let deadline = deadline.max(Instant::now() + OPEN_TIMEOUT);
    let script = tables();
    let (tables, procedure) =
        script.split_at(script.find("CREATE PROCEDURE").unwrap_or(script.len()));
    if !(has_records && has_version) {
        connection.query(tables, deadline)?;
    }
    let drop = if is_old { "DROP PROCEDURE IF EXISTS onceflight_claim; " } else { "" };
    match connection.query(&format!("{drop}{procedure}"), deadline) {
        Err(ConnectionFailure::Rejected(error)) if fault::is_access_denied(&error) => {
            if !has_records {
                log::warn!(
                    "without its procedure, the store won't notice if a migration drops its table: {error}"
                );
            }
            Ok(())
        }
        Err(ConnectionFailure::Rejected(error)) => {
            // Another process may have created the procedure first.
            if existing_objects(connection, deadline)?.procedure >= Some(REVISION) {
                return Ok(());
            }
            Err(Error::store(format!(
                "{error}; onceflight needs a server that supports stored procedures, such as MySQL 8.0 or MariaDB 10.6"
            )))
        }
        result => Ok(result.map(|_| ())?),
    }
}

/// The schema objects that exist.
struct ExistingObjects {
    /// The revision of the procedure, if it exists.
    procedure: Option<i64>,
    has_records: bool,
    has_version: bool,
}

fn existing_objects(
    connection: &mut MysqlConnection,
    deadline: Instant,
) -> Result<ExistingObjects, Error> {
    let reply = connection.query(EXISTING_OBJECTS, deadline)?;
    let is_there = |part| reply.value(part, 0) > Some(0_i64);
    let revision = reply.value(0, 1).unwrap_or(0);
    Ok(ExistingObjects {
        procedure: is_there(0).then_some(revision),
        has_records: is_there(1),
        has_version: is_there(2),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Fingerprint;

    /// Existing databases only get a changed procedure if its revision is higher. If this test
    /// fails, increase `REVISION` and update the expected pair.
    #[test]
    fn each_text_of_the_procedure_has_its_own_revision() {
        let text = Fingerprint::of([PROCEDURE, include_str!("sql/look_in_claim.sql")]);
        let text = u32::from_be_bytes(text.as_bytes()[..4].try_into().unwrap());
        assert_eq!((REVISION, text), (5, 1_699_351_863));
    }
}
