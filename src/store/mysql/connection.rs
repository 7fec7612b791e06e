//! One connection: its settings, and the statements over it. `wire` moves the packets.

mod many;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use mysql::Row;
use mysql::prelude::FromValue;

use super::fault::{self, MysqlFault, READ_ONLY};
use super::login::{MysqlGreeting, log_in};
use super::statements::{MysqlTexts, fill};
use super::url::{MysqlAddress, MysqlSettings};
use super::wire::{MysqlReply, MysqlSilence, MysqlWire};
use crate::error::Error;
use crate::store::MysqlStatement;
use crate::store::hosts::first_of;
use crate::store::pool::{ConnectionFailure, Lent};
use crate::store::sql::{SqlParam, SqlParams};
use crate::store::stream::Stream;

/// How long a caller that doesn't wait is held up by another transaction.
const A_LOOK: Duration = Duration::from_secs(2);

/// How long a claim that is sent again later takes up its connection: heartbeats and completions need one, too. The server needs a
/// second to give up a lock.
const A_CLAIM: Duration = Duration::from_millis(200);

/// How long a look at the server's clock is relied on: no two clocks are equally fast.
const CLOCK_FOR: Duration = Duration::from_secs(600);

/// Said to the server first. A statement that waits for a row which another transaction holds is soon given up, and sent again. The
/// server says so, while a deadline that passes in the middle of a statement could as well mean that the server is down.
const SETUP: &str = "SET autocommit = 1, sql_mode = 'STRICT_ALL_TABLES', innodb_lock_wait_timeout = 1, sql_safe_updates = 0;
    SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED";

/// What the server is: a name and a value in each row. A server leaves out what it doesn't know.
const WHO: &str = "SHOW VARIABLES WHERE variable_name IN ('read_only', 'innodb_read_only', 'max_allowed_packet', 'wsrep_on', 'log_bin', 'binlog_format',
        'max_connections', 'max_user_connections');
    SHOW GLOBAL STATUS WHERE variable_name IN ('Slaves_running', 'Threads_connected');
    SELECT connection_id(), {now}";

/// How many connections this user has. Every user sees its own.
const OWN_CONNECTIONS: &str = "SELECT count(*) FROM information_schema.processlist WHERE user = substring_index(user(), '@', 1)";

/// The errors by which a server refuses a login because it has as many connections as it allows: in all, or of this user.
const FULL: [u16; 3] = [1040, 1203, 1226];

/// In a Galera cluster, each node is asked for what the others have committed.
const UP_TO_DATE: &str = "SET wsrep_sync_wait = 7";

/// The oldest that know `SKIP LOCKED`.
const OLDEST_MYSQL: (u16, u16, u16) = (8, 0, 1);
const OLDEST_MARIADB: (u16, u16, u16) = (10, 6, 0);

/// A server, and how to get there.
pub(super) struct MysqlServer {
    pub settings: MysqlSettings,
    /// For texts: without the password.
    pub name: String,
    /// The largest packet that it takes, and sends.
    largest: AtomicUsize,
}

pub(super) struct MysqlConnection {
    server: Arc<MysqlServer>,
    wire: MysqlWire,
    prepared: [Option<u32>; MysqlStatement::COUNT],
    /// Whether its caller asks again if another transaction holds the row.
    pub patient: bool,
    /// The server's clock in microseconds, and when it had been read.
    clock: (Instant, i64),
    room: Option<i64>,
}

impl Lent for MysqlConnection {
    fn room(&self) -> Option<i64> {
        self.room
    }
}

impl Drop for MysqlConnection {
    fn drop(&mut self) {
        self.wire.quit();
    }
}

/// What a packet has beside a key or a response: the other columns.
const BESIDE: usize = 4 << 10;

impl MysqlServer {
    pub fn of(url: &str) -> Result<Self, Error> {
        let settings = MysqlSettings::parse(url)?;
        let hosts: Vec<_> = settings.addresses.iter().map(ToString::to_string).collect();
        let name = format!("mysql at {}", hosts.join(","));
        Ok(Self { settings, name, largest: AtomicUsize::new(0) })
    }

    /// So many bytes may a key or a response have.
    pub fn most(&self) -> usize {
        self.largest.load(Ordering::Relaxed).saturating_sub(BESIDE)
    }
}

impl MysqlConnection {
    /// To the first server of the URL that takes writes.
    pub fn open(server: &Arc<MysqlServer>, deadline: Instant) -> Result<Self, Error> {
        let mut connection = first_of(&server.settings.addresses, deadline, |address, until| {
            Self::to(server, address, until).map_err(ConnectionFailure::into_error)
        })?;
        connection.serves_until(deadline);
        Ok(connection)
    }

    /// It is new, and the call that it is for has so much time. Its server may be silent for as long.
    pub fn serves_until(&mut self, deadline: Instant) {
        self.wire.stream().serves_until(deadline);
    }

    fn to(
        server: &Arc<MysqlServer>,
        address: &MysqlAddress,
        deadline: Instant,
    ) -> Result<Self, ConnectionFailure> {
        let lost = |silence| {
            let is_full = matches!(&silence, MysqlSilence::Refused(error) if FULL.contains(&error.error_code()));
            match ConnectionFailure::from(fault::explain(&server.name, silence)) {
                said if is_full => {
                    ConnectionFailure::Broken(Error::full(said.into_error().to_string()))
                }
                said => said,
            }
        };
        let place = (&*address.host, address.port);
        let stream = Stream::connect(&address.host, place, None, deadline);
        let stream = stream.map_err(|error| lost(MysqlSilence::Lost(error)))?;
        let (wire, greeting) = log_in(stream, &server.settings, address).map_err(lost)?;
        let (server, clock) = (Arc::clone(server), (Instant::now(), 0));
        let prepared = [None; MysqlStatement::COUNT];
        let mut connection = Self { server, wire, prepared, patient: true, clock, room: None };
        connection.greet(&greeting, deadline)?;
        Ok(connection)
    }

    /// Sets the session up. Fails if the server can't be used safely.
    fn greet(
        &mut self,
        greeting: &MysqlGreeting,
        deadline: Instant,
    ) -> Result<(), ConnectionFailure> {
        let refuse = |this: &Self, why: &str| {
            Err(ConnectionFailure::Broken(Error::store(format!("{}{why}", this.server.name))))
        };
        let (major, minor, patch) = greeting.version;
        let oldest = if greeting.is_mariadb { OLDEST_MARIADB } else { OLDEST_MYSQL };
        if greeting.version < oldest {
            let why = format!(
                " has version {major}.{minor}.{patch}; onceflight needs MySQL 8.0 or MariaDB 10.6"
            );
            return refuse(self, &why);
        }
        let endless = if greeting.is_mariadb { "max_statement_time" } else { "max_execution_time" };
        let reply = self.ask(&format!("{SETUP}; SET {endless} = 0; {}", fill(WHO)), deadline)?;
        let [variables, status, who] = &reply.results[..] else {
            return refuse(self, " gives answers that make no sense");
        };
        let variable = |name: &str| {
            let row = variables
                .iter()
                .chain(status)
                .find(|row| text(row, 0).is_some_and(|it| it.eq_ignore_ascii_case(name)));
            row.and_then(|row| text(row, 1)).unwrap_or_default()
        };
        let is_on = |name| !matches!(&*variable(name), "" | "OFF" | "0");
        if is_on("read_only") || is_on("innodb_read_only") {
            return refuse(self, &format!(" takes no writes{READ_ONLY}"));
        }
        // MariaDB tells every user how many servers it replicates from, and MySQL only some users.
        let count = |name| variable(name).parse::<i64>().ok();
        if count("Slaves_running") > Some(0) && !self.server.settings.allow_replica {
            return refuse(
                self,
                " is a replica: it lags behind, and work would run twice. Name the primary, and set read_only=ON on all replicas. If all claims go to \
                 this server, as one of two primaries, add ?replica=allow to the URL",
            );
        }
        if is_on("log_bin") && variable("binlog_format").eq_ignore_ascii_case("STATEMENT") {
            return refuse(
                self,
                " can't log what the store writes; set binlog_format to ROW or MIXED there",
            );
        }
        let connection: Option<u64> = who.first().and_then(|row| number(row, 0));
        if connection != Some(greeting.connection.into()) && !self.server.settings.allow_proxy {
            return refuse(
                self,
                " is a proxy, such as ProxySQL or MaxScale. It may ask replicas, which lag behind: then work runs twice. Name the primary itself. \
                 Or let the proxy send all statements of this user to the primary, and add ?proxy=allow to the URL",
            );
        }
        self.clock = (Instant::now(), who.first().and_then(|row| number(row, 1)).unwrap_or(0));
        let largest = variable("max_allowed_packet").parse().unwrap_or(usize::MAX);
        self.server.largest.store(largest, Ordering::Relaxed);
        if is_on("wsrep_on") {
            self.ask(UP_TO_DATE, deadline)?;
        }
        let in_all = count("max_connections").zip(count("Threads_connected"));
        let own = match count("max_user_connections").filter(|most| *most > 0) {
            Some(most) => Some((most, self.own_connections(deadline)?.unwrap_or(most))),
            None => None,
        };
        self.room = in_all.into_iter().chain(own).map(|(most, used)| most - used).min();
        Ok(())
    }

    /// `None`: the server doesn't tell.
    fn own_connections(&mut self, deadline: Instant) -> Result<Option<i64>, ConnectionFailure> {
        match self.ask(OWN_CONNECTIONS, deadline) {
            Ok(reply) => Ok(reply.results.iter().flatten().find_map(|row| number(row, 0))),
            Err(ConnectionFailure::Refused(_)) => Ok(None),
            Err(broken) => Err(broken),
        }
    }

    /// The server's name, for texts.
    pub fn server(&self) -> &str {
        &self.server.name
    }

    /// What comes of one of the statements. It is sent until the deadline, if it must give way.
    pub fn run(
        &mut self,
        texts: &MysqlTexts,
        statement: MysqlStatement,
        params: &SqlParams<'_>,
        deadline: Instant,
    ) -> Result<MysqlReply, ConnectionFailure> {
        if !statement.is_timed() {
            return self.perform(texts, statement, params, deadline);
        }
        let reply = self.in_time(texts, statement, params, deadline)?;
        // A late claim fails, and the next connection reads the clock.
        if reply.changed > 0 || statement.is_of_a_claim() {
            return Ok(reply);
        }
        // Somebody may have set the server's clock.
        self.read_clock(deadline)?;
        self.in_time(texts, statement, params, deadline)
    }

    /// Sends a statement with the time at which this side gives it up. A copy that the network or the server itself holds back for
    /// longer changes nothing.
    fn in_time(
        &mut self,
        texts: &MysqlTexts,
        statement: MysqlStatement,
        params: &SqlParams<'_>,
        deadline: Instant,
    ) -> Result<MysqlReply, ConnectionFailure> {
        let params = [params, &[("till", self.till(deadline)?.into())]].concat();
        self.perform(texts, statement, &params, deadline)
    }

    /// When this side gives up what it sends now, by the server's clock.
    fn till(&mut self, deadline: Instant) -> Result<i64, ConnectionFailure> {
        if self.clock.0.elapsed() > CLOCK_FOR {
            self.read_clock(deadline)?;
        }
        self.wire.end_by(deadline);
        let (read, clock) = self.clock;
        let left = self.wire.stream().given_up_at().saturating_duration_since(read);
        Ok(clock.saturating_add(i64::try_from(left.as_micros()).unwrap_or(i64::MAX)))
    }

    fn read_clock(&mut self, deadline: Instant) -> Result<(), ConnectionFailure> {
        let reply = self.ask(&fill("SELECT {now}"), deadline)?;
        // No later than now. So the time that is made of it isn't too late.
        let row = reply.results.first().and_then(|rows| rows.first());
        self.clock = (Instant::now(), row.and_then(|row| number(row, 0)).unwrap_or(0));
        Ok(())
    }

    fn perform(
        &mut self,
        texts: &MysqlTexts,
        statement: MysqlStatement,
        params: &SqlParams<'_>,
        deadline: Instant,
    ) -> Result<MysqlReply, ConnectionFailure> {
        let most = match statement {
            _ if self.patient && statement.is_of_a_claim() => A_CLAIM,
            _ if self.patient => Duration::MAX,
            _ => A_LOOK,
        };
        let until = Instant::now().checked_add(most).map_or(deadline, |until| until.min(deadline));
        let params = texts.in_order(statement, params);
        let mut locked = None;
        loop {
            match self.attempt(texts, statement, &params, deadline) {
                Ok(reply) => return Ok(reply),
                Err(MysqlFault::Yielded(_)) if Instant::now() < deadline => thread::yield_now(),
                Err(MysqlFault::Locked(error)) if Instant::now() < until => locked = Some(error),
                Err(MysqlFault::Failed(ConnectionFailure::Broken(error))) => {
                    return Err(ConnectionFailure::Broken(locked.unwrap_or(error)));
                }
                Err(fault) => return Err(fault.into()),
            }
        }
    }

    fn attempt(
        &mut self,
        texts: &MysqlTexts,
        statement: MysqlStatement,
        params: &[SqlParam<'_>],
        deadline: Instant,
    ) -> Result<MysqlReply, MysqlFault> {
        let Self { server, wire, prepared, .. } = self;
        let lost = |silence| fault::explain(&server.name, silence);
        wire.end_by(deadline);
        let number = match &mut prepared[statement as usize] {
            Some(number) => *number,
            none => *none.insert(wire.prepare(texts.own(statement)).map_err(lost)?),
        };
        wire.execute(number, params).map_err(lost)
    }

    /// What comes of a text that is seldom needed, which may have several statements. Somebody may have locked the table.
    pub fn ask(&mut self, text: &str, deadline: Instant) -> Result<MysqlReply, ConnectionFailure> {
        loop {
            self.wire.end_by(deadline);
            let reply = self.wire.query(text);
            match reply.map_err(|silence| fault::explain(&self.server.name, silence)) {
                Err(MysqlFault::Locked(_) | MysqlFault::Yielded(_))
                    if Instant::now() < deadline => {}
                done => return done.map_err(ConnectionFailure::from),
            }
        }
    }
}

/// A number of an answer to a text.
pub(super) fn number<T: FromValue>(row: &Row, column: usize) -> Option<T> {
    row.get_opt(column)?.ok()
}

/// A text of an answer to a text.
pub(super) fn text(row: &Row, column: usize) -> Option<String> {
    row.get_opt(column)?.ok()
}
