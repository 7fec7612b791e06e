//! What moves a connection's bytes.
//!
//! `tokio_postgres` wants its connection driven by a task. Here the thread that makes a call drives it meanwhile, so
//! that there are no threads of ours, and every call ends at its deadline though the server be frozen. A connection that
//! was cut off so is of no use any more: it owes an answer that somebody else would take for theirs.
//!
//! No runtime takes part. So a store works in any program: on a runtime's own threads, too.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use std::{io, mem};

use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::{AsyncMessage, Client};

use super::dial::{PostgresAddress, PostgresHost};
use super::executor::Executor;
use super::security::{PLAIN, is_about_tls};
use super::server::PostgresServer;
use super::wire::{Driver, Moved};
use super::{fault, passfile};
use crate::error::Error;
use crate::platform::sync::Mutex;
use crate::store::sql::retry::SqlFault;
use crate::store::stream::{LOOK, put_off};

/// After so long, a connection that has served before is taken for one that a firewall forgot.
const SILENCE: Duration = Duration::from_secs(1);

pub(super) struct Line {
    /// `None` once it has ended; it mustn't be driven then.
    driver: Option<Box<dyn Driver>>,
    executor: Executor,
    /// Payloads of notifications that nobody took yet.
    heard: Vec<String>,
    moved: Arc<Mutex<Moved>>,
    /// Whether the server may be silent for no longer than [`SILENCE`].
    pub(super) doubted: bool,
}

impl Line {
    /// Connects to an address of a host, and logs in.
    pub(super) fn open(
        server: &PostgresServer,
        place: &PostgresHost,
        address: &PostgresAddress,
        deadline: Instant,
    ) -> Result<(Client, Self), SqlFault> {
        let PostgresServer { config, name, security, passfile, .. } = server;
        let timeout = config.get_connect_timeout();
        let deadline = timeout.map_or(deadline, |timeout| deadline.min(Instant::now() + *timeout));
        let lost = |error: io::Error| match error.kind() {
            io::ErrorKind::TimedOut => SqlFault::late(name).with_source(error),
            _ => SqlFault::lost(name, &error).with_source(error),
        };
        let mut config = config.clone();
        if config.get_password().is_none()
            && let Some(file) = passfile
            && let Some(password) = passfile::password(file, &place.named(), place.port, &config)
        {
            config.password(password);
        }
        let mut executor = Executor::new().map_err(lost)?;
        let modes = if address.is_file() { PLAIN } else { security.modes };
        for (number, mode) in modes.iter().enumerate() {
            let wire = address.connect(&config, &executor, deadline).map_err(lost)?;
            let moved = wire.moved();
            let login = pin!(security.log_in(*mode, &place.name, &config, wire));
            match executor.run(login, deadline).ok_or_else(|| SqlFault::late(name))? {
                Ok((client, driver)) => {
                    let (driver, heard) = (Some(driver), Vec::new());
                    return Ok((client, Self { driver, executor, heard, moved, doubted: false }));
                }
                Err(error) if error.as_db_error().is_some_and(is_full) => {
                    let said = Error::from(fault::explain(name, error));
                    return Err(SqlFault::broken(
                        Error::full(said.to_string()).with_source_of(&said),
                    ));
                }
                Err(error) if number + 1 < modes.len() && is_about_tls(&error) => {
                    security.warn_of_fallback(*mode, name, &error);
                }
                Err(error) => return Err(fault::explain(name, error)),
            }
        }
        unreachable!("the last mode is done or fails")
    }

    /// When this side gives up what it sends now, if the server stays silent.
    pub(super) fn given_up_at(&self, deadline: Instant) -> Instant {
        let until = put_off(deadline);
        if self.doubted { until.min(Instant::now() + SILENCE) } else { until }
    }

    /// Drives until `work` is done, or until `deadline` while no transfer goes on.
    pub(super) fn drive<T>(
        &mut self,
        server: &str,
        work: impl Future<Output = Result<T, tokio_postgres::Error>>,
        deadline: Instant,
    ) -> Result<T, SqlFault> {
        let mut work = pin!(work);
        let Self { driver, executor, heard, moved, doubted } = self;
        let mut both = pin!(poll_fn(|context| {
            let ended = advance(driver, heard, context);
            // The answer may have come before the end.
            match work.as_mut().poll(context) {
                Poll::Ready(done) => Poll::Ready(done.map_err(Some)),
                Poll::Pending => ended.map_or_else(|end| Poll::Ready(Err(end)), |()| Poll::Pending),
            }
        }));
        moved.lock().flow.end_by(deadline);
        let begun = Instant::now();
        let given_up_at = || {
            let Moved { flow, heard } = &*moved.lock();
            if *doubted && !flow.has_flowed() {
                flow.until().min(begun.max(*heard) + SILENCE)
            } else {
                flow.until()
            }
        };
        let done = loop {
            let done = executor.run(both.as_mut(), given_up_at().min(Instant::now() + LOOK));
            if done.is_some() || Instant::now() >= given_up_at() {
                break done;
            }
        };
        match done {
            Some(done) => done.map_err(|end| ended(server, end)),
            None => Err(SqlFault::late(server)),
        }
    }

    /// What the server tells of its own accord: all that is there, or what comes first until `until`.
    pub(super) fn hear(&mut self, server: &str, until: Instant) -> Result<Vec<String>, Error> {
        let Self { driver, executor, heard, .. } = self;
        let some = pin!(poll_fn(|context| match advance(driver, heard, context) {
            _ if !heard.is_empty() => Poll::Ready(Ok(())),
            Ok(()) => Poll::Pending,
            Err(end) => Poll::Ready(Err(end)),
        }));
        match executor.run(some, until) {
            Some(Ok(())) | None => Ok(mem::take(heard)),
            Some(Err(end)) => Err(ended(server, end).into()),
        }
    }
}

/// Why the connection or a call has ended, if the driver knows.
fn ended(server: &str, error: Option<tokio_postgres::Error>) -> SqlFault {
    error.map_or_else(|| SqlFault::lost(server, "closed"), |error| fault::explain(server, error))
}

/// Whether the server takes no more connections. `PgBouncer` has no code of its own for that.
fn is_full(said: &DbError) -> bool {
    *said.code() == SqlState::TOO_MANY_CONNECTIONS
        || said.message().starts_with("no more connections allowed")
}

/// Moves what can be moved now. An error: it has ended, and why if that is known.
fn advance(
    driver: &mut Option<Box<dyn Driver>>,
    heard: &mut Vec<String>,
    context: &mut Context<'_>,
) -> Result<(), Option<tokio_postgres::Error>> {
    loop {
        match driver.as_mut().ok_or(None)?.poll_message(context) {
            Poll::Ready(Some(Ok(AsyncMessage::Notification(news)))) => {
                heard.push(news.payload().to_owned());
            }
            Poll::Ready(Some(Ok(_))) => {} // notices are for people
            Poll::Ready(end) => {
                *driver = None;
                return Err(end.and_then(Result::err));
            }
            Poll::Pending => return Ok(()),
        }
    }
}
