//! One connection: its settings, and the statements over it. `line` moves the bytes.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use futures_util::future::join3;
use futures_util::{FutureExt, TryStreamExt};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row, RowStream, SimpleQueryMessage, Statement};

use super::dial::{PostgresAddress, PostgresHost, in_turn};
use super::line::Line;
use super::parameters::WantedServers;
use super::pooler;
use super::server::PostgresServer;
use super::statements::{Texts, types};
use super::values::{Params, in_order, typed};
use crate::error::Error;
use crate::store::PostgresStatement;
use crate::store::hosts::{first_of, shares};
use crate::store::pool::{ConnectionFailure, Lent};
use crate::store::sql::SqlParams;
use crate::store::sql::retry::{A_LOOK, Patience, SqlFault, send_until};
use crate::store::sql::steps::SqlReply;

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
    /// The server's clock, and when it had been read.
    clock: (Instant, SystemTime),
    room: Option<i64>,
}

/// How long a look at the server's clock is relied on: no two clocks are equally fast.
const CLOCK_FOR: Duration = Duration::from_secs(600);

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
        let addresses = place.addresses(&server.config, deadline);
        let addresses =
            addresses.map_err(|error| SqlFault::lost(&server.name, &error).with_source(error))?;
        let mut failed = None;
        for (address, until) in shares(&addresses, deadline) {
            match Self::to(server, place, address, until).map_err(Error::from) {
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
        let mut connection = Self { server, client, prepared: None, line, clock, room: None };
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
        self.room = line.drive(&server.name, all, deadline)?.iter().find_map(|said| match said {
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
        let named = pooler::process_named(&self.client.cancel_token());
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

    /// Runs one of the statements.
    ///
    /// One that is timed gets the time at which this side gives it up. A copy that the network, a pooler or the server itself holds back
    /// for longer changes nothing.
    pub(super) fn reply(
        &mut self,
        texts: &Texts,
        statement: PostgresStatement,
        params: &SqlParams<'_>,
        patience: Patience,
    ) -> Result<SqlReply<Row>, ConnectionFailure> {
        let params = in_order(params);
        if !statement.is_timed() {
            return Ok(self.perform(texts, statement, &params, patience)?);
        }
        let in_time = |this: &mut Self| {
            let till = this.till(patience.deadline)?;
            Ok(this.perform(texts, statement, &[&params[..], &[&till]].concat(), patience)?)
        };
        let reply = in_time(self)?;
        if reply.count > 0 {
            return Ok(reply);
        }
        // Somebody may have set the server's clock.
        self.read_clock(patience.deadline)?;
        in_time(self)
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

    /// A statement may be refused for its notification: the server's queue of them may be full. Then it is sent without one, and
    /// callers that wait look for themselves.
    fn perform(
        &mut self,
        texts: &Texts,
        statement: PostgresStatement,
        params: &Params<'_>,
        patience: Patience,
    ) -> Result<SqlReply<Row>, SqlFault> {
        let mut send = |text, keeps| {
            patience
                .send(statement, || self.attempt(text, statement, keeps, params, patience.deadline))
        };
        match (send(texts.of(statement), true), texts.untold(statement)) {
            (Err(SqlFault::Failed(ConnectionFailure::Refused(_))), Some(untold)) => {
                send(untold, false)
            }
            (done, _) => done,
        }
    }

    /// Sends it once. `keeps`: as a prepared statement, if the session lasts.
    fn attempt(
        &mut self,
        text: &str,
        statement: PostgresStatement,
        keeps: bool,
        params: &Params<'_>,
        deadline: Instant,
    ) -> Result<SqlReply<Row>, SqlFault> {
        let Self { server, client, prepared, line, .. } = self;
        let prepared =
            match prepared.as_mut().filter(|_| keeps).map(|all| &mut all[statement as usize]) {
                None => return self.send_whole(text, &typed(params, types(statement)), deadline),
                Some(Some(prepared)) => prepared,
                Some(none) => {
                    let preparing = client.prepare_typed(text, types(statement));
                    none.insert(line.drive(&server.name, preparing, deadline)?)
                }
            };
        line.drive(
            &server.name,
            collect(client.query_raw(prepared, params.iter().copied())),
            deadline,
        )
    }

    /// Sends a statement that isn't prepared. Behind a pooler, it goes in a transaction of its own.
    fn send_whole(
        &mut self,
        text: &str,
        params: &[(&(dyn ToSql + Sync), Type)],
        deadline: Instant,
    ) -> Result<SqlReply<Row>, SqlFault> {
        let Self { server, client, prepared, line, .. } = self;
        let reply = collect(client.query_typed_raw(text, params.iter().cloned()));
        match prepared {
            Some(_) => line.drive(&server.name, reply, deadline),
            None => line.drive(&server.name, pooler::alone(client, reply), deadline),
        }
    }

    /// Runs a statement for many keys. It isn't prepared: beside its rows, its plan costs little. It gets one more parameter: the time at
    /// which this side gives it up.
    pub(super) fn query_many(
        &mut self,
        text: &str,
        params: &[(&(dyn ToSql + Sync), Type)],
        deadline: Instant,
    ) -> Result<Vec<Row>, ConnectionFailure> {
        // Half of the time is for single calls, since one key that is locked holds up all others here.
        let now = Instant::now();
        send_until(now + A_LOOK.min(deadline.saturating_duration_since(now) / 2), || {
            let till = self.till(deadline).map_err(SqlFault::Failed)?;
            let params = [params, &[(&till, Type::TIMESTAMPTZ)]].concat();
            Ok(self.send_whole(text, &params, deadline)?.rows)
        })
    }

    /// The rows of a statement that is seldom needed.
    pub(super) fn ask(
        &mut self,
        text: &str,
        deadline: Instant,
    ) -> Result<Vec<Row>, ConnectionFailure> {
        let Self { server, client, line, .. } = self;
        send_until(deadline, || line.drive(&server.name, client.query_typed(text, &[]), deadline))
    }

    /// Runs statements that have nothing to say.
    pub(super) fn run(&mut self, text: &str, deadline: Instant) -> Result<(), ConnectionFailure> {
        Ok(self.line.drive(&self.server.name, self.client.batch_execute(text), deadline)?)
    }

    /// What the server tells of its own accord: all that is there, or what comes first until `until`.
    pub(super) fn hear(&mut self, until: Instant) -> Result<Vec<String>, Error> {
        self.line.hear(&self.server.name, until)
    }
}

async fn collect(
    sent: impl Future<Output = Result<RowStream, tokio_postgres::Error>>,
) -> Result<SqlReply<Row>, tokio_postgres::Error> {
    let mut stream = pin!(sent.await?);
    let rows = stream.as_mut().try_collect().await?;
    Ok(SqlReply { rows, count: stream.rows_affected().unwrap_or(0), drawn: None })
}
