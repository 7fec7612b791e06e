//! Scans the table for undecided records, one range of pages at a time.

use std::time::Instant;

use super::PostgresStore;
use crate::error::Error;
use crate::store::sql::SqlRun;
use crate::store::sql::rows::undecided;
use crate::store::{PostgresStatement, Undecided};

/// Pages per step of the scan, which is 64 MiB at the default page size.
const PAGES_PER_STEP: i64 = 8192;

/// Selects the number of pages, and whether the server supports TID range scans. Before version 14,
/// each range would read the whole table. Returns no row if the table is empty.
pub(super) const PAGE_COUNT: &str = "
    SELECT pg_relation_size(tableoid) / current_setting('block_size')::bigint + 1,
        current_setting('server_version_num')::integer >= 140000
    FROM {schema}.onceflight_records LIMIT 1";

impl PostgresStore {
    pub(super) fn find_undecided(
        &self,
        max: usize,
        deadline: Instant,
    ) -> Result<Vec<Undecided>, Error> {
        let size = self
            .pool
            .with(deadline, |connection| connection.query(&self.page_count_query, deadline))?;
        let Some(size) = size.first() else { return Ok(Vec::new()) };
        let pages: i64 = size.get(0);
        let has_range_scans: bool = size.get(1);
        let step = if has_range_scans { PAGES_PER_STEP } else { pages };
        self.scan.run(max, deadline, |page, max| {
            let tid = |page: i64| format!("({page},0)");
            let from = tid(page);
            let to = tid(page + step);
            let params = [
                ("from", from.as_bytes().into()),
                ("to", to.as_bytes().into()),
                ("max", max.into()),
            ];
            let rows = self.runner_until(deadline).rows(PostgresStatement::Undecided, &params)?;
            let found = rows.iter().map(undecided).collect::<Result<_, _>>()?;
            Ok((found, Some(page + step).filter(|next| *next < pages)))
        })
    }
}
