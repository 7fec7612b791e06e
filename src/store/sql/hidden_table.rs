//! Rejects a new Postgres table that would hide one in a later schema of the `search_path`. The
//! keys of the hidden table would no longer be found, so their work would run again.

use crate::error::{Error, ErrorKind};

/// Selects the schema that would get the new table, and the schema of the table that is visible now.
/// There is no row unless the two differ, and this role can have written keys to the visible one.
pub const QUERY: &str = "SELECT CAST(current_schema() AS text), CAST(nspname AS text)
    FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
    WHERE pg_class.oid = to_regclass('onceflight_records') AND nspname <> current_schema()
        AND has_table_privilege(pg_class.oid, 'INSERT')";

/// Returns the error for a row of [`QUERY`]. Its kind is not `Store`, so that no caller treats it as
/// an outage and works without the store.
pub fn error(new: &str, hidden: &str) -> Error {
    let detail = format!(
        "a new table onceflight_records in schema {new} would hide the keys in schema {hidden}, so \
         completed work could run again. To keep these keys, put {hidden} first in the search_path, \
         with ALTER ROLE or ?options=-csearch_path%3D{hidden} in the URL. If they belong to another \
         tenant or stage, leave {hidden} out of the search_path for the first start"
    );
    Error::new(ErrorKind::Invalid, detail)
}
