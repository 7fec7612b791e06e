//! Fills the placeholders in the texts of the folder `sql`: the names of one schema, and the parts that several texts share.

use crate::store::grace::grace;

/// Where the tables are.
pub(super) struct Schema {
    /// As an identifier, quoted if it must be.
    pub(super) name: String,
    /// Its sequence, as a string literal.
    pub(super) epochs: String,
    pub(super) oid: u32,
}

impl Schema {
    /// What those listen to who wait for records in this schema. Channels are shared by the database.
    pub(super) fn channel(&self) -> String {
        format!("onceflight_{}", self.oid)
    }

    /// A text with the names in their places.
    pub(super) fn fill(&self, template: &str) -> String {
        // Only if somebody waits: NOTIFY makes commits go one by one.
        let tell = format!(
            "CASE WHEN watched THEN pg_notify('{}', encode(id, 'hex'))::text END",
            self.channel()
        );
        with_parts(template)
            // These are for the steps that a caller runs.
            .replace("{place}", "")
            .replace("{signpost}", "")
            .replace("{is_posted}", "")
            .replace("{tell}", &tell)
            .replace("{epochs}", &self.epochs)
            .replace("{grace}", &format!("{} s", grace().as_secs()))
            .replace("{schema}", &self.name)
    }
}

/// Puts in what several texts have.
///
/// `{lock}` is true once the transaction alone may draw an epoch for the key `$1`. The function `onceflight_claim` locks a number that
/// is the same in all schemas. Sharing that lock keeps out programs that claim by the function. The exclusive lock is of one schema, so
/// tenants with equal keys don't wait for each other.
fn with_parts(template: &str) -> String {
    const NUMBER: &str =
        "CAST(CAST('x' || encode(substr($1::bytea, 1, 8), 'hex') AS bit(64)) AS bigint)";
    template
        .replace("{found}", include_str!("sql/found.sql").trim_end())
        .replace("{lock}", include_str!("sql/lock.sql").trim_end())
        .replace("{number}", NUMBER)
}

/// Fills a text for a connection that finds the tables by its own `search_path`, whichever schema they are in.
#[cfg(feature = "capi-core")]
pub(super) fn fill_unqualified(template: &str) -> String {
    // Without a colon, which begins a parameter's name for some drivers.
    const TELL: &str = "CASE WHEN watched THEN CAST(pg_notify('onceflight_' ||
        (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('onceflight_records')), encode(id, 'hex')) AS text) END";
    // The work may change the `search_path` before it settles.
    const PLACE: &str = ",
        (pg_identify_object_as_address(CAST('pg_class' AS regclass), CAST('onceflight_records' AS regclass), 0)).object_names[1] AS place";
    with_parts(template)
        .replace("{place}", PLACE)
        .replace("{signpost}", include_str!("sql/signpost.sql").trim_end())
        .replace("{is_posted}", ", (SELECT count(*) FROM posted) AS is_posted")
        .replace("{tell}", TELL)
        .replace("{epochs}", "'onceflight_epochs'")
        .replace("{grace}", &format!("{} s", grace().as_secs()))
        .replace("{schema}.", "")
}
