//! Sends a statement for many keys. It isn't prepared: beside its rows, its plan costs little.

use std::time::Instant;

use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};

use super::{A_LOOK, Connection};
use crate::store::pool::ConnectionFailure;
use crate::store::postgres::fault::PostgresFault;
use crate::store::postgres::pooler;

impl Connection {
    /// The statement gets one more parameter: the time at which this side gives it up.
    pub(in crate::store::postgres) fn query_many(
        &mut self,
        text: &str,
        params: &[(&(dyn ToSql + Sync), Type)],
        deadline: Instant,
    ) -> Result<Vec<Row>, ConnectionFailure> {
        // Half of the time is for single calls, since one key that is locked holds up all others here.
        let now = Instant::now();
        let until = now + A_LOOK.min(deadline.saturating_duration_since(now) / 2);
        loop {
            let till = self.till(deadline)?;
            let params = [params, &[(&till, Type::TIMESTAMPTZ)]].concat();
            let (client, is_pooled) = (&self.client, self.prepared.is_none());
            let rows = client.query_typed(text, &params);
            let rows =
                async { if is_pooled { pooler::alone(client, rows).await } else { rows.await } };
            match self.line.drive(&self.server.name, rows, deadline) {
                Err(PostgresFault::Locked(_) | PostgresFault::Yielded(_))
                    if Instant::now() < until => {}
                done => return done.map_err(ConnectionFailure::from),
            }
        }
    }
}
