//! Records in MySQL (8.0 or newer) and MariaDB (10.6 or newer).
//!
//! One row a record, in `onceflight_records`; `sql/schema-1.sql` says what its columns mean. Each transition is one statement, one
//! round trip and one transaction:
//!
//! | from | to | by |
//! |-|-|-|
//! | none | in progress | `sql/insert.sql` |
//! | free to be claimed | in progress | `sql/replace.sql`, after the record was read and judged |
//! | in progress | completed, released, gone | `UPDATE … WHERE id, token, epoch, state = 1` |
//! | any | gone | `forget`, `evict` |
//! | gone or expired for a while | none | `purge` |
//!
//! 1. A replay, and any other refusal, is an insert that changes nothing, and a read. The first caller that waits for a lead marks it.
//! 2. An epoch is the row's `AUTO_INCREMENT`, which the server draws without waiting for other transactions. A claim draws it a moment
//!    before it writes the row. So nothing but `purge` deletes rows, seconds after their end: else another's record could come and go in
//!    that moment, with a higher epoch.
//! 3. The record that a claim replaces is still the one that it judged: epoch, state, and whether lease and record have ended are compared
//!    as it writes.
//! 4. All times are the server's clock, in microseconds since 1970, in every time zone.
//!
//! Durability is the server's: what was answered survives a crash if `innodb_flush_log_at_trx_commit` is 1, and a failover if the replica
//! had received it.
//!
//! A response has to fit into a packet (`max_allowed_packet`), and in MySQL into a tenth of `innodb_redo_log_capacity`.
//!
//! | files, each on those above it | their job |
//! |-|-|
//! | `url`, `wire`, `login`, `fault` | a client of our own, since the crate `mysql` has no deadline for a whole call |
//! | `statements`, `connection` | run one statement |
//! | `schema`, `fences`, `news` | make the tables, keep epochs growing, and look for settled records |
//! | `many`, `transaction`, `dialect` | many keys, and the caller's own transaction |

mod connection;
#[cfg(feature = "capi-core")]
pub(super) mod dialect;
mod fault;
mod fences;
mod login;
mod many;
mod news;
mod schema;
mod statements;
mod transaction;
mod url;
mod wire;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mysql::Row;

use self::connection::{MysqlConnection, MysqlServer};
use self::news::{MysqlListener, MysqlWaits};
#[cfg(feature = "capi-core")]
pub(crate) use self::schema::tables;
use self::statements::MysqlTexts;
use self::wire::MysqlReply;
use super::pool::Pool;
use super::sql::claim::ClaimOrder;
use super::sql::retry::Patience;
use super::sql::rows::{self, Cells};
use super::sql::search::PlaceSearch;
use super::sql::steps::SqlReply;
use super::sql::verbs::{self, HighestEpoch};
use super::sql::{self, SqlParams, SqlRun};
use super::{
    Claim, Claimed, Held, MysqlStatement, News, Record, RecordId, RecordKey, RecordState, Release,
    Response, Settled, Store, Token, Undecided,
};
use crate::error::Error;
use crate::platform::clock;

/// How long [`MysqlStore::open`] waits for an answer, and any opening for its tables to be made.
const OPENING: Duration = Duration::from_secs(10);

/// For who wants to store more than the server takes.
const MORE: &str = ", or raise max_allowed_packet there";

/// The narrowest part of the table that a search reads at once, as a part of all ids.
const NARROWEST: u128 = u128::MAX >> 16;

/// Records in MySQL 8.0 or newer, or MariaDB 10.6 or newer. Threads may share it. Each call takes a connection, and blocks. In
/// asynchronous code, call it where blocking is allowed.
///
/// Leases are counted by the server's wall clock. If somebody sets it forward, a lease can end too early: another caller takes over, and
/// the first one gets [`Stale`](crate::ErrorKind::Stale). If it is set back, lost leaders are replaced later. Fences grow in any case.
/// Have the clock adjusted slowly.
///
/// ```no_run
/// use onceflight::IdempotencyTable;
/// use onceflight::store::MysqlStore;
/// use std::sync::Arc;
///
/// let store = MysqlStore::open("mysql://shop:secret@db.internal/shop")?;
/// let table = IdempotencyTable::over(Arc::new(store))?;
/// # Ok::<(), onceflight::Error>(())
/// ```
pub struct MysqlStore {
    server: Arc<MysqlServer>,
    texts: MysqlTexts,
    waits: Arc<MysqlWaits>,
    highest: HighestEpoch,
    pool: Pool<MysqlConnection>,
    /// By the id that comes next.
    search: PlaceSearch<u128>,
}

impl MysqlStore {
    /// Opens the store that a URL names: `mysql://USER:PASSWORD@HOST:PORT/DATABASE?NAME=VALUE`. Makes the tables, unless they are there.
    /// Takes 10 seconds at most.
    ///
    /// # Errors
    /// [`Invalid`](crate::ErrorKind::Invalid): the URL. [`Unsupported`](crate::ErrorKind::Unsupported): it wants TLS, and this build has none
    /// (feature `tls`). [`Store`](crate::ErrorKind::Store): the server can't be reached, isn't safe to use, or its tables can't be made or
    /// used.
    pub fn open(url: &str) -> Result<Self, Error> {
        Self::open_within(url, None)
    }

    /// [`open`](Self::open) for a table that has a `store_timeout`.
    pub(crate) fn open_within(url: &str, timeout: Option<Duration>) -> Result<Self, Error> {
        let server = Arc::new(MysqlServer::of(url)?);
        let deadline = clock::instant_after(timeout.unwrap_or(OPENING));
        let mut connection = MysqlConnection::open(&server, deadline)?;
        schema::prepare(&mut connection, deadline)?;
        let highest = fences::highest(&mut connection, deadline)?;
        let pool = {
            let server = Arc::clone(&server);
            Pool::new(server.settings.max_connections, move |deadline| {
                MysqlConnection::open(&server, deadline)
            })
        };
        pool.keep(connection);
        let (texts, waits, search) = (MysqlTexts::new(), Arc::default(), PlaceSearch::default());
        Ok(Self { server, texts, waits, highest, pool, search })
    }

    /// Limits the connections (16 by default, at least one). They are opened when they are needed. If all are in use, calls wait. Each
    /// listener has one more.
    #[must_use]
    pub fn with_max_connections(mut self, max: usize) -> Self {
        self.pool.set_max(max);
        self
    }

    /// The text of a statement, for programs that run it on their own connection. Parameters are written `:name`.
    ///
    /// ```
    /// use onceflight::store::{MysqlStatement, MysqlStore};
    ///
    /// assert!(MysqlStore::sql(MysqlStatement::Claim).contains(":token"));
    /// ```
    pub fn sql(statement: MysqlStatement) -> String {
        statements::public(statement)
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
        verbs::claim(run, key, claim, order, &self.highest, |run, held, known| {
            let higher =
                |it: &mut _| fences::higher(&self.highest, it, held.epoch, known, deadline);
            let Some(higher) = self.pool.with(deadline, higher)? else {
                return Ok(Some(held.epoch));
            };
            let id = key.id();
            let params = [&sql::lead(&id, &held)[..], &[("higher", higher.into())]].concat();
            Ok((run.count(MysqlStatement::Fence, &params)? > 0).then_some(higher))
        })
    }

    /// What the verbs run their statements by.
    fn until(&self, deadline: Instant) -> Until<'_> {
        Until { store: self, patience: Patience::until(deadline) }
    }
}

/// A connection of the pool for each statement.
struct Until<'a> {
    store: &'a MysqlStore,
    patience: Patience,
}

impl SqlRun for Until<'_> {
    type Row = Row;
    const MORE: &'static str = MORE;

    fn most(&self) -> usize {
        self.store.server.most()
    }

    fn reply(
        &mut self,
        statement: MysqlStatement,
        params: &SqlParams<'_>,
    ) -> Result<SqlReply<Row>, Error> {
        let Self { store, patience } = *self;
        let run = |it: &mut MysqlConnection| it.reply(&store.texts, statement, params, patience);
        let MysqlReply { results, changed, drawn } = store.pool.with(patience.deadline, run)?;
        let rows = results.into_iter().next();
        Ok(rows.map_or(SqlReply { rows: Vec::new(), count: changed, drawn }, Into::into))
    }
}

impl fmt::Debug for MysqlStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The password stands in the settings.
        f.debug_struct("MysqlStore").field("server", &self.server.name).finish_non_exhaustive()
    }
}

impl Store for MysqlStore {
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
        let claimed = self.claim_by(&mut run, key, claim, ClaimOrder::of(claim), deadline)?;
        if let Claimed::InProgress { epoch, .. } = claimed
            && claim.watch
        {
            self.waits.begin(key.id(), epoch);
        }
        Ok(claimed)
    }

    fn withdraw(&self, key: &RecordKey, token: Token, deadline: Instant) -> Result<(), Error> {
        let (mut run, id) = (self.until(deadline), key.id());
        // This waits for a claim that is still on its way into the table.
        let params = [("id", (&id.0).into()), ("token", (&token.0).into())];
        if run.count(MysqlStatement::Withdraw, &params)? == 0
            && let Some(found) = verbs::look(&mut run, id)?.filter(|it| it.held.token == token)
        {
            let _ = verbs::release(run, key, found.held, Release::of_withdrawn(1))?;
        }
        Ok(())
    }

    fn forget(&self, key: &RecordKey, deadline: Instant) -> Result<bool, Error> {
        let (mut run, id) = (self.until(deadline), key.id());
        let mut first = None;
        while let Some(row) = run.rows(MysqlStatement::Look, &[("id", (&id.0).into())])?.first() {
            let (found, cells) = (rows::looked(row, id)?, Cells { row, id });
            let epoch = found.held.epoch;
            if *first.get_or_insert(epoch) != epoch {
                break;
            }
            let params = [
                ("id", (&id.0).into()),
                ("scope", key.scope().into()),
                ("key", key.key().into()),
                ("epoch", epoch.into()),
                ("state", cells.some_number(2)?.into()),
            ];
            if run.count(MysqlStatement::Forget, &params)? > 0 {
                let is_live = cells.flag(4)?;
                return Ok(is_live && found.state != RecordState::InProgress);
            }
            self.read(key, deadline)?; // an error if the record is another key's
        }
        Ok(false)
    }

    fn undecided(&self, max: usize, deadline: Instant) -> Result<Vec<Undecided>, Error> {
        let mut width = NARROWEST;
        self.search.run(max, deadline, |from, max| {
            // Ids are hashes: of two ranges of them that are equally wide, one has as many records as the other.
            let (begun, to) = (Instant::now(), from.saturating_add(width));
            let ids = [from, to].map(u128::to_be_bytes);
            let params =
                [("from", (&ids[0]).into()), ("to", (&ids[1]).into()), ("max", max.into())];
            let rows = self.until(deadline).rows(MysqlStatement::Undecided, &params)?;
            // A connection may be silent for no more than some seconds.
            width = match begun.elapsed().as_millis() {
                0..50 => width.saturating_mul(8),
                50..500 => width,
                _ => (width / 8).max(NARROWEST),
            };
            let found = rows.iter().map(rows::undecided).collect::<Result<_, _>>()?;
            Ok((found, to.checked_add(1)))
        })
    }

    fn purge(&self, max: usize, deadline: Instant) -> Result<usize, Error> {
        let (purge, params) = (MysqlStatement::Purge, [("max", max.into())]);
        let run = |it: &mut MysqlConnection| {
            it.reply(&self.texts, purge, &params, Patience::until(deadline))
        };
        Ok(usize::try_from(self.pool.with_uncounted(deadline, run)?.changed).unwrap_or(usize::MAX))
    }

    fn listen(&self, deadline: Instant) -> Result<Box<dyn News>, Error> {
        self.pool.check_fork()?;
        Ok(Box::new(MysqlListener::open(&self.server, &self.waits, deadline)?))
    }
}
