//! Creates and migrates the tables.
//!
//! | Schema found | Action |
//! |-|-|
//! | Current version | Used as is, without DDL privileges |
//! | None, older or incomplete | The first process creates the missing objects in one transaction |
//! | Records table dropped after use | Error, because its keys are lost |
//! | None, but a later schema of the `search_path` has one | Error, because its keys would be hidden |
//! | Newer version | Error, because this program is too old |
//!
//! `onceflight_schema` has one row, which holds the version. Like the other tables,
//! `onceflight_schema` is in the first schema of the connection's `search_path`. The statements
//! name that schema explicitly, so they also work on connections with a different `search_path`.

use std::time::{Duration, Instant};

use super::connection::Connection;
use super::template::Schema;
use crate::error::Error;
use crate::store::pool::ConnectionFailure;
use crate::store::sql::hidden_table;

/// The migrations in order. Each one upgrades the schema by one version. Existing objects are kept
/// or recreated, so a migration can be repeated.
const MIGRATIONS: &[&str] = &[include_str!("sql/schema-1.sql"), include_str!("sql/schema-2.sql")];

/// Records the version. The table has no key, so it needs a replica identity. Otherwise the DELETE
/// would be rejected in a database that publishes all its tables for replication.
const SET_VERSION: &str = "
CREATE TABLE IF NOT EXISTS {schema}.onceflight_schema (version integer NOT NULL);
ALTER TABLE {schema}.onceflight_schema REPLICA IDENTITY FULL;
DELETE FROM {schema}.onceflight_schema;
INSERT INTO {schema}.onceflight_schema VALUES ({version});
";

/// Timeout for a migration, which may have to index a very large table.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(600);

/// Key of the advisory lock held during a migration, "onceflig" in ASCII. No other kind of lock is
/// available before the tables exist.
const LOCK: i64 = 0x6f6e_6365_666c_6967;

/// Selects which objects exist: the version table, the records table, a unique index on the ID, the
/// sequence, and the type and function of version 2. The last column is whether the sequence is
/// unused, in which case this database never had records. A schema-only dump, for example, includes
/// the sequence but not its value.
const EXISTING_OBJECTS: &str = "
    SELECT EXISTS (SELECT FROM pg_class WHERE relnamespace = {oid} AND relname = 'onceflight_schema'),
        EXISTS (SELECT FROM pg_class WHERE relnamespace = {oid} AND relname = 'onceflight_records'),
        EXISTS (SELECT FROM pg_index JOIN pg_class ON pg_class.oid = indrelid
            JOIN pg_attribute ON attrelid = indrelid AND attname = 'id' AND indkey::text = attnum::text
            WHERE relnamespace = {oid} AND relname = 'onceflight_records' AND indisunique AND indisvalid AND indpred IS NULL),
        EXISTS (SELECT FROM pg_class WHERE relnamespace = {oid} AND relname = 'onceflight_epochs'),
        EXISTS (SELECT FROM pg_type WHERE typnamespace = {oid} AND typname = 'onceflight_claimed'),
        EXISTS (SELECT FROM pg_proc JOIN pg_type AS result ON result.oid = prorettype
            WHERE pronamespace = {oid} AND proname = 'onceflight_claim' AND typname = 'onceflight_claimed'),
        EXISTS (SELECT FROM pg_class WHERE relnamespace = {oid} AND relname = 'onceflight_epochs' AND relkind = 'S'
            AND CASE WHEN has_sequence_privilege(pg_class.oid, 'USAGE, SELECT') THEN pg_sequence_last_value(pg_class.oid) IS NULL END)";

/// Returns the script that creates any missing objects.
#[cfg(feature = "capi-core")]
pub(crate) fn tables() -> String {
    super::template::fill_unqualified(&script())
}

fn script() -> String {
    MIGRATIONS.concat() + &SET_VERSION.replace("{version}", &MIGRATIONS.len().to_string())
}

impl Schema {
    /// Locates the tables and migrates them if necessary. `deadline` applies to the inspection
    /// only.
    pub(super) fn prepare(
        connection: &mut Connection,
        deadline: Instant,
    ) -> Result<Self, ConnectionFailure> {
        const FIND: &str = "
            SELECT quote_ident(nspname), quote_literal(format('%I.onceflight_epochs', nspname)), oid
            FROM pg_namespace WHERE nspname = current_schema()";
        let rows = connection.query(FIND, deadline)?;
        let Some(row) = rows.first() else {
            return Err(ConnectionFailure::Rejected(Error::store(format!(
                "{}: there is no schema in the search_path; create one, or name one in the URL's options",
                connection.server()
            ))));
        };
        let schema = Self { name: row.get(0), epochs: row.get(1), oid: row.get(2) };
        if !schema.is_complete(connection, deadline)? {
            // A migration can take much longer than a request. It runs in one transaction, so a
            // short timeout would roll it back on every attempt.
            schema.migrate(connection, deadline.max(Instant::now() + MIGRATION_TIMEOUT))?;
        }
        Ok(schema)
    }

    /// Returns whether all objects of the current version exist.
    fn is_complete(
        &self,
        connection: &mut Connection,
        deadline: Instant,
    ) -> Result<bool, ConnectionFailure> {
        let parts = connection
            .query(&EXISTING_OBJECTS.replace("{oid}", &self.oid.to_string()), deadline)?;
        let [has_version, has_records, has_index, has_epochs, has_type, has_claim, is_unused] =
            [0, 1, 2, 3, 4, 5, 6].map(|part| parts[0].get::<_, bool>(part));
        if !has_records && has_type && !is_unused {
            // Migration tools drop tables that they don't know, but leave types. Silently
            // recreating the table would let completed work run again.
            return Err(ConnectionFailure::Rejected(Error::store(format!(
                "{}: the table onceflight_records was dropped from schema {schema}, perhaps by a migration, and with it all keys: \
                 completed work could be repeated. Restore it from a backup, for example with pg_restore -t onceflight_records; missing objects are then recreated automatically. To begin without the keys, run DROP TYPE {schema}.onceflight_claimed CASCADE",
                connection.server(),
                schema = self.name
            ))));
        }
        if !has_records {
            return Ok(false);
        }
        let version = if has_version {
            let version = self.fill("SELECT max(version) FROM {schema}.onceflight_schema");
            connection.query(&version, deadline)?[0].get(0)
        } else {
            Some(1)
        };
        // If the version row was deleted or not copied, assume the current version.
        let version = version.and_then(|version: i32| usize::try_from(version).ok());
        let version = version.unwrap_or(MIGRATIONS.len());
        if version > MIGRATIONS.len() {
            return Err(ConnectionFailure::Rejected(Error::store(format!(
                "{}: the tables in schema {} are from a newer onceflight (version {version}, and this program knows {}); upgrade this program",
                connection.server(),
                self.name,
                MIGRATIONS.len()
            ))));
        }
        Ok(version == MIGRATIONS.len() && has_index && has_epochs && has_claim)
    }

    /// Creates the missing objects. On failure, closing the connection rolls everything back.
    fn migrate(
        &self,
        connection: &mut Connection,
        deadline: Instant,
    ) -> Result<(), ConnectionFailure> {
        connection.run(&begin_exclusive(), deadline)?;
        // Another process may have migrated while this one waited for the lock.
        if self.is_complete(connection, deadline)? {
            return connection.run("COMMIT", deadline);
        }
        if let Some(schemas) = connection.query(hidden_table::QUERY, deadline)?.pop() {
            let error = hidden_table::error(schemas.get(0), schemas.get(1));
            return Err(ConnectionFailure::Rejected(error));
        }
        connection.run(&self.fill(&script()), deadline)?;
        connection.run("COMMIT", deadline)
    }
}

/// Returns SQL that starts a transaction and waits until no other process is changing the tables or
/// the sequence.
pub(super) fn begin_exclusive() -> String {
    format!(
        "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout TO 0; SET LOCAL statement_timeout TO 0;
        SELECT pg_advisory_xact_lock({LOCK})"
    )
}
