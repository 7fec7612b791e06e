//! Released records that keep a *summary* of how their lead ended.
//!
//! A claim replaces a released record that has no checkpoint, whatever its fingerprint. The summary
//! is stored in place of that fingerprint. It therefore never changes the outcome of a claim, and
//! the next lead erases it.
//!
//! The row has state 3, the lead's token and epoch, and an expiry, after which a purge deletes it.
//! The summary is opaque here. `python/onceflight/_once/polls.py` defines its stored format.

use std::time::Duration;

use super::Caller;
use super::leads::Lead;
use crate::error::Error;
use crate::store::sql::rows::Cells;
use crate::store::{RecordId, Token};

/// The lead that has written a row last.
pub(super) struct LastLead {
    pub token: Token,
    /// `None` unless the row is a released record that has not expired.
    pub summary: Option<Vec<u8>>,
}

impl Caller {
    /// Releases the lead's record, and keeps `summary` in it for at most `ttl`. Returns `false` if
    /// the lead had already ended.
    pub(super) async fn release_with_summary(
        &self,
        lead: &Lead,
        summary: &[u8],
        ttl: Duration,
        has_mark: bool,
    ) -> Result<bool, Error> {
        const RELEASE: &str =
            "{update_lead} SET state = 3, checkpoint = NULL, fingerprint = :summary, {expire}";
        let params = [("summary", summary.into()), ("ttl", ttl.into())];
        let is_done = self.update_if_owner(lead, RELEASE, &params).await?;
        if has_mark {
            self.drop_row(&lead.mark_name(), lead).await?;
        }
        Ok(is_done)
    }

    /// Returns the last lead of a record or an alias, or `None` if there is no such row.
    pub(super) async fn last_lead(&self, id: RecordId) -> Result<Option<LastLead>, Error> {
        const READ: &str =
            "SELECT token, state, {is_expired}, fingerprint FROM {records} WHERE id = :id";
        let mut reply = self.query(READ, b"", &[("id", (&id.0).into())]).await?;
        let Some(row) = reply.rows.pop() else { return Ok(None) };
        let cells = Cells { row: &row, id };
        let state: u8 = cells.number(1)?;
        let has_summary = state == 3 && !cells.flag(2)?;
        let summary = cells.optional_bytes(3)?.filter(|_| has_summary).map(Vec::from);
        Ok(Some(LastLead { token: cells.token(0)?, summary }))
    }
}
