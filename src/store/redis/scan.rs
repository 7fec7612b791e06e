//! Lists of records, by walking over all names of all servers, or over the sets of `?scopes=index`. What is there from beginning to
//! end of the walk is found; names come in no order, some twice, and so all ids of the scope are collected first.
//!
//! A walk may take longer than a call has time. Then the call says so, and the next one for that scope goes on where it stopped. The
//! pages of one list are read from one walk. A walk for what waits for a decision goes the same way.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use redis::{Value, from_redis_value};

use super::RedisStore;
use super::connection::refused;
use super::layout::{self, HEAD};
use super::names;
use super::server::{Ask, RedisServer};
use super::url::Topology;
use crate::error::{Error, ErrorKind};
use crate::platform::sync::Mutex;
use crate::store::legacy::{UNDECIDED_STATUS, is_undecided};
use crate::store::{Record, RecordId, Undecided};

/// So many names are looked at in one step of the server's.
const STEP: usize = 1000;

/// What a walk looks for.
#[derive(Clone, PartialEq, Eq)]
enum Wanted {
    Scopes(Vec<Vec<u8>>),
    /// What waits for a decision.
    Undecided,
}

/// What a walk goes through.
#[derive(Clone)]
enum Place {
    /// All its names.
    Server(Arc<RedisServer>),
    /// A set of the index, by its partition and its name.
    Index(u8, Vec<u8>),
}

/// What has been found so far.
struct Walk {
    wanted: Wanted,
    ids: BTreeSet<RecordId>,
    /// Of those that wait for a decision: when they were found, and how long ago their leases had ended then.
    since: BTreeMap<RecordId, (Instant, Duration)>,
    /// Places that aren't done, and where the next step there begins.
    left: Vec<(Place, u64)>,
    /// Whether a list has begun from it. Only that list's later pages are read from it then.
    told: bool,
    /// When it has found something new last. It gets old: records come, and its servers go.
    moved: Instant,
}

/// For how long a walk that has ended, or can't go on, is read from.
const FRESH: Duration = Duration::from_secs(60);

pub(super) fn list(
    store: &RedisStore,
    scope: &[u8],
    after: Option<RecordId>,
    max: usize,
    deadline: Instant,
) -> Result<Vec<Record>, Error> {
    let fits = |walk: &Walk| after.is_some() || !walk.told;
    let mut walk = Walk::of(store, Wanted::Scopes(vec![scope.into()]), fits, deadline)?;
    let page = walk
        .find(store, usize::MAX, deadline)
        .and_then(|()| walk.page(store, after, max, deadline));
    walk.told |= page.is_ok();
    if !page.as_ref().is_ok_and(Vec::is_empty) {
        store.walks.keep(walk);
    }
    page
}

/// The first that are found.
pub(super) fn some(
    store: &RedisStore,
    scopes: &[&[u8]],
    max: usize,
    deadline: Instant,
) -> Result<Vec<Record>, Error> {
    let wanted = Wanted::Scopes(scopes.iter().map(|scope| scope.to_vec()).collect());
    let mut walk = Walk::of(store, wanted, |walk| !walk.told, deadline)?;
    let found = walk.find(store, max, deadline);
    let found = found.and_then(|()| walk.page(store, None, max, deadline));
    if found.is_err() {
        store.walks.keep(walk);
    }
    found
}

pub(super) fn undecided(
    store: &RedisStore,
    max: usize,
    deadline: Instant,
) -> Result<Vec<Undecided>, Error> {
    let mut walk = Walk::of(store, Wanted::Undecided, |walk| !walk.told, deadline)?;
    if let Err(error) = walk.find(store, max, deadline) {
        store.walks.keep(walk);
        return Err(error);
    }
    let mut found = Vec::new();
    for id in walk.ids.iter().take(max) {
        // Somebody may have decided meanwhile.
        let Some(record) = store.read_id(*id, true, deadline)? else { continue };
        if waits(&record) {
            let since = walk.since.get(id).map(|(found, ago)| *ago + found.elapsed());
            found.push(Undecided::new(record.key, record.attempt, since));
        }
    }
    Ok(found)
}

/// Whether somebody has to decide about a record.
fn waits(record: &Record) -> bool {
    record.lease_left == Some(Duration::ZERO) && record.expires_in.is_none()
        || record.response.as_ref().is_some_and(is_undecided)
}

/// The last walks, each for something else.
#[derive(Default)]
pub(super) struct Walks(Mutex<Vec<Walk>>);

/// So many are kept. Each has the ids that it has found.
const WALKS: usize = 8;

/// With so many ids at most in all but the last one.
const IDS: usize = 1_000_000;

impl Walks {
    fn take(&self, wanted: &Wanted) -> Option<Walk> {
        let mut walks = self.0.lock();
        walks.retain(|walk| walk.moved.elapsed() < FRESH);
        let known = walks.iter().position(|walk| walk.wanted == *wanted)?;
        Some(walks.remove(known))
    }

    fn keep(&self, walk: Walk) {
        let mut walks = self.0.lock();
        walks.retain(|other| other.wanted != walk.wanted);
        while walks.len() == WALKS || walks.iter().map(|walk| walk.ids.len()).sum::<usize>() > IDS {
            walks.remove(0); // the one that was used least recently
        }
        walks.push(walk);
    }
}

impl Walk {
    /// One that was broken off and `fits`, or a new one.
    fn of(
        store: &RedisStore,
        wanted: Wanted,
        fits: impl Fn(&Self) -> bool,
        deadline: Instant,
    ) -> Result<Self, Error> {
        if let Some(walk) = store.walks.take(&wanted).filter(fits) {
            return Ok(walk);
        }
        let settings = store.servers.settings();
        let places: Vec<_> = match &wanted {
            Wanted::Scopes(scopes) if settings.has_index => {
                let last = if settings.topology == Topology::Cluster { u8::MAX } else { 0 };
                let sets = scopes.iter().flat_map(|scope| (0..=last).map(move |at| (at, scope)));
                sets.map(|(at, scope)| Place::Index(at, names::index(settings, at, scope)))
                    .collect()
            }
            _ => store.servers.all(deadline)?.into_iter().map(Place::Server).collect(),
        };
        Ok(Self {
            wanted,
            ids: BTreeSet::new(),
            since: BTreeMap::new(),
            left: places.into_iter().map(|place| (place, 0)).collect(),
            told: false,
            moved: Instant::now(),
        })
    }

    /// Goes on until so many are found, or the end has come, or most of the time is used.
    fn find(&mut self, store: &RedisStore, enough: usize, deadline: Instant) -> Result<(), Error> {
        let begun = Instant::now();
        let until = begun + deadline.saturating_duration_since(begun) / 4 * 3;
        while self.ids.len() < enough
            && let Some((place, cursor)) = self.left.last().cloned()
        {
            let next = match place {
                Place::Server(server) => self.step(store, &server, cursor, deadline)?,
                Place::Index(partition, set) => {
                    self.step_in_set(store, (partition, &set), cursor, deadline)?
                }
            };
            self.moved = Instant::now();
            if next == 0 {
                self.left.pop();
            } else if let Some((_, cursor)) = self.left.last_mut() {
                *cursor = next;
            }
            if !self.left.is_empty() && Instant::now() > until && self.ids.len() < enough {
                let detail = "Redis has too many records to list them in this time; call again, and the list goes on \
                              where it stopped";
                return Err(Error::new(ErrorKind::Timeout, detail));
            }
        }
        Ok(())
    }

    /// One step: says where the next one begins; 0: that was all.
    fn step(
        &mut self,
        store: &RedisStore,
        server: &RedisServer,
        cursor: u64,
        deadline: Instant,
    ) -> Result<u64, Error> {
        let mut scan = redis::cmd("SCAN");
        let pattern = format!("{}:{{??}}:*", store.servers.settings().prefix);
        scan.arg(cursor).arg("MATCH").arg(pattern).arg("COUNT").arg(STEP);
        let answer = server.call(Ask::plain(&scan.get_packed_command()), deadline)?;
        let answer = answer.map_err(|refusal| refused(&server.address, &refusal))?;
        let unreadable = |_| {
            let address = &server.address;
            Error::store(format!("an answer of Redis at {address} to SCAN or TIME can't be read"))
        };
        let (next, names): (u64, Vec<String>) = from_redis_value(answer).map_err(unreadable)?;

        // The counters of epochs have no id.
        let id = |name: &String| name.rsplit(':').next()?.parse::<RecordId>().ok();
        let (names, ids): (Vec<_>, Vec<_>) =
            names.iter().filter_map(|name| Some((name, id(name)?))).unzip();
        let scopes: Option<Vec<_>> = match &self.wanted {
            Wanted::Scopes(scopes) => Some(scopes.iter().map(|it| layout::scope(it)).collect()),
            Wanted::Undecided => None,
        };
        let longest = scopes.iter().flatten().map(Vec::len).max();
        let (from, to) = longest.map_or((0, HEAD), |len| (HEAD, HEAD + len));
        let get =
            |name| redis::cmd("GETRANGE").arg(name).arg(from).arg(to - 1).get_packed_command();
        let mut asks = vec![redis::cmd("TIME").get_packed_command()];
        asks.extend(names.into_iter().map(get));
        let mut parts = server.call_many(&asks, false, 0, deadline)?;
        let time = parts.remove(0).map_err(|refusal| refused(&server.address, &refusal))?;
        let (seconds, micros) = from_redis_value(time).map_err(unreadable)?;
        let now = Duration::from_secs(seconds) + Duration::from_micros(micros);
        for (id, part) in ids.into_iter().zip(parts) {
            let fits = match (part, &scopes) {
                (Ok(Value::BulkString(part)), Some(scopes)) => {
                    scopes.iter().any(|scope| part.starts_with(scope))
                }
                (Ok(Value::BulkString(head)), None) => {
                    let lost = layout::held_until(&head).and_then(|ends| now.checked_sub(ends));
                    self.since.extend(lost.map(|ago| (id, (Instant::now(), ago))));
                    // Of the responses with that status, few say so.
                    lost.is_some()
                        || layout::has_status(&head, UNDECIDED_STATUS)
                            && store.read_id(id, true, deadline)?.is_some_and(|it| waits(&it))
                }
                (Ok(_), _) => false,
                // What has just moved must be asked elsewhere. What is no record at all has no scope.
                (Err(refusal), _) => refusal.code() != "WRONGTYPE",
            };
            if fits {
                self.ids.insert(id);
            }
        }
        Ok(next)
    }

    /// The same in a set of the index.
    fn step_in_set(
        &mut self,
        store: &RedisStore,
        (partition, set): (u8, &[u8]),
        cursor: u64,
        deadline: Instant,
    ) -> Result<u64, Error> {
        let scan =
            redis::cmd("ZSCAN").arg(set).arg(cursor).arg("COUNT").arg(STEP).get_packed_command();
        let answer = store.servers.call(partition, Ask::plain(&scan), Duration::ZERO, deadline)?;
        let answer = answer.ok().and_then(|answer| from_redis_value(answer).ok());
        let (next, entries): (u64, Vec<String>) =
            answer.ok_or_else(|| Error::store("an answer of Redis to ZSCAN can't be read"))?;
        self.ids.extend(entries.iter().step_by(2).filter_map(|id| id.parse::<RecordId>().ok()));
        Ok(next)
    }

    fn page(
        &self,
        store: &RedisStore,
        after: Option<RecordId>,
        max: usize,
        deadline: Instant,
    ) -> Result<Vec<Record>, Error> {
        let begin = after.map_or(Bound::Unbounded, Bound::Excluded);
        let ids = self.ids.range((begin, Bound::Unbounded));
        // Asked for again: it may have moved, changed or gone meanwhile.
        let records =
            ids.map(|id| store.read_id(*id, false, deadline)).filter_map(Result::transpose);
        let ours = |record: &Result<Record, Error>| match (record, &self.wanted) {
            (Ok(record), Wanted::Scopes(all)) => all.iter().any(|it| it == record.key.scope()),
            _ => true,
        };
        records.filter(ours).take(max).collect()
    }
}
