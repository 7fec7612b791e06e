//! Records in Postgres (12 or newer; tested with 15).
//!
//! One row a record, in `onceflight_records`:
//!
//! | column | type | |
//! |-|-|-|
//! | `id` | `bytea`, primary key | 16 bytes: the hash of scope and key |
//! | `scope`, `key` | `bytea` | whose record, compared whole |
//! | `fingerprint` | `bytea` or NULL | what says "the same payload" |
//! | `state` | `smallint` | 1 in progress, 2 completed, 3 released |
//! | `token`, `epoch` | `bytea`, `bigint` | whose lead, zeros once it is abandoned; `epoch` from the sequence `onceflight_epochs` |
//! | `attempt`, `taken_over` | `integer`, `boolean` | 1 for a flight's first lead; whether the one before was lost |
//! | `lease_until` | `timestamptz` | `infinity`: no lease |
//! | `keep` | `interval` or NULL | how long past its lease a lost lead is remembered; NULL: for ever |
//! | `expires_at` | `timestamptz` | from when it counts as gone; `infinity`: never |
//! | `status`, `body` | `integer`, `bytea` | of the response. While in progress, `status` is about checkpoints and `forget`: see `sql/checkpoint.sql` |
//! | `checkpoint` | `bytea` or NULL | for a successor |
//! | `watched` | `boolean` | somebody waits for this lead elsewhere |
//! | `created_at` | `timestamptz` | when the flight began: for operators |
//!
//! Each transition is one statement, one round trip and one transaction:
//!
//! | from | to | by |
//! |-|-|-|
//! | none | in progress | `sql/insert.sql`, which returns the record if there is one |
//! | free to be claimed | in progress | `sql/replace.sql`, after that record was judged |
//! | in progress | completed | `UPDATE … WHERE id, token, epoch, state = 1`, with a `pg_notify` if it is watched |
//! | in progress | released, or none | the same, or a `DELETE` |
//! | any | none | `forget`, `evict`, `purge` |
//!
//! 1. A replay, and any other refusal, is one statement that only reads: no lock of a row, no WAL. (But for the first that
//!    waits for a lead, which marks it.)
//! 2. A claim of a free key holds an advisory lock of that key, which no other claim of the key can have
//!    before this one is committed. The epoch is drawn under it, so a key's epochs are in the order of its
//!    leads, over evictions and purges too. The sequence isn't owned by the table, so truncating that
//!    doesn't set it back.
//!    Logical replication leaves it behind; `fences.rs` sets it ahead again.
//! 3. The record that a claim replaces is still the one that it judged: its epoch, its state, and whether
//!    lease and record have ended stand in the `WHERE` of the write.
//! 4. All times are the server's `clock_timestamp()`, for it has no other clock to ask. If somebody sets
//!    that, leases and responses end so much sooner or later. Where a lease ends too soon another may take
//!    over; who led is stale then. Epochs go by no clock.
//!
//! Durability is the server's: what was answered survives a crash if `synchronous_commit` is on, and a
//! failover if the standby is synchronous. Otherwise the last claims and epochs before it may be
//! forgotten, and given out again.
//!
//! Through a pooler, which may change sessions between transactions, nothing is kept in a session (`pooler.rs`).

mod connection;
mod dial;
#[cfg(feature = "capi")]
pub(super) mod dialect;
mod executor;
mod fault;
mod fences;
mod line;
mod many;
mod news;
mod parameters;
mod passfile;
mod pooler;
mod schema;
mod security;
mod service;
mod statements;
mod transaction;
mod undecided;
mod url;
mod values;
mod wire;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio_postgres::Row;
use tokio_postgres::config::Host;

use self::connection::{Connection, PostgresServer};
use self::fences::Fences;
use self::news::PostgresListener;
use self::parameters::PostgresSettings;
use self::schema::Schema;
#[cfg(feature = "capi")]
pub(crate) use self::schema::tables;
use self::security::Security;
use self::statements::Texts;
#[cfg(feature = "capi")]
pub(crate) use self::statements::unqualified;
use super::pool::{ConnectionFailure, Pool};
use super::sql::claim::ClaimOrder;
use super::sql::{self, PlaceSearch, SqlFound, SqlParams, SqlRun, verbs};
use super::{
    Claim, Claimed, Held, News, PostgresStatement, Record, RecordId, RecordKey, RecordState,
    Release, Response, Settled, Store, Token, Undecided,
};
use crate::clock;
use crate::error::{Error, ErrorKind};

/// How long [`PostgresStore::open`] waits for an answer, and any opening for its tables to be made.
const OPENING: Duration = Duration::from_secs(10);

/// The server takes a gigabyte in one piece. A record has two pieces that may be large.
const MAX_BYTES: usize = 512 << 20;

/// Records in Postgres 12 or newer. Threads may share it. Each call takes a connection, and blocks. In asynchronous code, call
/// it where blocking is allowed.
///
/// Leases are counted by the server's wall clock. If somebody sets it forward, a lease can end too early: another caller takes
/// over, and the first one gets [`Stale`](crate::ErrorKind::Stale). If it is set back, lost leaders are replaced later. Fences
/// grow in any case. Have the clock adjusted slowly.
///
/// ```no_run
/// use onceflight::IdempotencyTable;
/// use onceflight::store::PostgresStore;
/// use std::sync::Arc;
///
/// let store = PostgresStore::open("postgres://shop@db.internal/shop")?;
/// let table = IdempotencyTable::over(Arc::new(store))?;
/// # Ok::<(), onceflight::Error>(())
/// ```
pub struct PostgresStore {
    server: Arc<PostgresServer>,
    texts: Texts,
    many: many::ManyTexts,
    fences: Arc<Fences>,
    channel: String,
    pool: Pool<Connection>,
    /// By the page that comes next.
    search: PlaceSearch<i64>,
    /// Asks how many pages there are.
    size: String,
    /// Such a server refuses `Insert` even for a key that has a record. So claims read first until one of them leads.
    is_read_only: AtomicBool,
}

impl PostgresStore {
    /// Opens the store that a URL names: `postgres://USER:PASSWORD@HOST:PORT/DATABASE?PARAMETER=VALUE`. Its parameters are those of
    /// [libpq](https://www.postgresql.org/docs/current/libpq-connect.html#LIBPQ-PARAMKEYWORDS), and `max_connections=N`. What it doesn't
    /// say may stand in the variables `PG…`, a service file or a password file, as for `psql`. Makes the tables, in the
    /// first schema of the `search_path`, unless they are there. Takes 10 seconds at most.
    ///
    /// # Errors
    /// [`Invalid`](ErrorKind::Invalid): the URL. [`Unsupported`](ErrorKind::Unsupported): it wants TLS, and
    /// this build has none (feature `tls`).
    /// [`Store`](ErrorKind::Store): the server can't be reached, or its tables can't be made or used.
    pub fn open(url: &str) -> Result<Self, Error> {
        Self::open_within(url, None)
    }

    /// [`open`](Self::open) for a table that has a `store_timeout`.
    pub(crate) fn open_within(url: &str, timeout: Option<Duration>) -> Result<Self, Error> {
        let (server, max_connections) = PostgresServer::of(url)?;
        let server = Arc::new(server);
        let deadline = clock::instant_after(timeout.unwrap_or(OPENING));
        let mut connection = Connection::open(&server, deadline)?;
        let prepared = Schema::prepare(&mut connection, deadline);
        let schema = prepared.map_err(ConnectionFailure::into_error)?;
        let fences = Arc::new(Fences::new(&schema));
        fences.keep(&mut connection, deadline).map_err(ConnectionFailure::into_error)?;
        let pool = {
            let (server, fences) = (Arc::clone(&server), Arc::clone(&fences));
            Pool::new(max_connections, move |deadline| {
                let mut connection = Connection::open(&server, deadline)?;
                fences.keep(&mut connection, deadline).map_err(ConnectionFailure::into_error)?;
                Ok(connection)
            })
        };
        pool.keep(connection);
        let (texts, channel) = (Texts::new(&schema), schema.channel());
        let (search, size) = (PlaceSearch::default(), schema.fill(undecided::SIZE));
        let many = many::ManyTexts::new(&schema);
        Ok(Self {
            server,
            texts,
            many,
            fences,
            channel,
            pool,
            search,
            size,
            is_read_only: AtomicBool::new(false),
        })
    }

    /// Limits the connections (16 by default, at least one). They are opened when they are needed. If all are in use, calls
    /// wait. Each listener has one more.
    #[must_use]
    pub fn with_max_connections(mut self, max: usize) -> Self {
        self.pool.set_max(max);
        self
    }

    /// The text of a statement, for programs that run it on their own connection.
    ///
    /// ```no_run
    /// use onceflight::store::{PostgresStatement, PostgresStore};
    ///
    /// let store = PostgresStore::open("postgres://shop@db.internal/shop")?;
    /// println!("{}", store.sql(PostgresStatement::Claim));
    /// # Ok::<(), onceflight::Error>(())
    /// ```
    pub fn sql(&self, statement: PostgresStatement) -> &str {
        self.texts.public(statement)
    }

    /// Claims by `run`. A lead's fence is above all that were known before.
    fn claim_by(
        &self,
        run: &mut impl SqlRun,
        key: &RecordKey,
        claim: &Claim<'_>,
        order: ClaimOrder,
        deadline: Instant,
    ) -> Result<Claimed, Error> {
        loop {
            let known = self.fences.highest();
            let mut claimed = verbs::claim(run, key, claim, order)?;
            let Claimed::Lead(grant) = &mut claimed else { return Ok(claimed) };
            if grant.epoch < known {
                let keep = |connection: &mut Connection| self.fences.keep(connection, deadline);
                // Otherwise the claim was sent again, and its lead had that epoch from the start.
                if self.pool.with(deadline, keep)? > known + fences::AHEAD / 2 {
                    let (id, held) = (key.id(), Held { token: claim.token, epoch: grant.epoch });
                    let rows = run.rows(PostgresStatement::Fence, &verbs::lead(&id, &held))?;
                    // Without one the lead has ended meanwhile, or the answer that it got one was lost.
                    let Some(row) = rows.first() else { continue };
                    grant.epoch = sql::epoch(row, id)?;
                }
            }
            self.fences.note(grant.epoch);
            return Ok(claimed);
        }
    }

    /// What the verbs run their statements by.
    fn until(&self, deadline: Instant) -> Until<'_> {
        Until { store: self, deadline, looks_once: false }
    }
}

/// A connection of the pool for each statement.
struct Until<'a> {
    store: &'a PostgresStore,
    deadline: Instant,
    /// Doesn't wait for other transactions for long.
    looks_once: bool,
}

impl SqlRun for Until<'_> {
    type Row = Row;

    fn most(&self) -> usize {
        MAX_BYTES
    }

    fn rows(
        &mut self,
        statement: PostgresStatement,
        params: &SqlParams<'_>,
    ) -> Result<Vec<Row>, Error> {
        let Self { store, deadline, looks_once } = *self;
        store.pool.with(deadline, |connection| {
            connection.patient = !looks_once;
            connection.query(&store.texts, statement, params, deadline)
        })
    }

    fn count(
        &mut self,
        statement: PostgresStatement,
        params: &SqlParams<'_>,
    ) -> Result<u64, Error> {
        let Self { store, deadline, looks_once } = *self;
        store.pool.with(deadline, |connection| {
            connection.patient = !looks_once;
            connection.execute(&store.texts, statement, params, deadline)
        })
    }
}

impl fmt::Debug for PostgresStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The password stands in the configuration.
        f.debug_struct("PostgresStore").field("server", &self.server.name).finish_non_exhaustive()
    }
}

impl PostgresServer {
    /// And how many connections there may be to it.
    fn of(url: &str) -> Result<(Self, usize), Error> {
        let invalid = |detail: &str| {
            Error::new(ErrorKind::Invalid, format!("this Postgres URL can't be used: {detail}"))
        };
        let PostgresSettings { config, max_connections, wanted, security, passfile } =
            PostgresSettings::parse(url).map_err(|why| invalid(&why))?;
        let mut hosts: Vec<String> = config.get_hosts().iter().map(host).collect();
        if hosts.is_empty() {
            hosts = config.get_hostaddrs().iter().map(ToString::to_string).collect();
        }
        let (names, addresses) = (config.get_hosts().len(), config.get_hostaddrs().len());
        let is_one_each = |count: usize| count <= 1 || count == names.max(addresses);
        if !is_one_each(config.get_ports().len()) || names.min(addresses) > 0 && names != addresses
        {
            return Err(invalid(
                "the numbers of hosts, ports and hostaddrs differ; give each host one port, and one hostaddr or none",
            ));
        }
        let port = match config.get_ports() {
            [one] => format!(":{one}"),
            _ => String::new(),
        };
        let name = format!("postgres at {}{port}", hosts.join(","));
        let security = Security::new(&security)?;
        Ok((Self::new(config, name, wanted, security, passfile), max_connections))
    }
}

fn host(host: &Host) -> String {
    match host {
        Host::Tcp(name) => name.clone(),
        #[cfg(unix)]
        Host::Unix(path) => path.display().to_string(),
    }
}

impl Store for PostgresStore {
    super::many::takes_many!();

    fn claim(
        &self,
        key: &RecordKey,
        claim: &Claim<'_>,
        deadline: Instant,
    ) -> Result<Claimed, Error> {
        let looks_once = !claim.watch;
        let mut run = Until { looks_once, ..self.until(deadline) };
        if !self.is_read_only.load(Ordering::Relaxed) {
            match self.claim_by(&mut run, key, claim, ClaimOrder::of(claim), deadline) {
                Err(error) if fault::is_read_only(&error) => {
                    self.is_read_only.store(true, Ordering::Relaxed);
                }
                claimed => return claimed,
            }
        }
        let claimed = self.claim_by(&mut run, key, claim, ClaimOrder::FindFirst, deadline)?;
        self.is_read_only.store(!matches!(claimed, Claimed::Lead(_)), Ordering::Relaxed);
        Ok(claimed)
    }

    fn renew(
        &self,
        key: &RecordKey,
        held: Held,
        lease: Option<Duration>,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        verbs::renew(self.until(deadline), key, held, lease)
    }

    fn checkpoint(
        &self,
        key: &RecordKey,
        held: Held,
        data: &[u8],
        deadline: Instant,
    ) -> Result<Settled, Error> {
        verbs::checkpoint(self.until(deadline), key, held, data)
    }

    fn complete(
        &self,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        verbs::complete(self.until(deadline), key, held, response, ttl)
    }

    fn release(
        &self,
        key: &RecordKey,
        held: Held,
        release: Release,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        verbs::release(self.until(deadline), key, held, release)
    }

    fn withdraw(&self, key: &RecordKey, token: Token, deadline: Instant) -> Result<(), Error> {
        let (mut run, id) = (self.until(deadline), key.id());
        let is_it = |found: &SqlFound| found.held.token == token;
        let mut found = verbs::look(&mut run, id)?.filter(is_it);
        if found.is_none() {
            // This changes nothing, but waits for a claim that is still on its way into the table.
            let none = Held { token, epoch: 0 };
            run.count(PostgresStatement::Withdraw, &verbs::lead(&id, &none))?;
            found = verbs::look(&mut run, id)?.filter(is_it);
        }
        let Some(found) = found else { return Ok(()) };
        let _ = if found.attempt <= 1 {
            verbs::release(run, key, found.held, Release::of_withdrawn(1))?
        } else {
            let (goal, statement) = (RecordState::Released, PostgresStatement::Withdraw);
            verbs::settle(run, key, found.held, goal, statement, &[])?
        };
        Ok(())
    }

    fn forget(&self, key: &RecordKey, deadline: Instant) -> Result<bool, Error> {
        let (mut run, id) = (self.until(deadline), key.id());
        let Some(epoch) = verbs::epoch(&mut run, id)? else { return Ok(false) };
        let params = [
            ("id", (&id.0).into()),
            ("scope", key.scope().into()),
            ("key", key.key().into()),
            ("epoch", epoch.into()),
        ];
        loop {
            if let Some(row) = run.rows(PostgresStatement::Forget, &params)?.first() {
                return Ok(row.get("live"));
            }
            self.read(key, deadline)?; // an error if the record is another key's
            if verbs::epoch(&mut run, id)? != Some(epoch) {
                return Ok(false);
            }
        }
    }

    fn read(&self, key: &RecordKey, deadline: Instant) -> Result<Option<Record>, Error> {
        verbs::read(&mut self.until(deadline), key)
    }

    fn list(
        &self,
        scope: &[u8],
        after: Option<RecordId>,
        max: usize,
        deadline: Instant,
    ) -> Result<Vec<Record>, Error> {
        verbs::list(&mut self.until(deadline), scope, after, max)
    }

    fn undecided(&self, max: usize, deadline: Instant) -> Result<Vec<Undecided>, Error> {
        self.find_undecided(max, deadline)
    }

    fn evict(&self, key: &RecordKey, deadline: Instant) -> Result<bool, Error> {
        verbs::evict(&mut self.until(deadline), key.id())
    }

    fn purge(&self, max: usize, deadline: Instant) -> Result<usize, Error> {
        let rows = self.pool.with_uncounted(deadline, |connection| {
            connection.patient = true;
            connection.query(
                &self.texts,
                PostgresStatement::Purge,
                &[("max", max.into())],
                deadline,
            )
        });
        Ok(rows?.len())
    }

    fn listen(&self, deadline: Instant) -> Result<Box<dyn News>, Error> {
        self.pool.check_fork()?;
        Ok(Box::new(PostgresListener::open(&self.server, &self.channel, deadline)?))
    }
}
