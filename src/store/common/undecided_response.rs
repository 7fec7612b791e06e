//! Recognises an HTTP response that stands for an unknown outcome, which is stored as a completed
//! 409.

use crate::store::Response;

/// The status of a response that stands for an unknown outcome.
pub(in crate::store) const UNDECIDED_STATUS: i32 = 409;

/// The header name that marks such a response. `http` strips it from every other stored response.
/// The `undecided` queries of the SQL stores search for the same bytes.
const UNDECIDED_MARKER: &str = "onceflight-keep";

/// Returns whether a stored response stands for an HTTP request with an unknown outcome.
pub(in crate::store) fn is_undecided(response: &Response) -> bool {
    let marker = UNDECIDED_MARKER.as_bytes();
    response.status() == UNDECIDED_STATUS
        && response.data().windows(marker.len()).any(|window| window == marker)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sql_queries_search_for_the_same_marker() {
        for query in [
            include_str!("../postgres/sql/undecided.sql"),
            include_str!("../mysql/sql/undecided.sql"),
            include_str!("../sqlite/statements.rs"),
        ] {
            assert!(query.contains(&format!("status = {UNDECIDED_STATUS} AND ")));
            assert!(query.contains(&format!("'{UNDECIDED_MARKER}'")));
        }
    }
}
