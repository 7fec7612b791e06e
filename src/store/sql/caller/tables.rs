//! Uses a caller's connection to check that the store's tables exist, and to create any missing
//! objects.

use super::DatabaseKind::{Mysql, Postgres, Sqlite};
use super::{Caller, Row, query};
use crate::error::Error;
use crate::store::RecordId;
use crate::store::sql::rows::Cells;

const MIN_SQLITE_VERSION: [u32; 2] = [3, 37];

/// Selects three values: the SQLite version, whether the view `onceflight_keys` exists, and whether
/// the tables exist. A view without tables shows that a migration has dropped the tables.
const SQLITE: &str =
    "SELECT sqlite_version(), EXISTS (SELECT 1 FROM sqlite_master WHERE name = 'onceflight_keys'),
    EXISTS (SELECT 1 FROM sqlite_master WHERE name = 'onceflight_meta')";

/// Selects which objects exist in the current schema, which is the only schema that the store uses.
/// Later schemas in `search_path` are ignored because they may hold unrelated records with equal
/// keys.
const POSTGRES: &str = "SELECT records IS NOT NULL,
        EXISTS (SELECT FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attname = 'id'
            WHERE indrelid = records AND indisunique AND indisvalid AND indpred IS NULL AND CAST(indkey AS text) = CAST(attnum AS text)),
        epochs IS NOT NULL, to_regtype(here || 'claimed') IS NOT NULL, epochs IS NOT NULL AND pg_sequence_last_value(epochs) IS NULL
    FROM (SELECT quote_ident(current_schema()) || '.onceflight_' AS here) AS place,
        LATERAL (SELECT to_regclass(here || 'records') AS records, to_regclass(here || 'epochs') AS epochs) AS found";

/// Selects whether the procedure exists and whether it is the latest revision. The procedure is
/// created after the tables and must be checked before them. Otherwise another process could create
/// both between the two checks, and the tables would seem to have been dropped.
const MYSQL_PROCEDURE: &str = "SELECT count(*), coalesce(max(CAST(routine_comment AS signed)), 0) >= :revision
    FROM information_schema.routines WHERE routine_schema = database() AND routine_name = 'onceflight_claim'";
const MYSQL_RECORDS: &str = "SELECT count(*) FROM information_schema.tables WHERE table_schema = database() AND table_name = 'onceflight_records'";

pub(super) async fn create(db: &Caller) -> Result<(), Error> {
    if exist(db).await? {
        return Ok(());
    }
    #[cfg(feature = "postgres")]
    if db.is(Postgres) {
        reject_hiding(db).await?;
    }
    for statement in query::statements(&(db.dialect.script)()) {
        // The old procedure is dropped only after the tables are created. A user without DDL
        // privileges therefore fails before the drop, and other programs can still call the old
        // procedure.
        if statement.starts_with("CREATE PROCEDURE")
            && flags(db, MYSQL_PROCEDURE).await? == [true, false]
        {
            db.send("DROP PROCEDURE IF EXISTS onceflight_claim".into(), Vec::new()).await?;
        }
        db.send(statement, Vec::new()).await?;
    }
    Ok(())
}

#[cfg(feature = "postgres")]
async fn reject_hiding(db: &Caller) -> Result<(), Error> {
    use crate::store::sql::hidden_table;

    if let Some(row) = db.query(hidden_table::QUERY, b"", &[]).await?.rows.pop() {
        let cells = Cells { row: &row, id: RecordId([0; 16]) };
        let schema = |column| cells.bytes(column).map(String::from_utf8_lossy);
        return Err(hidden_table::error(&schema(0)?, &schema(1)?));
    }
    Ok(())
}

/// Returns whether all objects exist, including those that only the statement `Claim` needs. Fails
/// if the tables were dropped.
pub(super) async fn exist(db: &Caller) -> Result<bool, Error> {
    match db.dialect.kind {
        Sqlite => {
            let row = one_row(db, SQLITE).await?;
            let cells = Cells { row: &row, id: RecordId([0; 16]) };
            let version = String::from_utf8_lossy(cells.bytes(0)?);
            if version.split('.').map(|part| part.parse().unwrap_or(0)).lt(MIN_SQLITE_VERSION) {
                let detail = format!(
                    "onceflight needs SQLite 3.37 or newer, and this program has {version}"
                );
                return Err(Error::store(detail));
            }
            let has_view = cells.flag(1)?;
            let has_tables = cells.flag(2)?;
            if has_view && !has_tables {
                return Err(dropped_tables_error("DROP VIEW onceflight_keys"));
            }
            Ok(has_tables)
        }
        Postgres => {
            let [has_records, has_index, has_epochs, has_type, is_unused] =
                flags(db, POSTGRES).await?;
            if has_type && !has_records && !is_unused {
                return Err(dropped_tables_error("DROP TYPE onceflight_claimed CASCADE"));
            }
            Ok(has_records && has_index && has_epochs && has_type)
        }
        Mysql => {
            let [has_procedure, is_latest] = flags(db, MYSQL_PROCEDURE).await?;
            let [has_records] = flags(db, MYSQL_RECORDS).await?;
            if has_procedure && !has_records {
                return Err(dropped_tables_error("DROP PROCEDURE onceflight_claim"));
            }
            Ok(is_latest)
        }
    }
}

async fn one_row(db: &Caller, text: &str) -> Result<Row, Error> {
    let row = db.query(text, b"", &[]).await?.rows.pop();
    row.ok_or_else(|| Error::store("a query about the tables has returned no row"))
}

async fn flags<const N: usize>(db: &Caller, text: &str) -> Result<[bool; N], Error> {
    let row = one_row(db, text).await?;
    let cells = Cells { row: &row, id: RecordId([0; 16]) };
    let mut flags = [false; N];
    for (at, flag) in flags.iter_mut().enumerate() {
        *flag = cells.flag(at)?;
    }
    Ok(flags)
}

fn dropped_tables_error(remedy: &str) -> Error {
    Error::store(format!(
        "the tables of onceflight were dropped, perhaps by a migration, and with them all keys: completed work could be repeated. Restore them \
         from a backup. To begin without them, run {remedy}"
    ))
}
