//! Settlement notifications, received with `LISTEN` on a dedicated connection.
//!
//! A settlement sends `NOTIFY` in its own transaction, so the notification is delivered only on
//! commit. Its payload is the record ID. Poolers do not forward notifications, so waiting callers
//! have to poll if they connect through a pooler. After the connection has failed, notifications
//! may have been lost, so every later wait returns an error.

use std::sync::Arc;
use std::time::Instant;

use super::connection::Connection;
use super::server::PostgresServer;
use crate::error::{Error, ErrorKind};
use crate::store::common::process_local::ProcessLocal;
use crate::store::pool::require_spare_capacity;
use crate::store::{Heard, News};

pub(super) struct PostgresListener {
    /// `None` after the connection has failed.
    connection: ProcessLocal<Option<Connection>>,
}

impl PostgresListener {
    pub(super) fn open(
        server: &Arc<PostgresServer>,
        channel: &str,
        deadline: Instant,
    ) -> Result<Self, Error> {
        let connection = if server.is_pooled() {
            None // The most recent connection went through a pooler.
        } else {
            // Opening the connection may reveal a pooler.
            let connection = require_spare_capacity(Connection::open(server, deadline)?)?;
            (!server.is_pooled()).then_some(connection)
        };
        let Some(mut connection) = connection else {
            let text =
                format!("{} is behind a pooler, which does not forward notifications", server.name);
            return Err(Error::new(ErrorKind::Unsupported, text));
        };
        connection.run(&format!("LISTEN {channel}"), deadline)?;
        Ok(Self { connection: ProcessLocal::new(Some(connection)) })
    }
}

impl News for PostgresListener {
    fn wait(&mut self, until: Instant, notify: &mut dyn FnMut(Heard)) -> Result<(), Error> {
        self.connection.check_fork()?;
        let Some(connection) = &mut *self.connection else {
            return Err(Error::store("the notification connection has failed; listen again"));
        };
        let payloads =
            connection.notifications(until).inspect_err(|_| drop(self.connection.take()))?;
        for payload in payloads {
            notify(payload.parse().map_or(Heard::Any, Heard::Record));
        }
        Ok(())
    }
}
