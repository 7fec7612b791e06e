//! Keeps epochs increasing even if the `AUTO_INCREMENT` counter goes backwards.
//!
//! `TRUNCATE` resets the counter, and a promoted replica may not have the latest epochs. The epoch
//! of each claim is therefore compared with the highest epoch that this process had seen before the
//! claim. The counter continues from the highest epoch ever inserted. To advance the counter, the
//! store inserts a tombstone, which is a row that holds no record.

use std::time::Instant;

use super::connection::MysqlConnection;
use super::statements::fill;
use crate::error::Error;
use crate::store::pool::ConnectionFailure;
use crate::store::sql::ops::HighestEpoch;
use crate::store::{RecordId, Token};

/// How far the counter is advanced past all known epochs, since records with higher epochs may have
/// been deleted. Normal use generates far fewer epochs between two claims, so a jump of this size
/// shows that the counter was advanced.
const EPOCH_GAP: u64 = 1_000_000_000;

/// A timestamp in 2001, in microseconds. A counter starts at the current time, so an epoch below
/// this value means that the counter was reset. A counter also grows more slowly than the clock.
/// When it restarts at the current time, it therefore exceeds all earlier epochs, even those that
/// this process has not seen.
const MIN_EPOCH: u64 = 1_000_000_000_000_000;

/// Inserts a tombstone with a random `{id}`. If `{epoch}` is NULL, the server generates the epoch.
const INSERT_TOMBSTONE: &str = "INSERT INTO onceflight_records
        (id, scope, `key`, state, token, epoch, attempt, taken_over, lease_until, expires_at, watched, created_at)
    VALUES (x'{id}', '', '', 4, repeat(x'00', 16), {epoch}, 1, false, {now}, {now}, false, utc_timestamp(6));
    SELECT last_insert_id()";

const MAX_EPOCH_QUERY: &str = "SELECT coalesce(max(epoch), 0) FROM onceflight_records";

/// Reads the highest epoch when the store is opened.
pub(super) fn read_highest(
    connection: &mut MysqlConnection,
    deadline: Instant,
) -> Result<HighestEpoch, Error> {
    let highest = HighestEpoch::default();
    highest.observe(query(connection, MAX_EPOCH_QUERY, deadline)?.max(MIN_EPOCH));
    Ok(highest)
}

/// Generates a new epoch for a lead whose epoch `low` is below `highest_seen`. Returns `None` if
/// `low` is legitimate. That happens when a claim is retried and finds that its first try was
/// already granted the lead.
pub(super) fn raise_epoch(
    highest: &HighestEpoch,
    connection: &mut MysqlConnection,
    low: u64,
    highest_seen: u64,
    deadline: Instant,
) -> Result<Option<u64>, ConnectionFailure> {
    let was_reset = low < MIN_EPOCH;
    let mut generated = generate_epoch(connection, "NULL", deadline)?;
    if generated <= highest_seen {
        let last = query(connection, MAX_EPOCH_QUERY, deadline)?.max(highest.get());
        let next = if was_reset {
            format!("greatest({last} + 1, {{now}})")
        } else {
            (last + EPOCH_GAP).to_string()
        };
        generate_epoch(connection, &next, deadline)?;
        generated = generate_epoch(connection, "NULL", deadline)?;
    }
    highest.observe(generated);
    // A large gap means that this or another process has advanced the counter.
    Ok((was_reset || generated > highest_seen + EPOCH_GAP / 2).then_some(generated))
}

fn generate_epoch(
    connection: &mut MysqlConnection,
    epoch: &str,
    deadline: Instant,
) -> Result<u64, ConnectionFailure> {
    let id = RecordId(Token::draw().map_err(ConnectionFailure::Rejected)?.0).to_string();
    query(
        connection,
        &fill(&INSERT_TOMBSTONE.replace("{id}", &id).replace("{epoch}", epoch)),
        deadline,
    )
}

/// Runs a query that returns one epoch.
fn query(
    connection: &mut MysqlConnection,
    text: &str,
    deadline: Instant,
) -> Result<u64, ConnectionFailure> {
    let invalid_response =
        || ConnectionFailure::Rejected(Error::store("the server returned no epoch"));
    connection.query(text, deadline)?.value(0, 0).ok_or_else(invalid_response)
}
