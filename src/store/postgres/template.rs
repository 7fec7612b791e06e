//! Expands the placeholders in the files of the `sql` directory: schema-specific names, and
//! fragments that several statements share.

use crate::store::common::expiry_grace::grace;

/// The schema that contains the tables.
pub(super) struct Schema {
    /// The schema name as an identifier, quoted if necessary.
    pub(super) name: String,
    /// The name of the epoch sequence as a string literal.
    pub(super) epochs: String,
    pub(super) oid: u32,
}

impl Schema {
    /// Returns the notification channel of this schema. Channel names are database-wide.
    pub(super) fn channel(&self) -> String {
        format!("onceflight_{}", self.oid)
    }

    /// Expands all placeholders in `template` for this schema.
    pub(super) fn fill(&self, template: &str) -> String {
        // Notify only if a caller waits, because NOTIFY serializes commits.
        let notify = format!(
            "CASE WHEN watched THEN pg_notify('{}', encode(id, 'hex'))::text END",
            self.channel()
        );
        expand_fragments(template)
            // These placeholders are used only on a caller's connection.
            .replace("{schema_column}", "")
            .replace("{insert_alias}", "")
            .replace("{alias_column}", "")
            .replace("{notify}", &notify)
            .replace("{epochs}", &self.epochs)
            .replace("{grace}", &format!("{} s", grace().as_secs()))
            .replace("{schema}", &self.name)
    }
}

/// Inserts the fragments that several statements share.
///
/// `{lock}` evaluates to true once the transaction has the exclusive right to generate an epoch for
/// the key `$1`. The fragment takes two advisory locks.
///
/// The first lock is exclusive. Its number depends on the key and the schema, so tenants with equal
/// keys don't wait for each other.
///
/// The second lock is shared, and its number depends only on the key. The function
/// `onceflight_claim` takes the same lock exclusively, so the second lock blocks programs that use
/// the function to claim the key.
fn expand_fragments(template: &str) -> String {
    const LOCK_KEY: &str =
        "CAST(CAST('x' || encode(substr($1::bytea, 1, 8), 'hex') AS bit(64)) AS bigint)";
    template
        .replace("{found}", include_str!("sql/found.sql").trim_end())
        .replace("{lock}", include_str!("sql/lock.sql").trim_end())
        .replace("{number}", LOCK_KEY)
}

/// Expands a template for a connection that finds the tables through its own `search_path`.
#[cfg(feature = "capi-core")]
pub(super) fn fill_unqualified(template: &str) -> String {
    // These fragments avoid `::` casts, because some drivers treat a colon as the start of a
    // parameter.
    const NOTIFY: &str = "CASE WHEN watched THEN CAST(pg_notify('onceflight_' ||
        (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('onceflight_records')), encode(id, 'hex')) AS text) END";
    // The claim returns the schema because the work may change `search_path` before the lead is
    // settled.
    const SCHEMA_COLUMN: &str = ",
        (pg_identify_object_as_address(CAST('pg_class' AS regclass), CAST('onceflight_records' AS regclass), 0)).object_names[1] AS place";
    expand_fragments(template)
        .replace("{schema_column}", SCHEMA_COLUMN)
        .replace("{insert_alias}", include_str!("sql/insert_alias.sql").trim_end())
        .replace("{alias_column}", ", (SELECT count(*) FROM inserted_alias) AS has_alias")
        .replace("{notify}", NOTIFY)
        .replace("{epochs}", "'onceflight_epochs'")
        .replace("{grace}", &format!("{} s", grace().as_secs()))
        .replace("{schema}.", "")
}
