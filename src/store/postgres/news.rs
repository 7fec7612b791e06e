//! What was settled, as the server tells it: LISTEN on a connection of its own.
//!
//! A settlement's NOTIFY is part of its transaction, so it is told if and when that is committed, and
//! its payload is the record's id. Behind a pooler that can't be had, and who waits looks for himself. The connection outlives the waits; once it fails, news may have been
//! missed, and all that this listener says is an error.

use std::mem;
use std::sync::Arc;
use std::time::Instant;

use super::connection::Connection;
use super::server::PostgresServer;
use crate::error::{Error, ErrorKind};
use crate::fork;
use crate::store::pool::{ConnectionFailure, spare};
use crate::store::{Heard, News};

pub(super) struct PostgresListener {
    /// `None` once it has failed.
    connection: Option<Connection>,
    generation: u64,
}

impl PostgresListener {
    pub(super) fn open(
        server: &Arc<PostgresServer>,
        channel: &str,
        deadline: Instant,
    ) -> Result<Self, Error> {
        let generation = fork::enrol();
        let connection = if server.is_pooled() {
            None // as far as the last connection could tell
        } else {
            Some(spare(Connection::open(server, deadline)?)?).filter(|_| !server.is_pooled())
        };
        let Some(mut connection) = connection else {
            let text = format!("{} is behind a pooler, which passes no notifications", server.name);
            return Err(Error::new(ErrorKind::Unsupported, text));
        };
        connection
            .run(&format!("LISTEN {channel}"), deadline)
            .map_err(ConnectionFailure::into_error)?;
        Ok(Self { connection: Some(connection), generation })
    }

    fn is_forked(&self) -> bool {
        fork::generation() != self.generation
    }
}

impl News for PostgresListener {
    fn wait(&mut self, until: Instant, heard: &mut dyn FnMut(Heard)) -> Result<(), Error> {
        if self.is_forked() {
            return Err(ErrorKind::Forked.into());
        }
        let Some(connection) = &mut self.connection else {
            return Err(Error::store("the connection for notifications has failed; listen again"));
        };
        let news = connection.hear(until).inspect_err(|_| drop(self.connection.take()))?;
        for payload in news {
            heard(payload.parse().map_or(Heard::Any, Heard::Record));
        }
        Ok(())
    }
}

impl Drop for PostgresListener {
    fn drop(&mut self) {
        if self.is_forked() {
            // The parent's, which uses it.
            mem::forget(self.connection.take());
        }
    }
}
