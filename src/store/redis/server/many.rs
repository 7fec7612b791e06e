//! Sends many commands before it reads their replies.

use std::time::Instant;

use redis::{RedisResult, Value};

use super::RedisServer;
use crate::error::Error;
use crate::store::redis::connection::{RedisConnection, RedisReply};

impl RedisServer {
    /// Returns a reply for each command, or none at all if fewer than `replicas` have the changes. `is_timed`: each command ends with
    /// [`TILL`](crate::store::redis::connection::TILL). They may be sent twice.
    pub(in crate::store::redis) fn call_many(
        &self,
        commands: &[Vec<u8>],
        is_timed: bool,
        replicas: u32,
        deadline: Instant,
    ) -> Result<Vec<RedisReply>, Error> {
        let call = |connection: &mut RedisConnection| -> RedisResult<_> {
            let mut all = Vec::new();
            for command in commands {
                if is_timed {
                    all.extend(connection.stamped(command, deadline)?);
                } else {
                    all.extend_from_slice(command);
                }
            }
            if replicas > 0 {
                // The other half of the time is for a single call, which says what is wrong. Zero would be for ever.
                let half = deadline.saturating_duration_since(Instant::now()).as_millis() / 2;
                let patience = u64::try_from(half).unwrap_or(u64::MAX).max(1);
                redis::cmd("WAIT").arg(replicas).arg(patience).write_packed_command(&mut all);
            }
            connection.send(&all, deadline)?;
            let replies = commands.iter().map(|_| connection.receive(deadline));
            let replies = replies.collect::<RedisResult<_>>()?;
            let is_safe = replicas == 0
                || matches!(connection.receive_silently(deadline)?, Ok(Value::Int(have)) if have >= replicas.into());
            Ok(if is_safe { replies } else { Vec::new() })
        };
        self.pool.with(deadline, |connection| call(connection).map_err(|error| self.broken(&error)))
    }
}
