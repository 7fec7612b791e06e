//! Discovers the current primary through Redis Sentinel.

use std::time::Instant;

use redis::{Value, from_redis_value};

use super::connection::{RedisConnection, reply_error};
use super::url::RedisSettings;
use crate::error::Error;
use crate::store::net::hosts::{Address, any_of};

/// The primary that a sentinel has named.
pub(super) struct Report {
    pub sentinel: Address,
    pub primary: Address,
    /// The connection on which the sentinel has answered.
    pub connection: RedisConnection,
}

impl Report {
    /// Asks a sentinel on a new connection.
    pub(super) fn fetch(
        sentinel: &Address,
        settings: &RedisSettings,
        service: &str,
        deadline: Instant,
    ) -> Result<Self, Error> {
        let mut connection = RedisConnection::connect(sentinel, settings, deadline)?;
        if let Some(login) = &settings.sentinel_login {
            connection.authenticate(sentinel, login, deadline)?;
        }
        let primary = request(&mut connection, sentinel, settings, service, deadline)?;
        Ok(Self { sentinel: sentinel.clone(), primary, connection })
    }
}

/// Asks the sentinels for the primary of a service.
///
/// `failed` is the address of a server that has just failed. It is returned only if no sentinel
/// reports a different address, because a sentinel that is cut off from the others keeps reporting
/// the old primary after a failover.
pub(super) fn primary(
    settings: &RedisSettings,
    service: &str,
    failed: Option<&Address>,
    deadline: Instant,
) -> Result<Report, Error> {
    let mut last = None;
    let new = any_of(&settings.servers, deadline, |sentinel, deadline| {
        let report = Report::fetch(sentinel, settings, service, deadline)?;
        if Some(&report.primary) == failed {
            last = Some(report);
            return Err(Error::store(format!(
                "the sentinel at {sentinel} knows no new primary yet; try again shortly"
            )));
        }
        Ok(report)
    });
    new.or_else(|error| last.ok_or(error))
}

/// Asks one sentinel for the primary of a service.
pub(super) fn request(
    connection: &mut RedisConnection,
    sentinel: &Address,
    settings: &RedisSettings,
    service: &str,
    deadline: Instant,
) -> Result<Address, Error> {
    let mut command = redis::cmd("SENTINEL");
    command.arg("get-master-addr-by-name").arg(service);
    let mut reply = connection.request(sentinel, &command, deadline)?;
    if reply.as_ref().is_err_and(|server_error| server_error.code() == "NOAUTH") {
        connection.authenticate(sentinel, &settings.login, deadline)?;
        reply = connection.request(sentinel, &command, deadline)?;
    }
    let reply = reply.map_err(|server_error| reply_error(sentinel, &server_error))?;
    if reply == Value::Nil {
        return Err(Error::store(format!(
            "the sentinel at {sentinel} knows no service {service}; use the name after `sentinel monitor` in its configuration"
        )));
    }
    let (host, port) = from_redis_value(reply).map_err(|_| {
        Error::store(format!(
            "the server at {sentinel} isn't a sentinel; check the address in the URL"
        ))
    })?;
    Ok(Address { host, port })
}
