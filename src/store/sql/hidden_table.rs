//! Warns if a new Postgres table hides one in a later schema of the `search_path`. The keys of the
//! hidden table are no longer found, so their work runs again.

/// Selects the schema that will get the new table, and the schema of the table that is visible now.
/// There is no row unless the two differ.
pub const QUERY: &str = "SELECT CAST(current_schema() AS text), CAST(nspname AS text)
    FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
    WHERE pg_class.oid = to_regclass('onceflight_records') AND nspname <> current_schema()";

pub fn warn(new: &str, hidden: &str) {
    log::warn!(
        target: "onceflight",
        "the new table onceflight_records in schema {new} hides the one in schema {hidden}, so \
         completed work can run again; to keep using the old keys, put {hidden} first in the \
         search_path"
    );
}
