//! Checks that a server has `appendonly`, without which a crash loses its latest records.
//!
//! Each login reads the setting, so a durable server costs no request. A server that was not
//! durable is asked again for each check, so a program resumes as soon as the setting has changed.

use std::time::{Duration, Instant};

use redis::{InfoDict, from_redis_value_ref};

use super::server::Request;
use super::servers::RedisServers;
use crate::error::{Error, ErrorKind};

/// Returns `Invalid` if the owner of a partition has no `appendonly`, unless the URL accepts that.
pub(super) fn check(servers: &RedisServers, partition: u8, deadline: Instant) -> Result<(), Error> {
    if servers.settings().allow_volatile || servers.owner(partition, deadline)?.is_durable() {
        return Ok(());
    }
    // This command follows a failover, and makes the first login to a node of a cluster.
    let ping = redis::cmd("PING").get_packed_command();
    let _ = servers.call(partition, Request::new(&ping), Duration::ZERO, deadline)?;
    let server = servers.owner(partition, deadline)?;
    if !server.is_durable() {
        let info = redis::cmd("INFO").arg("persistence").get_packed_command();
        let reply = server.call(Request::new(&info), deadline)?.ok();
        let info = reply.and_then(|reply| from_redis_value_ref::<InfoDict>(&reply).ok());
        if info.is_some_and(|info| is_durable(&info)) {
            server.mark_durable();
        }
    }
    if server.is_durable() {
        return Ok(());
    }
    let detail = format!(
        "Redis at {} has no appendonly, so it loses keys in a crash, and at_most_once would repeat \
         their work. Send it CONFIG SET appendonly yes, and then CONFIG REWRITE. Do not only edit \
         redis.conf, because the next start would erase its data. Or accept the risk with \
         ?volatile=allow",
        server.address
    );
    Err(Error::new(ErrorKind::Invalid, detail))
}

/// Interprets a reply to INFO. A server that does not report the setting is trusted.
pub(super) fn is_durable(info: &InfoDict) -> bool {
    info.get::<u8>("aof_enabled") != Some(0)
}
