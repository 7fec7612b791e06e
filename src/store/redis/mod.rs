//! Records in Redis (6 or newer), or in a Redis Cluster.
//!
//! Each verb is one script, which the server runs as one atomic step, and one round trip: a claim, a
//! replay, a settle. Times are the server's own clock. Functions would need Redis 7.
//!
//! A record is a string under `onceflight:{7f}:7f2a…`: the record's id in hexadecimal digits, the first
//! two of which also say in which of 256 partitions it stands, and are the hash tag of a cluster. Beside
//! them is `onceflight:{7f}:epoch`, the last epoch of the partition's records, which stays for ever. With `?scopes=index`, sorted
//! sets have the ids of each scope (`names.rs`, `lua/index.lua`). That isn't the default: it costs each write five commands or more.
//!
//! | bytes | meaning |
//! |-|-|
//! | 1 | the format: `2` (1 was a hash) |
//! | 1 | the state: `P` in progress, `C` completed, `R` released |
//! | 1 | `1` if somebody waits elsewhere, else `0` |
//! | 4 | status of the response; while in progress, see `lua/record.lua` |
//! | 4, 4, 4 | the lengths of the last three parts; of the rest -1 if there is none |
//! | 8 | epoch of the last lead |
//! | 16 | its token |
//! | 4 | its attempt |
//! | 8 | until when no other may lead, in µs since 1970; -1: no lease. Abandoned: when that was |
//! | 8 | how long past its lease a lead is remembered, in µs; -1: for ever |
//! | n | whose record it is: the length of the scope in 4 bytes, the scope, the key |
//! | n | `=` and the fingerprint; empty: there is none |
//! | n | the rest: of completed records the response's bytes, of others the checkpoint |
//!
//! Numbers are little-endian. When a record expires, the server says: it drops it 10 s later.
//!
//! | step | script | when | leads to |
//! |-|-|-|-|
//! | claim | `fresh.lua`, `claim.lua`; `take.lua` and `apart.lua` while a cluster moves the keys | none or expired; released; lost, and may be taken over | `in_progress`, a new token, a higher epoch |
//! | renew, checkpoint | `renew.lua`, `checkpoint.lua` | `in_progress`, token and epoch are the lead's | the same lead |
//! | complete | `complete.lua` | the same | `completed` |
//! | release, withdraw | `release.lua` | the same | none; `released`; or a lease that has passed |
//! | forget | `forget.lua` | not `in_progress` | none |
//! | evict | `evict.lua` | always | none |
//!
//! Why a string, and not a hash with a field for each part: what a lead costs the server is the number of
//! its commands, of all arguments, and of the strings that a script makes. A leader's claim is four commands now, its
//! completion two, and what the claimer knows of its record comes as one argument.
//!
//! An epoch is the partition's last one + 1, or the server's clock in µs if that is higher: so it grows
//! even where the counter was lost. News of a record that somebody waits for is its id, published on
//! `onceflight:0:settled` (0 is the database).
//!
//! # What is weaker than in a database
//!
//! - A write is on disk when Redis likes: with `appendonly yes` and `appendfsync always` before it is
//!   acknowledged, as Redis is set up by default up to an hour later. What a crash loses, runs again.
//! - Replication is asynchronous: a failover can lose what the primary had acknowledged, claims too,
//!   and a key may then have two leads, unless they wait for replicas (`?replicas=1`). The second one's epoch is higher if the new primary's clock
//!   isn't behind, and then a resource that compares fences refuses the first.
//! - A server that is allowed to drop keys when its memory is full (`maxmemory-policy` other than
//!   `noeviction`) drops records, live ones too. Such a server is refused, since the loss would be
//!   silent, and so is one that doesn't say; `?eviction=allow` in the URL accepts it. (Where INFO is forbidden, nobody can
//!   tell.)
//! - The clock is the server's wall clock, for a script has no other: a step moves leases and expiries with
//!   it, and so does a failover to a server whose clock differs. Where a lease ends too soon another may
//!   take over; who led is stale then. Epochs still grow.
//!
//! | files, each on those above it | their job |
//! |-|-|
//! | `url`, `wire`, `connection`, `server` | talk to one server until a deadline |
//! | `sentinel`, `servers` | know which server has a record |
//! | `names`, `layout`, `reply`, `script` | the keys, arguments and answers of the scripts in `lua` |
//! | `many`, `scan`, `news` | many keys, lists, and listening |

mod connection;
mod layout;
mod many;
mod names;
mod news;
mod reply;
mod scan;
mod script;
mod sentinel;
mod server;
mod servers;
mod url;
mod wire;

use std::fmt;
use std::time::{Duration, Instant};

use redis::Value;

use self::connection::{RedisReply, TILL};
use self::names::Names;
use self::news::RedisListener;
use self::scan::Walks;
use self::script::{Script, Scripts};
use self::server::Ask;
use self::servers::RedisServers;
use self::url::RedisSettings;
use super::checkpoints::next_checkpoint;
use super::grace::grace;
use super::owned::Owned;
use super::{
    Claim, Claimed, Held, News, Record, RecordId, RecordKey, Release, Response, Settled, Store,
    Token, Undecided,
};
use crate::error::{Error, ErrorKind};
use crate::platform::clock;

/// So long [`RedisStore::open`] waits for a server.
const OPENING: Duration = Duration::from_secs(5);
/// Some 70 years, in microseconds: sums must stay below 2^53, where the scripts' numbers are exact.
const AGES: u128 = 1 << 51;
/// Some 1,100 years, in milliseconds: the same for how long a record is kept.
const LONGEST_KEPT: u128 = 1 << 45;
/// So many bytes of an argument are much more than a script has.
const LARGE: usize = 64 << 10;
/// The longest value that a server takes is 512 MiB (`proto-max-bulk-len`).
const MAX_BYTES: usize = 512 << 20;

/// Records in Redis, in a Redis Cluster, or on the primary of a group with sentinels: `redis://…`, `redis-cluster://…`,
/// `redis+sentinel://…`. It needs Redis 6 or newer, or a compatible server.
///
/// A user of its own needs the rights `~onceflight:* &onceflight:* +@read +@write +@scripting +@pubsub +@connection +time
/// +select +asking +wait`, in a cluster also `+cluster|slots`. With `+info`, the store can check that the server keeps its
/// records. Redis 6.0 has no rights to channels: leave out `&onceflight:*`. Without that right, other processes learn of a
/// result within a second, and not at once.
///
/// If the server crashes or fails over, it can lose records, and their work runs again. `docs/stores.md` says which settings
/// prevent that.
///
/// Leases are counted by the server's wall clock. If somebody sets it forward, a lease can end too early: another caller takes
/// over, and the first one gets [`Stale`](crate::ErrorKind::Stale). If it is set back, lost leaders are replaced later. Fences
/// grow in any case. Have the clock adjusted slowly.
///
/// It may be used from any thread. Every call ends at its deadline, except for the look-up of a host's name. In the child of a
/// fork, an inherited store returns [`Forked`](ErrorKind::Forked).
///
/// ```no_run
/// use onceflight::IdempotencyTable;
/// use onceflight::store::RedisStore;
/// use std::sync::Arc;
///
/// let store = RedisStore::open("redis://redis.internal?prefix=shop")?;
/// let table = IdempotencyTable::over(Arc::new(store))?;
/// # Ok::<(), onceflight::Error>(())
/// ```
pub struct RedisStore {
    servers: Owned<RedisServers>,
    scripts: Scripts,
    /// What tells of records that somebody waits for.
    channel: String,
    /// Of the list that was asked for last.
    walks: Walks,
}

impl RedisStore {
    /// Opens `redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE]`, or
    /// `redis-cluster://[USER:PASSWORD@]HOST:PORT,HOST:PORT`, any of whose servers lead to the others.
    ///
    /// With TLS, these are `rediss://…` and `rediss-cluster://…`.
    ///
    /// Parameters may follow a question mark: `prefix=NAME`, what names of keys begin with
    /// (`onceflight`); `replicas=COUNT`, how many replicas every change but a heartbeat waits for; `eviction=allow`, to use a
    /// server that drops records when its memory is full; `active-replica=allow`, to use a `KeyDB` that is one;
    /// `sslrootcert=FILE`, `sslcert=FILE`, `sslkey=FILE`, `sslmode=MODE`, as in libpq.
    ///
    /// # Errors
    /// [`Invalid`](ErrorKind::Invalid): no such URL, or one of its files can't be used.
    /// [`Unsupported`](ErrorKind::Unsupported): TLS, in a build without the feature `tls`.
    /// [`Store`](ErrorKind::Store): no server answers within 5 s, or it can't be used.
    pub fn open(url: &str) -> Result<Self, Error> {
        Self::open_within(url, None)
    }

    /// [`open`](Self::open) for a table that has a `store_timeout`.
    pub(crate) fn open_within(url: &str, timeout: Option<Duration>) -> Result<Self, Error> {
        let store = Self::new(RedisSettings::parse(url)?);
        let deadline = clock::instant_after(timeout.unwrap_or(OPENING));
        // What it answers doesn't matter: it may still be loading.
        let _ = store.servers.any(deadline, |server, deadline| {
            server.call(Ask::plain(&redis::cmd("PING").get_packed_command()), deadline)
        })?;
        Ok(store)
    }

    /// Limits the connections to each server (16 by default, at least one). Each listener has one more.
    #[must_use]
    pub fn with_max_connections(self, max: usize) -> Self {
        Self::new(RedisSettings { max_connections: max, ..self.servers.settings().clone() })
    }

    fn new(settings: RedisSettings) -> Self {
        let channel = format!("{}:{}:settled", settings.prefix, settings.login.db());
        let servers = Owned::new(RedisServers::new(settings));
        let scripts = Scripts::new(&channel, servers.settings());
        Self { servers, scripts, channel, walks: Walks::default() }
    }

    /// Runs a script on a record.
    fn run(
        &self,
        script: &Script,
        key: &RecordKey,
        args: &[&[u8]],
        deadline: Instant,
    ) -> Result<Value, Error> {
        self.servers.check_fork()?;
        let id = key.id();
        let names = Names::of(self.servers.settings(), id, key.scope());
        let mut reply = self.send(script, id, &names, args, deadline)?;
        let are_apart = reply.as_ref().is_err_and(|refusal| refusal.code() == "TRYAGAIN");
        if are_apart && let Some(unindexed) = &script.unindexed {
            // A move may outlast a lease, so a heartbeat or a completion can't wait for the index.
            reply = self.send(unindexed, id, &names, args, deadline)?;
            let _the_verb_counts_more = self.index_apart(id, &names, deadline);
        } else if are_apart {
            // Of the others, only claims have two keys.
            let counter = Names::only(&names.epochs);
            let taken = self.send(&self.scripts.take, id, &counter, &[], deadline)?;
            let taken = taken.map_err(|refusal| reply::refusal(id, &refusal))?;
            let taken = reply::epoch(id, &taken)?.to_string();
            let args = [args, &[taken.as_bytes()]].concat();
            let claim = &self.scripts.claim_apart;
            reply = self.send(claim, id, &names, &args, deadline)?;
        }
        reply.map_err(|refusal| reply::refusal(id, &refusal))
    }

    /// Brings a record's entry in its scope's set up to date, by commands that have one key each.
    fn index_apart(&self, id: RecordId, names: &Names, deadline: Instant) -> Result<(), Error> {
        let question = redis::cmd("PTTL").arg(&names.record).get_packed_command();
        let left = self.servers.call(id.0[0], Ask::plain(&question), Duration::ZERO, deadline)?;
        let Ok(Value::Int(left)) = left else { return Ok(()) };
        let (set, left) = (Names::only(&names.index), left.to_string());
        let args = [&id.digits()[..], left.as_bytes()];
        self.send(&self.scripts.index_apart, id, &set, &args, deadline).map(drop)
    }

    fn send(
        &self,
        script: &Script,
        id: RecordId,
        keys: &Names,
        args: &[&[u8]],
        deadline: Instant,
    ) -> Result<RedisReply, Error> {
        let replicas = if script.vital { self.servers.settings().replicas } else { 0 };
        let call = |command: &[u8]| {
            self.servers.call(
                id.0[0],
                Ask { command, replicas, early: false, timed: script.timed },
                script.patience,
                deadline,
            )
        };
        // On a slow line, a server that lacks the script would cost a second transfer.
        if args.iter().any(|arg| arg.len() > LARGE) {
            return call(&script.by_text(keys, args));
        }
        let reply = call(&script.by_hash(keys, args))?;
        if reply.as_ref().is_err_and(|refusal| refusal.code() == "NOSCRIPT") {
            return call(&script.by_text(keys, args));
        }
        Ok(reply)
    }

    /// Runs a script that ends or changes a lead.
    fn settle(
        &self,
        script: &Script,
        key: &RecordKey,
        held: Held,
        args: &[&[u8]],
        deadline: Instant,
    ) -> Result<Settled, Error> {
        let lead = layout::lead(held);
        let args = [&[&*lead], args].concat();
        reply::settled(key.id(), &self.run(script, key, &args, deadline)?)
    }

    fn read_id(
        &self,
        id: RecordId,
        whole: bool,
        deadline: Instant,
    ) -> Result<Option<Record>, Error> {
        self.servers.check_fork()?;
        let names = Names::of(self.servers.settings(), id, b""); // reading needs no index
        let answer = self.send(&self.scripts.read, id, &names, &[flag(whole)], deadline)?;
        reply::record(id, answer.map_err(|refusal| reply::refusal(id, &refusal))?, whole)
    }
}

impl Store for RedisStore {
    super::many::takes_many!();

    fn claim(
        &self,
        key: &RecordKey,
        claim: &Claim<'_>,
        deadline: Instant,
    ) -> Result<Claimed, Error> {
        let (first, lasts, asks) = claim_args(key, claim);
        let args = [&*first, lasts.as_bytes(), &asks];
        reply::claimed(key, self.run(&self.scripts.claim, key, &args, deadline)?)
    }

    fn renew(
        &self,
        key: &RecordKey,
        held: Held,
        lease: Option<Duration>,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        let lease = layout::span(lease).to_string();
        self.settle(&self.scripts.renew, key, held, &[lease.as_bytes(), TILL], deadline)
    }

    fn checkpoint(
        &self,
        key: &RecordKey,
        held: Held,
        data: &[u8],
        deadline: Instant,
    ) -> Result<Settled, Error> {
        check_len(data)?;
        let number = next_checkpoint().to_string();
        self.settle(&self.scripts.checkpoint, key, held, &[data, number.as_bytes()], deadline)
    }

    fn complete(
        &self,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        check_len(response.data())?;
        let begin = layout::begin(b'C', response.status());
        let lasts = lasts(ttl);
        let args = [&begin, response.data(), lasts.as_bytes()];
        self.settle(&self.scripts.complete, key, held, &args, deadline)
    }

    fn release(
        &self,
        key: &RecordKey,
        held: Held,
        release: Release,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        let (how, successor, keep): (&[u8], _, _) = match release {
            Release::Cancel { successor, keep } => (b"cancel", successor, keep),
            Release::Abandon => (b"abandon", false, Duration::ZERO),
        };
        let lasts = lasts(keep);
        let args = [how, flag(successor), lasts.as_bytes()];
        self.settle(&self.scripts.release, key, held, &args, deadline)
    }

    fn withdraw(&self, key: &RecordKey, token: Token, deadline: Instant) -> Result<(), Error> {
        let lasts = lasts(Duration::ZERO);
        let args = [&token.0[..], b"cancel", flag(false), lasts.as_bytes()];
        let answer = self.run(&self.scripts.release, key, &args, deadline)?;
        reply::settled(key.id(), &answer).map(|_| ())
    }

    fn forget(&self, key: &RecordKey, deadline: Instant) -> Result<bool, Error> {
        // Without an argument, the script says whose lead the record is.
        let run = |args: &[&[u8]]| self.run(&self.scripts.forget, key, args, deadline);
        let lead: Option<Vec<u8>> = reply::parse(key.id(), run(&[])?)?;
        lead.map_or(Ok(false), |lead| reply::parse(key.id(), run(&[&lead])?))
    }

    fn read(&self, key: &RecordKey, deadline: Instant) -> Result<Option<Record>, Error> {
        let record = self.read_id(key.id(), true, deadline)?;
        if let Some(record) = &record {
            key.check(record.key.scope(), record.key.key())?;
        }
        Ok(record)
    }

    /// Without `?scopes=index`, it walks over all names of all servers, not only this scope's. What a cluster moves
    /// from server to server meanwhile may be missed.
    ///
    /// # Errors
    /// [`Timeout`](ErrorKind::Timeout): there are too many for the time until `deadline`. The next call goes on from there.
    fn list(
        &self,
        scope: &[u8],
        after: Option<RecordId>,
        max: usize,
        deadline: Instant,
    ) -> Result<Vec<Record>, Error> {
        self.servers.check_fork()?;
        scan::list(self, scope, after, max, deadline)
    }

    fn some(&self, scopes: &[&[u8]], max: usize, deadline: Instant) -> Result<Vec<Record>, Error> {
        self.servers.check_fork()?;
        scan::some(self, scopes, max, deadline)
    }

    /// Walks over all names of all servers.
    fn undecided(&self, max: usize, deadline: Instant) -> Result<Vec<Undecided>, Error> {
        self.servers.check_fork()?;
        scan::undecided(self, max, deadline)
    }

    fn evict(&self, key: &RecordKey, deadline: Instant) -> Result<bool, Error> {
        let run = |args: &[&[u8]]| self.run(&self.scripts.evict, key, args, deadline);
        while let Some(lead) = reply::parse::<Option<Vec<u8>>>(key.id(), run(&[])?)? {
            // Not, if another leads meanwhile: then that one.
            if reply::parse(key.id(), run(&[&lead])?)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Nothing to do: Redis drops expired records by itself.
    fn purge(&self, _: usize, _: Instant) -> Result<usize, Error> {
        self.servers.check_fork()?;
        Ok(0)
    }

    fn server_of(&self, key: &RecordKey) -> u64 {
        self.servers.number(key.id().0[0])
    }

    fn listen(&self, deadline: Instant) -> Result<Box<dyn News>, Error> {
        self.servers.check_fork()?;
        Ok(Box::new(RedisListener::open(&self.servers, &self.channel, deadline)?))
    }
}

impl fmt::Debug for RedisStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisStore")
            .field("settings", self.servers.settings())
            .finish_non_exhaustive()
    }
}

/// The arguments of `fresh.lua`.
fn claim_args(key: &RecordKey, claim: &Claim<'_>) -> (Vec<u8>, String, Vec<u8>) {
    let first = layout::first(key, claim);
    let ends = claim.lease.zip(claim.keep).map(|(lease, keep)| lease.saturating_add(keep));
    let lasts = ends.map_or_else(String::new, outlasts);
    let following = claim.following.map_or_else(String::new, |epoch| epoch.to_string());
    let asks = [flag(claim.take_over), flag(claim.watch), following.as_bytes(), TILL].concat();
    (first, lasts, asks)
}

/// For how many milliseconds the server keeps what expires so soon. Rounded down: nothing is replayed
/// past its ttl.
fn lasts(time: Duration) -> String {
    (time.as_millis().min(LONGEST_KEPT) + grace().as_millis()).to_string()
}

/// The same for a lead. Rounded up, and one more for the millisecond that has begun on the server's clock: it
/// doesn't expire before its lease has passed.
fn outlasts(time: Duration) -> String {
    lasts(time.saturating_add(Duration::from_micros(1999)))
}

fn flag(on: bool) -> &'static [u8] {
    if on { b"1" } else { b"0" }
}

fn check_len(data: &[u8]) -> Result<(), Error> {
    if data.len() <= MAX_BYTES {
        return Ok(());
    }
    let detail = format!(
        "the data has {} bytes, and Redis stores at most {MAX_BYTES}; make it smaller",
        data.len()
    );
    Err(Error::new(ErrorKind::TooLarge, detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_the_child_of_a_fork_every_call_says_so() {
        let settings = RedisSettings::parse("redis-cluster://127.0.0.1:1,127.0.0.1:2").unwrap();
        let mut store = RedisStore::new(settings);
        store.servers.generation += 1; // as it looks from a child
        let (key, at) = (RecordKey::new("s", "k").unwrap(), Instant::now());
        let claim = Claim::for_a_test();
        let held = Held { token: claim.token, epoch: 1 };
        let response = Response::new(0, b"");
        let answers = [
            store.claim(&key, &claim, at).err(),
            store.renew(&key, held, None, at).err(),
            store.checkpoint(&key, held, b"", at).err(),
            store.complete(&key, held, &response, Duration::ZERO, at).err(),
            store.release(&key, held, Release::Abandon, at).err(),
            store.withdraw(&key, held.token, at).err(),
            store.forget(&key, at).err(),
            store.read(&key, at).err(),
            store.list(b"s", None, 1, at).err(),
            store.evict(&key, at).err(),
            store.purge(1, at).err(),
            store.listen(at).err(),
        ];
        for (number, answer) in answers.into_iter().enumerate() {
            assert_eq!(answer.map(|error| error.kind()), Some(ErrorKind::Forked), "call {number}");
        }
    }
}
