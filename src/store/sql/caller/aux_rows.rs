//! Auxiliary rows that a caller stores in the records table, such as the number of finished
//! attempts for a lock. An auxiliary row has the state of a completed record, but its key is never
//! claimed.

use super::Caller;
use crate::error::Error;
use crate::store::RecordKey;
use crate::store::sql::rows::Cells;

impl Caller {
    /// Returns the body of a row as the current transaction sees it. The table name is qualified
    /// with `schema` because the caller may have changed the `search_path` in this transaction.
    pub(super) async fn body_of(
        &self,
        name: &RecordKey,
        schema: &[u8],
    ) -> Result<Option<Vec<u8>>, Error> {
        const BODY: &str = "SELECT body FROM {records} WHERE id = :id AND state = 2";
        let id = name.id();
        let row = self.query(BODY, schema, &[("id", (&id.0).into())]).await?.rows.pop();
        row.map(|row| Ok(Cells { row: &row, id }.bytes(0)?.into())).transpose()
    }
}
