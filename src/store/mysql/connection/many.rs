//! Sends the statements for many keys as one transaction, in one text.

use std::time::Instant;

use super::MysqlConnection;
use crate::store::mysql::fault;
use crate::store::mysql::statements::fill;
use crate::store::mysql::wire::{MysqlReply, MysqlSilence};
use crate::store::pool::ConnectionFailure;

/// Fails, by a subquery with two rows, if the caller has given up. It also fails long before a record with a later epoch could have come and
/// been purged, and on a server that is read-only, which stops no user with `SUPER` by itself.
const GUARD: &str = "SELECT (SELECT 1 UNION ALL SELECT 2 FROM DUAL
    WHERE {now} >= least({till}, @onceflight_began + {grace} / 2) OR concat(@@global.read_only) NOT IN ('0', 'OFF'));";

const TWO_ROWS: u16 = 1242;

impl MysqlConnection {
    /// Commits `changes`, and then runs `question`. `is_timed`: only if this side still waits once all their rows are locked. The commit is
    /// in the same text, so a process that is paused holds no rows.
    pub(in crate::store::mysql) fn change_many(
        &mut self,
        changes: &str,
        question: &str,
        is_timed: bool,
        deadline: Instant,
    ) -> Result<MysqlReply, ConnectionFailure> {
        let till = self.till(deadline)?;
        let guard = if is_timed {
            fill(&GUARD.replace("{till}", &till.to_string()))
        } else {
            String::new()
        };
        let begin = fill("SET @onceflight_began = {now}; START TRANSACTION;");
        let reply = self.wire.query(&format!("{begin} {changes}; {guard} COMMIT; {question}"));
        let explain = |silence| ConnectionFailure::from(fault::explain(&self.server.name, silence));
        if matches!(reply, Err(MysqlSilence::Refused(_))) {
            let ended = self.wire.query("ROLLBACK");
            ended.map_err(|silence| ConnectionFailure::Broken(explain(silence).into_error()))?;
        }
        match reply {
            // The guard has refused, as after an upload over a slow line. Single calls have their own time, and tell any other reason.
            Err(MysqlSilence::Refused(error)) if error.error_code() == TWO_ROWS => {
                Ok(MysqlReply::default())
            }
            reply => reply.map_err(explain),
        }
    }
}
