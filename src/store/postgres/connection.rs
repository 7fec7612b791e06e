//! One connection: its settings, and the statements over it. `line` moves the bytes.

mod many;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use futures_util::FutureExt;
use futures_util::future::join3;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Row, SimpleQueryMessage, Statement};

use super::dial::{PostgresAddress, PostgresHost, in_turn};
use super::fault::{self, PostgresFault};
use super::line::Line;
use super::parameters::WantedServers;
use super::pooler;
use super::server::PostgresServer;
use super::statements::{Texts, types};
use super::values::{Params, in_order};
use crate::error::Error;
use crate::store::PostgresStatement;
use crate::store::hosts::{first_of, shares};
use crate::store::pool::{ConnectionFailure, Lent};
use crate::store::sql::SqlParams;

/// How long a caller that doesn't wait is held up by another transaction: claims that come at once take a moment.
const A_LOOK: Duration = Duration::from_secs(2);

/// How long a claim that is sent again later takes up its connection: heartbeats and completions need one, too.
const A_CLAIM: Duration = Duration::from_millis(200);

/// Said to the server first, since the statements are made for it: each sees what was committed before
/// it; plans are made once, and never for a table that was small when they were. A scan that is off counts as
/// so dear that the server would compile the statement first, which takes it 0.4 s.
///
/// A statement that waits for a row which another transaction holds is soon given up, and sent again. The server says so,
/// while a deadline that passes in the middle of a statement could as well mean that the server is down.
const SETUP: &str = "SET default_transaction_isolation TO 'read committed';
    SET plan_cache_mode TO force_generic_plan; SET enable_seqscan TO off; SET jit TO off;
    SET lock_timeout TO '100ms'; SET statement_timeout TO 0";

/// Has the server look every second whether we are still there. Else a statement that waits for a lock,
/// and was given up here, would hold its connection there, and might claim later for nobody. Before
/// Postgres 14, and on Windows, servers don't know this; then the lease and `withdraw` must do.
const SETUP_IF_KNOWN: &str = "SET client_connection_check_interval TO '1s'";

/// How many more connections the server takes from this role to this database. Every role may count the connections of all.
const ROOM: &str = "SELECT least(
        current_setting('max_connections')::integer - current_setting('superuser_reserved_connections')::integer
            - coalesce(current_setting('reserved_connections', true)::integer, 0) - count(*),
        nullif(min(r.rolconnlimit), -1) - count(*) FILTER (WHERE a.usesysid = r.oid),
        nullif(min(d.datconnlimit), -1) - count(*) FILTER (WHERE a.datid = d.oid))
    FROM pg_stat_get_activity(NULL) a, pg_roles r, pg_database d
    WHERE a.datid IS NOT NULL AND r.rolname = session_user AND d.datname = current_database()";

pub(super) struct Connection {
    server: Arc<PostgresServer>,
    client: Client,
    /// `None` behind a pooler, which may give each transaction another session.
    prepared: Option<[Option<Statement>; PostgresStatement::COUNT]>,
    line: Line,
    /// Whether its caller asks again if another transaction holds the row.
    pub(super) patient: bool,
    /// The server's clock, and when it had been read.
    clock: (Instant, SystemTime),
    room: Option<i64>,
}

/// How long a look at the server's clock is relied on: no two clocks are equally fast.
const CLOCK_FOR: Duration = Duration::from_secs(600);

/// A statement as the server gets it.
#[derive(Clone, Copy)]
enum Sent<'a> {
    Prepared(&'a Statement),
    Whole {
        text: &'a str,
        /// Of its parameters.
        types: &'a [Type],
        /// In a transaction of its own.
        alone: bool,
    },
}

impl Lent for Connection {
    fn doubt(&mut self) {
        self.line.doubted = true;
    }

    fn room(&self) -> Option<i64> {
        self.room
    }
}

impl Connection {
    /// To the first server of the URL that takes it.
    pub(super) fn open(server: &Arc<PostgresServer>, deadline: Instant) -> Result<Self, Error> {
        first_of(&in_turn(&server.config, &server.places), deadline, |place, until| {
            let opened = Self::to_one_of(server, place, until);
            if opened.is_err() && Instant::now() >= until {
                place.was_silent();
            }
            opened
        })
    }

    /// To the first address of a host that takes it.
    fn to_one_of(
        server: &Arc<PostgresServer>,
        place: &PostgresHost,
        deadline: Instant,
    ) -> Result<Self, Error> {
        let addresses = place.addresses(&server.config, deadline).map_err(|error| {
            ConnectionFailure::from(fault::lost(&server.name, &error.to_string())).into_error()
        })?;
        let mut failed = None;
        for (address, until) in shares(&addresses, deadline) {
            match Self::to(server, place, address, until).map_err(ConnectionFailure::into_error) {
                Ok(connection) => return Ok(connection),
                // Where nobody listens, nothing is learnt about the server.
                Err(_)
                    if failed.as_ref().is_some_and(|it: &Error| !it.is_away() || it.is_full()) => {}
                Err(error) => failed = Some(error),
            }
        }
        Err(failed.expect("a name has an address"))
    }

    fn to(
        server: &Arc<PostgresServer>,
        place: &PostgresHost,
        address: &PostgresAddress,
        deadline: Instant,
    ) -> Result<Self, ConnectionFailure> {
        let (client, line) = Line::open(server, place, address, deadline)?;
        let server = Arc::clone(server);
        let clock = (Instant::now(), SystemTime::now());
        let mut connection =
            Self { server, client, prepared: None, line, patient: true, clock, room: None };
        let has_session = connection.greet(deadline)?;
        connection.server.pooled.store(!has_session, Ordering::Relaxed);
        if has_session {
            connection.prepared = Some([const { None }; PostgresStatement::COUNT]);
            connection.set_up(deadline)?;
        }
        Ok(connection)
    }

    fn set_up(&mut self, deadline: Instant) -> Result<(), ConnectionFailure> {
        let Self { server, client, line, .. } = self;
        // In one round trip.
        let all = join3(
            client.simple_query(ROOM),
            client.batch_execute(SETUP),
            client.batch_execute(SETUP_IF_KNOWN),
        );
        let all = all.map(|(room, set_up, _)| set_up.map(|()| room.unwrap_or_default()));
        self.room = line.finish(&server.name, all, deadline)?.iter().find_map(|said| match said {
            SimpleQueryMessage::Row(row) => row.get(0)?.parse().ok(),
            _ => None,
        });
        Ok(())
    }

    /// Whether it is the same session of the server's from one transaction to the next. Fails if the URL wants another
    /// kind of server.
    fn greet(&mut self, deadline: Instant) -> Result<bool, ConnectionFailure> {
        const WHO: &str = "SELECT pg_backend_pid(), current_setting('transaction_read_only') = 'on', clock_timestamp(),
            pg_is_in_recovery()";
        let named = Line::process_named(&self.client.cancel_token());
        let rows = self.ask(WHO, deadline)?;
        let (process, read_only) = rows.first().map(|row| (row.get(0), row.get(1))).unzip();
        if let Some(row) = rows.first() {
            self.clock = (Instant::now(), row.get(2));
        }
        let refused = match self.server.wanted {
            WantedServers::Any => false,
            WantedServers::ReadWrite => read_only == Some(true),
            WantedServers::ReadOnly => read_only == Some(false),
            WantedServers::Primary => rows.first().is_some_and(|row| row.get(3)),
        };
        if refused {
            let name = &self.server.name;
            let text = format!(
                "{name}: no server fits target_session_attrs in the URL; check which one is the primary"
            );
            return Err(ConnectionFailure::Broken(Error::store(text)));
        }
        Ok(process == named)
    }

    /// The server's name, for texts.
    pub(super) fn server(&self) -> &str {
        &self.server.name
    }

    /// The rows of one of the statements.
    pub(super) fn query(
        &mut self,
        texts: &Texts,
        statement: PostgresStatement,
        params: &SqlParams<'_>,
        deadline: Instant,
    ) -> Result<Vec<Row>, ConnectionFailure> {
        self.in_time(statement, &in_order(params), deadline, |this, params| {
            let query = async |client: &Client, sent: Sent<'_>| match sent {
                Sent::Prepared(statement) => client.query(statement, params).await,
                Sent::Whole { text, types, alone } => {
                    let params = pooler::typed(params, types);
                    let rows = client.query_typed(text, &params);
                    if alone { pooler::alone(client, rows).await } else { rows.await }
                }
            };
            let rows = this.perform(texts, statement, &query, deadline)?;
            let came = !rows.is_empty();
            Ok((rows, came))
        })
    }

    /// Sends a statement with the time at which this side gives it up, if it wants that. A copy that the network, a pooler or the
    /// server itself holds back for longer changes nothing. `sends` it, and says whether anything came of it.
    fn in_time<T>(
        &mut self,
        statement: PostgresStatement,
        params: &Params<'_>,
        deadline: Instant,
        mut send: impl FnMut(&mut Self, &Params<'_>) -> Result<(T, bool), ConnectionFailure>,
    ) -> Result<T, ConnectionFailure> {
        if !statement.is_timed() {
            return Ok(send(self, params)?.0);
        }
        let till = self.till(deadline)?;
        let (done, came) = send(self, &[params, &[&till]].concat())?;
        if came {
            return Ok(done);
        }
        // Somebody may have set the server's clock.
        self.read_clock(deadline)?;
        let till = self.till(deadline)?;
        Ok(send(self, &[params, &[&till]].concat())?.0)
    }

    /// When this side gives up what it sends now, by the server's clock.
    fn till(&mut self, deadline: Instant) -> Result<SystemTime, ConnectionFailure> {
        if self.clock.0.elapsed() > CLOCK_FOR {
            self.read_clock(deadline)?;
        }
        let (read, clock) = self.clock;
        Ok(clock + self.line.given_up_at(deadline).saturating_duration_since(read))
    }

    fn read_clock(&mut self, deadline: Instant) -> Result<(), ConnectionFailure> {
        let rows = self.ask("SELECT clock_timestamp()", deadline)?;
        // No later than now. So the time that is made of it isn't too late.
        self.clock = (Instant::now(), rows[0].get(0));
        Ok(())
    }

    /// How many rows one of the statements changed.
    pub(super) fn execute(
        &mut self,
        texts: &Texts,
        statement: PostgresStatement,
        params: &SqlParams<'_>,
        deadline: Instant,
    ) -> Result<u64, ConnectionFailure> {
        self.in_time(statement, &in_order(params), deadline, |this, params| {
            let execute = async |client: &Client, sent: Sent<'_>| match sent {
                Sent::Prepared(statement) => client.execute(statement, params).await,
                Sent::Whole { text, types, alone } => {
                    let params = pooler::typed(params, types);
                    let count = client.execute_typed(text, &params);
                    if alone { pooler::alone(client, count).await } else { count.await }
                }
            };
            let count = this.perform(texts, statement, &execute, deadline)?;
            Ok((count, count > 0))
        })
    }

    /// Sends a statement until the deadline, if it must give way. One that is refused may be so for what it tells
    /// others: the server's queue of notifications may be full. Then it is done without that, and they look for
    /// themselves.
    fn perform<T>(
        &mut self,
        texts: &Texts,
        statement: PostgresStatement,
        how: &impl AsyncFn(&Client, Sent<'_>) -> Result<T, tokio_postgres::Error>,
        deadline: Instant,
    ) -> Result<T, ConnectionFailure> {
        let most = match statement {
            _ if self.patient && statement.is_of_a_claim() => A_CLAIM,
            _ if self.patient => Duration::MAX,
            _ => A_LOOK,
        };
        let until = Instant::now().checked_add(most).map_or(deadline, |until| until.min(deadline));
        let (mut text, mut tells) = (texts.of(statement), true);
        let mut locked = None;
        loop {
            match self.attempt(text, statement, tells, how, deadline) {
                Ok(done) => return Ok(done),
                Err(PostgresFault::Yielded(_)) if Instant::now() < deadline => {}
                Err(PostgresFault::Locked(error)) if Instant::now() < until => {
                    locked = Some(error);
                }
                Err(PostgresFault::Failed(ConnectionFailure::Broken(error))) => {
                    return Err(ConnectionFailure::Broken(locked.unwrap_or(error)));
                }
                Err(fault) => match texts.untold(statement) {
                    Some(untold) if tells && matches!(fault, PostgresFault::Failed(_)) => {
                        (text, tells) = (untold, false);
                    }
                    _ => return Err(fault.into()),
                },
            }
        }
    }

    /// Sends it once. Prepares only what `tells`: the other text of a statement is seldom needed.
    fn attempt<T>(
        &mut self,
        text: &str,
        statement: PostgresStatement,
        tells: bool,
        how: &impl AsyncFn(&Client, Sent<'_>) -> Result<T, tokio_postgres::Error>,
        deadline: Instant,
    ) -> Result<T, PostgresFault> {
        let Self { server, client, prepared, line, .. } = self;
        let (types, alone) = (types(statement), prepared.is_none());
        let slot = prepared.as_mut().filter(|_| tells).map(|all| &mut all[statement as usize]);
        let sent = match slot {
            None => Sent::Whole { text, types, alone },
            Some(Some(prepared)) => Sent::Prepared(prepared),
            Some(slot) => {
                let preparing = client.prepare_typed(text, types);
                Sent::Prepared(slot.insert(line.drive(&server.name, preparing, deadline)?))
            }
        };
        line.drive(&server.name, how(client, sent), deadline)
    }

    /// The rows of a statement that is seldom needed. Somebody may have locked the table.
    pub(super) fn ask(
        &mut self,
        text: &str,
        deadline: Instant,
    ) -> Result<Vec<Row>, ConnectionFailure> {
        loop {
            let rows = self.client.query_typed(text, &[]);
            match self.line.drive(&self.server.name, rows, deadline) {
                Err(PostgresFault::Locked(_)) if Instant::now() < deadline => {}
                done => return done.map_err(ConnectionFailure::from),
            }
        }
    }

    /// Runs statements that have nothing to say.
    pub(super) fn run(&mut self, text: &str, deadline: Instant) -> Result<(), ConnectionFailure> {
        self.line.finish(&self.server.name, self.client.batch_execute(text), deadline)
    }

    /// What the server tells of its own accord: all that is there, or what comes first until `until`.
    pub(super) fn hear(&mut self, until: Instant) -> Result<Vec<String>, Error> {
        self.line.hear(&self.server.name, until)
    }
}
