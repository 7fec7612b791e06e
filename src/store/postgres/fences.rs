//! Keeps epochs increasing even if the sequence that generates them goes backwards.
//!
//! Logical replication copies the records but not the sequence, so the sequence restarts on a
//! promoted replica. The store therefore compares the sequence with the epochs of the records, and
//! with the highest epoch that this process has seen. The comparison runs:
//!
//! - whenever a connection is opened;
//! - whenever a claim gets a lower epoch than one that the process had already seen. This case is
//!   needed because a pooler keeps client connections open across a failover.
//!
//! An unused sequence starts at the current time in microseconds, as epochs do in Redis and
//! Memcached. The new sequence is then ahead of the previous server's sequence even if no record
//! remains.

use std::time::Instant;

use super::connection::Connection;
use super::schema::begin_exclusive;
use super::template::Schema;
use crate::store::pool::ConnectionFailure;
use crate::store::sql::ops::HighestEpoch;

/// How far the sequence is advanced past all known epochs, since records with higher epochs may
/// have been deleted. Normal use generates far fewer epochs between two claims, so a jump of this
/// size shows that the sequence was advanced.
pub(super) const EPOCH_GAP: u64 = 1_000_000_000;

/// Selects three values: the last value of the sequence, the highest epoch among the records with
/// the latest expiry (usually the newest records), and whether this role may set the sequence.
/// Returns no row on a read-only server.
const INSPECT: &str = "
    SELECT {last_value}, coalesce(max(epoch), 0), has_sequence_privilege({epochs}, 'UPDATE')
    FROM (SELECT epoch FROM {schema}.onceflight_records ORDER BY expires_at DESC LIMIT 100) AS last
    HAVING current_setting('transaction_read_only') = 'off'";

/// Advances the sequence. Runs under the advisory lock, so that only one process does so.
const CATCH_UP: &str = "
    SELECT setval({epochs}, greatest(last + {gap}, (extract(epoch FROM clock_timestamp()) * 1000000)::bigint))
    FROM (SELECT greatest(max(epoch), {highest_seen}) AS last FROM {schema}.onceflight_records) AS records
    WHERE last > {last_value} OR {last_value} = 0; COMMIT";

/// The last value of the sequence, or 0 if it is unused. Needs only the `USAGE` privilege.
const LAST_VALUE: &str = "coalesce(pg_sequence_last_value(CAST({epochs} AS regclass)), 0)";

pub(super) struct Fences {
    inspect: String,
    catch_up: String,
    pub(super) highest: HighestEpoch,
}

impl Fences {
    pub(super) fn new(schema: &Schema) -> Self {
        let fill = |template: &str| {
            let text = template
                .replace("{last_value}", LAST_VALUE)
                .replace("{gap}", &EPOCH_GAP.to_string());
            schema.fill(&text)
        };
        Self { inspect: fill(INSPECT), catch_up: fill(CATCH_UP), highest: HighestEpoch::default() }
    }

    /// Advances the sequence if it is behind, and returns its last value.
    pub(super) fn advance_if_behind(
        &self,
        connection: &mut Connection,
        deadline: Instant,
    ) -> Result<u64, ConnectionFailure> {
        loop {
            // Load the highest epoch before the query. Concurrent claims keep raising that epoch,
            // so loading it after the query could make the sequence seem to be behind.
            let highest_seen = self.highest.get();
            let rows = connection.query(&self.inspect, deadline)?;
            let Some(row) = rows.first() else { return Ok(highest_seen) };
            let epoch = |column| u64::try_from(row.get::<_, i64>(column)).unwrap_or(0);
            let generated = epoch(0);
            let stored = epoch(1);
            self.highest.observe(generated.max(stored));
            let highest_seen = highest_seen.max(stored);
            let is_new = generated == 0 && row.get(2);
            if highest_seen <= generated && !is_new {
                return Ok(generated);
            }
            let catch_up = self.catch_up.replace("{highest_seen}", &highest_seen.to_string());
            let done = connection.run(&begin_exclusive(), deadline);
            let done = done.and_then(|()| connection.run(&catch_up, deadline));
            // Closing the connection rolls back the transaction.
            done.map_err(|failure| ConnectionFailure::Broken(failure.into()))?;
        }
    }
}
