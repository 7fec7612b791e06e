//! The tables, and which version of them there is.
//!
//! | what is found | what happens |
//! |-|-|
//! | this version | it is used; no more rights are needed than to use it |
//! | none, an older one, or one that lacks a part | what is missing is made, in one transaction, by whoever comes first |
//! | parts of it, and records were there | an error: with the table, the keys are gone |
//! | a newer one | an error: this program is too old for it |
//!
//! `onceflight_schema` has one row, the version. It stands in the first schema of the connection's
//! `search_path`, as do the tables; the statements name that schema, so it may be another connection's
//! second one.

use std::time::{Duration, Instant};

use super::connection::Connection;
use super::template::Schema;
use crate::error::Error;
use crate::store::pool::ConnectionFailure;

/// What makes each version of the one before it, from none on. Whatever is there already stays, or is made again.
const STEPS: &[&str] = &[include_str!("sql/schema-1.sql"), include_str!("sql/schema-2.sql")];

/// What notes the version. A publication for all tables refuses a DELETE from one that has neither a key nor a replica identity.
const NOTE: &str = "
CREATE TABLE IF NOT EXISTS {schema}.onceflight_schema (version integer NOT NULL);
ALTER TABLE {schema}.onceflight_schema REPLICA IDENTITY FULL;
DELETE FROM {schema}.onceflight_schema;
INSERT INTO {schema}.onceflight_schema VALUES ({version});
";

/// Making an index of very many records takes so long at most.
const MAKING: Duration = Duration::from_secs(600);

/// Held while tables are made: an advisory lock is the only one that there is before any table. "onceflig".
const LOCK: i64 = 0x6f6e_6365_666c_6967;

/// What there is in the schema: the version's table, the records, an index that keeps each key from being there twice, the sequence, and of
/// version 2 the type and the function. At last, whether the sequence is as it was made. Then there were no records: a copy of the
/// structure has the sequence, and not its last number.
const PARTS: &str = "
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

/// What makes the tables, and whatever is missing of them.
#[cfg(feature = "capi-core")]
pub(crate) fn tables() -> String {
    super::template::fill_unqualified(&script())
}

fn script() -> String {
    STEPS.concat() + &NOTE.replace("{version}", &STEPS.len().to_string())
}

impl Schema {
    /// Finds the tables, and makes them if need be. The server has until `deadline` to say what there is.
    pub(super) fn prepare(
        connection: &mut Connection,
        deadline: Instant,
    ) -> Result<Self, ConnectionFailure> {
        const FIND: &str = "
            SELECT quote_ident(nspname), quote_literal(format('%I.onceflight_epochs', nspname)), oid
            FROM pg_namespace WHERE nspname = current_schema()";
        let rows = connection.ask(FIND, deadline)?;
        let Some(row) = rows.first() else {
            return Err(ConnectionFailure::Refused(Error::store(format!(
                "{}: there is no schema in the search_path; create one, or name one in the URL's options",
                connection.server()
            ))));
        };
        let schema = Self { name: row.get(0), epochs: row.get(1), oid: row.get(2) };
        if !schema.is_complete(connection, deadline)? {
            // That is more work than any request, and a transaction: one that ends too soon is never done.
            schema.complete(connection, deadline.max(Instant::now() + MAKING))?;
        }
        Ok(schema)
    }

    /// Whether all of this version is there.
    fn is_complete(
        &self,
        connection: &mut Connection,
        deadline: Instant,
    ) -> Result<bool, ConnectionFailure> {
        let parts = connection.ask(&PARTS.replace("{oid}", &self.oid.to_string()), deadline)?;
        let [has_version, has_records, has_index, has_epochs, has_type, has_claim, is_unused] =
            [0, 1, 2, 3, 4, 5, 6].map(|part| parts[0].get::<_, bool>(part));
        if !has_records && has_type && !is_unused {
            // Migrations drop tables that they don't know, and no types. Made anew, the table would let orders be paid again.
            return Err(ConnectionFailure::Refused(Error::store(format!(
                "{}: the table onceflight_records was dropped from schema {schema}, perhaps by a migration, and with it all keys: an \
                 order could be paid again. Restore it from a backup, as by pg_restore -t onceflight_records; what it lacks then is made by \
                 itself. To begin without the keys, run DROP TYPE {schema}.onceflight_claimed CASCADE",
                connection.server(),
                schema = self.name
            ))));
        }
        if !has_records {
            return Ok(false);
        }
        let version = if has_version {
            let version = self.fill("SELECT max(version) FROM {schema}.onceflight_schema");
            connection.ask(&version, deadline)?[0].get(0)
        } else {
            Some(1)
        };
        // Emptied, or copied without its row: the other parts are this version's.
        let version = version.and_then(|version: i32| usize::try_from(version).ok());
        let version = version.unwrap_or(STEPS.len());
        if version > STEPS.len() {
            return Err(ConnectionFailure::Refused(Error::store(format!(
                "{}: the tables in schema {} are from a newer onceflight (version {version}, and this program knows {}); upgrade this program",
                connection.server(),
                self.name,
                STEPS.len()
            ))));
        }
        Ok(version == STEPS.len() && has_index && has_epochs && has_claim)
    }

    /// Makes what is missing. If that fails, closing the connection undoes all.
    fn complete(
        &self,
        connection: &mut Connection,
        deadline: Instant,
    ) -> Result<(), ConnectionFailure> {
        connection.run(&alone(), deadline)?;
        // Another process may have been here first.
        if !self.is_complete(connection, deadline)? {
            connection.run(&self.fill(&script()), deadline)?;
        }
        connection.run("COMMIT", deadline)
    }
}

/// Begins a transaction that waits until no other process changes tables or sequence.
pub(super) fn alone() -> String {
    format!(
        "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout TO 0; SET LOCAL statement_timeout TO 0;
        SELECT pg_advisory_xact_lock({LOCK})"
    )
}
