//! Settlement notifications, received by a subscription on a dedicated connection.
//!
//! A cluster forwards messages to all nodes, so the listener can connect to any node. A firewall
//! can drop an idle connection silently, and the listener would then miss notifications without
//! noticing. It therefore sends PING when the connection is idle, and fails if no reply arrives.

use std::time::{Duration, Instant};

use redis::Msg;

use super::connection::{RedisConnection, connection_error, reply_error};
use super::servers::RedisServers;
use crate::error::Error;
use crate::store::common::process_local::ProcessLocal;
use crate::store::net::hosts::Address;
use crate::store::{Heard, News, pool};

/// Idle time before a PING is sent, and also the timeout for its reply.
const PING_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct RedisListener {
    address: Address,
    connection: ProcessLocal<RedisConnection>,
    /// When a message was last received.
    last_message: Instant,
    /// When the outstanding PING was sent.
    ping_sent: Option<Instant>,
}

impl RedisListener {
    /// Subscribes to `channel`, and returns once the server has confirmed it.
    pub(super) fn open(
        servers: &RedisServers,
        channel: &str,
        deadline: Instant,
    ) -> Result<Self, Error> {
        servers.try_each(deadline, |server, deadline| {
            let address = server.address.clone();
            let mut connection = server.connect(deadline).and_then(pool::require_spare_capacity)?;
            let _confirmation = connection
                .call(&redis::cmd("SUBSCRIBE").arg(channel).get_packed_command(), deadline)
                .map_err(|error| connection_error(&address, &error))?
                .map_err(|server_error| reply_error(&address, &server_error))?;
            connection.listen();
            Ok(Self {
                address,
                connection: ProcessLocal::new(connection),
                last_message: Instant::now(),
                ping_sent: None,
            })
        })
    }

    fn ping(&mut self) -> Result<(), Error> {
        let now = Instant::now();
        self.ping_sent = Some(now);
        let ping = redis::cmd("PING").get_packed_command();
        self.connection
            .send(&ping, now + PING_INTERVAL)
            .map_err(|error| connection_error(&self.address, &error))
    }
}

impl News for RedisListener {
    fn wait(&mut self, until: Instant, notify: &mut dyn FnMut(Heard)) -> Result<(), Error> {
        self.connection.check_fork()?;
        loop {
            let idle_until = self.ping_sent.unwrap_or(self.last_message) + PING_INTERVAL;
            match self.connection.receive(until.min(idle_until)) {
                Ok(Ok(value)) => {
                    self.last_message = Instant::now();
                    self.ping_sent = None;
                    if let Some(message) = Msg::from_owned_value(value) {
                        let id = std::str::from_utf8(message.get_payload_bytes());
                        let id = id.ok().and_then(|id| id.parse().ok());
                        notify(id.map_or(Heard::Any, Heard::Record));
                        return Ok(());
                    }
                }
                Ok(Err(server_error)) => return Err(reply_error(&self.address, &server_error)),
                Err(error) if error.is_timeout() && Instant::now() < idle_until => return Ok(()),
                Err(error) if !error.is_timeout() || self.ping_sent.is_some() => {
                    return Err(connection_error(&self.address, &error));
                }
                Err(_) => self.ping()?,
            }
        }
    }
}
