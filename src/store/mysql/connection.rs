//! One connection: its settings, and the statements over it. `wire` moves the packets.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::fault::{self, READ_ONLY};
use super::login::{MysqlGreeting, log_in};
use super::statements::{MysqlTexts, fill};
use super::url::MysqlSettings;
use super::wire::{MysqlReply, MysqlSilence, MysqlWire, value};
use crate::error::Error;
use crate::store::MysqlStatement;
use crate::store::hosts::{Address, first_of};
use crate::store::pool::{ConnectionFailure, Lent};
use crate::store::sql::SqlParams;
use crate::store::sql::retry::{Patience, send_until};
use crate::store::stream::Stream;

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

/// Fails, by a subquery with two rows, if the caller has given up. It also fails long before a record with a later epoch could have come and
/// been purged, and on a server that is read-only, which stops no user with `SUPER` by itself.
const GUARD: &str = "SELECT (SELECT 1 UNION ALL SELECT 2 FROM DUAL
    WHERE {now} >= least({till}, @onceflight_began + {grace} / 2) OR concat(@@global.read_only) NOT IN ('0', 'OFF'));";

const TWO_ROWS: u16 = 1242;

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
            Self::to(server, address, until)
        })?;
        connection.serves_until(deadline);
        Ok(connection)
    }

    /// It is new, and the call that it is for has so much time. Its server may be silent for as long.
    pub fn serves_until(&mut self, deadline: Instant) {
        self.wire.stream().serves_until(deadline);
    }

    fn to(server: &Arc<MysqlServer>, address: &Address, deadline: Instant) -> Result<Self, Error> {
        let lost = |silence| {
            let is_full = matches!(&silence, MysqlSilence::Refused(error) if FULL.contains(&error.error_code()));
            let said = Error::from(fault::explain(&server.name, silence));
            if is_full { Error::full(said.to_string()).with_source_of(&said) } else { said }
        };
        let place = (&*address.host, address.port);
        let stream = Stream::connect(&address.host, place, None, deadline);
        let stream = stream.map_err(|error| lost(MysqlSilence::Lost(error)))?;
        let (wire, greeting) = log_in(stream, &server.settings, address).map_err(lost)?;
        let (server, clock) = (Arc::clone(server), (Instant::now(), 0));
        let prepared = [None; MysqlStatement::COUNT];
        let mut connection = Self { server, wire, prepared, clock, room: None };
        connection.greet(&greeting, deadline)?;
        Ok(connection)
    }

    /// Sets the session up. Fails if the server can't be used safely.
    fn greet(&mut self, greeting: &MysqlGreeting, deadline: Instant) -> Result<(), Error> {
        let server = Arc::clone(&self.server);
        let refuse = |why: &str| Err(Error::store(format!("{}{why}", server.name)));
        let (major, minor, patch) = greeting.version;
        let oldest = if greeting.is_mariadb { OLDEST_MARIADB } else { OLDEST_MYSQL };
        if greeting.version < oldest {
            let why = format!(
                " has version {major}.{minor}.{patch}; onceflight needs MySQL 8.0 or MariaDB 10.6"
            );
            return refuse(&why);
        }
        let endless = if greeting.is_mariadb { "max_statement_time" } else { "max_execution_time" };
        let reply = self.ask(&format!("{SETUP}; SET {endless} = 0; {}", fill(WHO)), deadline)?;
        let [variables, status, _] = &reply.results[..] else {
            return refuse(" gives answers that make no sense");
        };
        let variable = |name: &str| {
            let is_it =
                |row: &&_| value(row, 0).is_some_and(|it: String| it.eq_ignore_ascii_case(name));
            let row = variables.iter().chain(status).find(is_it);
            row.and_then(|row| value::<String>(row, 1)).unwrap_or_default()
        };
        let is_on = |name| !matches!(&*variable(name), "" | "OFF" | "0");
        if is_on("read_only") || is_on("innodb_read_only") {
            return refuse(&format!(" takes no writes{READ_ONLY}"));
        }
        // MariaDB tells every user how many servers it replicates from, and MySQL only some users.
        let count = |name| variable(name).parse::<i64>().ok();
        if count("Slaves_running") > Some(0) && !self.server.settings.allow_replica {
            return refuse(
                " is a replica: it lags behind, and work would run twice. Name the primary, and set read_only=ON on all replicas. If all claims go to \
                 this server, as one of two primaries, add ?replica=allow to the URL",
            );
        }
        if is_on("log_bin") && variable("binlog_format").eq_ignore_ascii_case("STATEMENT") {
            return refuse(
                " can't log what the store writes; set binlog_format to ROW or MIXED there",
            );
        }
        if reply.value(2, 0) != Some(greeting.connection) && !server.settings.allow_proxy {
            return refuse(
                " is a proxy, such as ProxySQL or MaxScale. It may ask replicas, which lag behind: then work runs twice. Name the primary itself. \
                 Or let the proxy send all statements of this user to the primary, and add ?proxy=allow to the URL",
            );
        }
        self.clock = (Instant::now(), reply.value(2, 1).unwrap_or(0));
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
            Ok(reply) => Ok(reply.value(0, 0)),
            Err(ConnectionFailure::Refused(_)) => Ok(None),
            Err(broken) => Err(broken),
        }
    }

    /// The server's name, for texts.
    pub fn server(&self) -> &str {
        &self.server.name
    }

    /// Runs one of the statements.
    ///
    /// One that is timed gets the time at which this side gives it up. A copy that the network or the server itself holds back for longer
    /// changes nothing.
    pub fn reply(
        &mut self,
        texts: &MysqlTexts,
        statement: MysqlStatement,
        params: &SqlParams<'_>,
        patience: Patience,
    ) -> Result<MysqlReply, ConnectionFailure> {
        if !statement.is_timed() {
            return self.perform(texts, statement, params, patience);
        }
        let in_time = |this: &mut Self| {
            let params = [params, &[("till", this.till(patience.deadline)?.into())]].concat();
            this.perform(texts, statement, &params, patience)
        };
        let reply = in_time(self)?;
        // A late claim fails, and the next connection reads the clock.
        if reply.changed > 0 || statement.is_of_a_claim() {
            return Ok(reply);
        }
        // Somebody may have set the server's clock.
        self.read_clock(patience.deadline)?;
        in_time(self)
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
        self.clock = (Instant::now(), reply.value(0, 0).unwrap_or(0));
        Ok(())
    }

    fn perform(
        &mut self,
        texts: &MysqlTexts,
        statement: MysqlStatement,
        params: &SqlParams<'_>,
        patience: Patience,
    ) -> Result<MysqlReply, ConnectionFailure> {
        let Self { server, wire, prepared, .. } = self;
        let lost = |silence| fault::explain(&server.name, silence);
        let params = texts.in_order(statement, params);
        Ok(patience.send(statement, || {
            wire.end_by(patience.deadline);
            let number = match &mut prepared[statement as usize] {
                Some(number) => *number,
                none => *none.insert(wire.prepare(texts.own(statement)).map_err(lost)?),
            };
            wire.execute(number, &params).map_err(lost)
        })?)
    }

    /// What comes of a text that is seldom needed, which may have several statements.
    pub fn ask(&mut self, text: &str, deadline: Instant) -> Result<MysqlReply, ConnectionFailure> {
        send_until(deadline, || {
            self.wire.end_by(deadline);
            self.wire.query(text).map_err(|silence| fault::explain(&self.server.name, silence))
        })
    }

    /// Commits `changes`, and then runs `question`. `is_timed`: only if this side still waits once all their rows are locked. The commit is
    /// in the same text, so a process that is paused holds no rows.
    pub fn change_many(
        &mut self,
        changes: &str,
        question: &str,
        is_timed: bool,
        deadline: Instant,
    ) -> Result<MysqlReply, ConnectionFailure> {
        let till = self.till(deadline)?;
        let guard = if is_timed {
            fill(&GUARD.replace("{till}", &till.to_string()))
        } else {
            String::new()
        };
        let begin = fill("SET @onceflight_began = {now}; START TRANSACTION;");
        let reply = self.wire.query(&format!("{begin} {changes}; {guard} COMMIT; {question}"));
        let explain = |silence| ConnectionFailure::from(fault::explain(&self.server.name, silence));
        if matches!(reply, Err(MysqlSilence::Refused(_))) {
            let ended = self.wire.query("ROLLBACK");
            ended.map_err(|silence| ConnectionFailure::Broken(explain(silence).into()))?;
        }
        match reply {
            // The guard has refused, as after an upload over a slow line. Single calls have their own time, and tell any other reason.
            Err(MysqlSilence::Refused(error)) if error.error_code() == TWO_ROWS => {
                Ok(MysqlReply::default())
            }
            reply => reply.map_err(explain),
        }
    }
}
