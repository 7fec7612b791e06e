//! Records in Postgres (12 or newer; tested with 15).
//!
//! One row a record, in `onceflight_records`; `sql/schema-1.sql` says what its columns mean.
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
//! 1. A replay, and any other refusal, is one statement that only reads: no lock of a row, no WAL. (The first caller
//!    that waits for a lead marks it.)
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
//!
//! | files, each on those above it | their job |
//! |-|-|
//! | `url`, `passfile`, `service`, `security`, `parameters`, `server` | read a URL as libpq does |
//! | `wire`, `executor`, `dial`, `pooler`, `fault`, `line` | move a connection's bytes until a deadline |
//! | `template`, `statements`, `values`, `connection` | run one statement |
//! | `schema`, `fences`, `news` | make the tables, keep epochs growing, and listen |
//! | `many`, `undecided`, `transaction`, `dialect` | many keys, the search for operators, and the caller's own transaction |

mod connection;
mod dial;
#[cfg(feature = "capi-core")]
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
mod server;
mod service;
mod statements;
mod template;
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

use self::connection::Connection;
use self::fences::Fences;
use self::news::PostgresListener;
#[cfg(feature = "capi-core")]
pub(crate) use self::schema::tables;
use self::server::PostgresServer;
use self::statements::Texts;
#[cfg(feature = "capi-core")]
pub(crate) use self::statements::unqualified;
use self::template::Schema;
use super::pool::Pool;
use super::sql::claim::ClaimOrder;
use super::sql::retry::Patience;
use super::sql::rows::{Cells, SqlFound};
use super::sql::search::PlaceSearch;
use super::sql::steps::SqlReply;
use super::sql::{self, SqlParams, SqlRun, verbs};
use super::{
    Claim, Claimed, Held, News, PostgresStatement, Record, RecordId, RecordKey, RecordState,
    Release, Response, Settled, Store, Token, Undecided,
};
use crate::error::Error;
use crate::platform::clock;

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
    /// [`Invalid`](crate::ErrorKind::Invalid): the URL. [`Unsupported`](crate::ErrorKind::Unsupported): it wants TLS, and
    /// this build has none (feature `tls`).
    /// [`Store`](crate::ErrorKind::Store): the server can't be reached, or its tables can't be made or used.
    pub fn open(url: &str) -> Result<Self, Error> {
        Self::open_within(url, None)
    }

    /// [`open`](Self::open) for a table that has a `store_timeout`.
    pub(crate) fn open_within(url: &str, timeout: Option<Duration>) -> Result<Self, Error> {
        let (server, max_connections) = PostgresServer::of(url)?;
        let server = Arc::new(server);
        let deadline = clock::instant_after(timeout.unwrap_or(OPENING));
        let mut connection = Connection::open(&server, deadline)?;
        let schema = Schema::prepare(&mut connection, deadline)?;
        let fences = Arc::new(Fences::new(&schema));
        fences.keep(&mut connection, deadline)?;
        let pool = {
            let (server, fences) = (Arc::clone(&server), Arc::clone(&fences));
            Pool::new(max_connections, move |deadline| {
                let mut connection = Connection::open(&server, deadline)?;
                fences.keep(&mut connection, deadline)?;
                Ok(connection)
            })
        };
        pool.keep(connection);
        let (texts, channel) = (Texts::new(&schema), schema.channel());
        let (search, size) = (PlaceSearch::default(), schema.fill(undecided::SIZE));
        let (many, is_read_only) = (many::ManyTexts::new(&schema), AtomicBool::new(false));
        Ok(Self { server, texts, many, fences, channel, pool, search, size, is_read_only })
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
        verbs::claim(run, key, claim, order, &self.fences.highest, |run, held, known| {
            let drawn = self.pool.with(deadline, |it| self.fences.keep(it, deadline))?;
            if drawn <= known + fences::AHEAD / 2 {
                return Ok(Some(held.epoch)); // the claim was sent again, and its lead had that epoch from the start
            }
            let rows = run.rows(PostgresStatement::Fence, &sql::lead(&key.id(), &held))?;
            rows.first().map(|row| Cells { row, id: key.id() }.number(0)).transpose()
        })
    }

    /// What the verbs run their statements by.
    fn until(&self, deadline: Instant) -> Until<'_> {
        Until { store: self, patience: Patience::until(deadline) }
    }
}

/// A connection of the pool for each statement.
struct Until<'a> {
    store: &'a PostgresStore,
    patience: Patience,
}

impl SqlRun for Until<'_> {
    type Row = Row;

    fn most(&self) -> usize {
        MAX_BYTES
    }

    fn reply(
        &mut self,
        statement: PostgresStatement,
        params: &SqlParams<'_>,
    ) -> Result<SqlReply<Row>, Error> {
        let Self { store, patience } = *self;
        store.pool.with(patience.deadline, |it| it.reply(&store.texts, statement, params, patience))
    }
}

impl fmt::Debug for PostgresStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The password stands in the configuration.
        f.debug_struct("PostgresStore").field("server", &self.server.name).finish_non_exhaustive()
    }
}

impl Store for PostgresStore {
    super::many::takes_many!();
    verbs::runs_verbs!();

    fn claim(
        &self,
        key: &RecordKey,
        claim: &Claim<'_>,
        deadline: Instant,
    ) -> Result<Claimed, Error> {
        let mut run =
            Until { store: self, patience: Patience { deadline, looks_once: !claim.watch } };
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

    fn withdraw(&self, key: &RecordKey, token: Token, deadline: Instant) -> Result<(), Error> {
        let (mut run, id) = (self.until(deadline), key.id());
        let is_it = |found: &SqlFound| found.held.token == token;
        let mut found = verbs::look(&mut run, id)?.filter(is_it);
        if found.is_none() {
            // This changes nothing, but waits for a claim that is still on its way into the table.
            let none = Held { token, epoch: 0 };
            run.count(PostgresStatement::Withdraw, &sql::lead(&id, &none))?;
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

    fn undecided(&self, max: usize, deadline: Instant) -> Result<Vec<Undecided>, Error> {
        self.find_undecided(max, deadline)
    }

    fn purge(&self, max: usize, deadline: Instant) -> Result<usize, Error> {
        let (purge, params) = (PostgresStatement::Purge, [("max", max.into())]);
        let run =
            |it: &mut Connection| it.reply(&self.texts, purge, &params, Patience::until(deadline));
        Ok(self.pool.with_uncounted(deadline, run)?.rows.len())
    }

    fn listen(&self, deadline: Instant) -> Result<Box<dyn News>, Error> {
        self.pool.check_fork()?;
        Ok(Box::new(PostgresListener::open(&self.server, &self.channel, deadline)?))
    }
}
