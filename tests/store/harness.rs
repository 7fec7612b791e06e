//! The stores under test, and helpers for calling them.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Barrier, Mutex, OnceLock};
use std::time::{Duration, Instant, SystemTime};
use std::{env, panic, process, thread};

use onceflight::ErrorKind;
use onceflight::store::{
    self, Claim, Claimed, Grant, Held, MemoryStore, News, Record, RecordKey, Release, Response,
    Settled, Store, Token,
};
use test_support::servers::accepting_volatile;
use test_support::{TempDir, temp_dir};

use crate::batching_store::BatchingStore;

pub use test_support::polling::{MAX_WAIT, eventually, within};

/// A lease or TTL that never expires during a test.
pub const LONG: Duration = Duration::from_secs(3600);
/// A lease or TTL whose expiry a test waits for.
pub const SHORT: Duration = Duration::from_millis(50);
/// The stores' grace period for followers, plus a margin.
pub const GRACE: Duration = Duration::from_secs(12);

/// A store under test, with its location and its documented limits.
pub struct Backend {
    pub name: &'static str,
    at: Location,
    /// Whether `list` works.
    pub lists: bool,
    /// The largest response that the store must accept.
    pub largest: usize,
    /// Whether each handle is a [`BatchingStore`].
    forces_batches: bool,
}

enum Location {
    Memory,
    TemporaryFile,
    /// The environment variable that holds the URL.
    Server(&'static str),
}

const DEFAULTS: Backend = Backend {
    name: "",
    at: Location::Memory,
    lists: true,
    largest: 16 << 20,
    forces_batches: false,
};

pub const MEMORY: Backend = Backend { name: "memory", ..DEFAULTS };
pub const SQLITE: Backend = Backend { name: "sqlite", at: Location::TemporaryFile, ..DEFAULTS };
pub const POSTGRES: Backend =
    Backend { name: "postgres", at: Location::Server("ONCEFLIGHT_TEST_POSTGRES"), ..DEFAULTS };
/// The server accepts packets of 64 MiB, which is MySQL's default.
pub const MYSQL: Backend =
    Backend { name: "mysql", at: Location::Server("ONCEFLIGHT_TEST_MYSQL"), ..DEFAULTS };
pub const REDIS: Backend =
    Backend { name: "redis", at: Location::Server("ONCEFLIGHT_TEST_REDIS"), ..DEFAULTS };
pub const REDIS_CLUSTER: Backend = Backend {
    name: "redis_cluster",
    at: Location::Server("ONCEFLIGHT_TEST_REDIS_CLUSTER"),
    ..DEFAULTS
};
/// Memcached has no index, and limits items to 1 MiB by default.
pub const MEMCACHED: Backend = Backend {
    name: "memcached",
    at: Location::Server("ONCEFLIGHT_TEST_MEMCACHED"),
    lists: false,
    largest: 512 << 10,
    ..DEFAULTS
};
pub const POSTGRES_IN_BATCHES: Backend = Backend { forces_batches: true, ..POSTGRES };
pub const MYSQL_IN_BATCHES: Backend = Backend { forces_batches: true, ..MYSQL };
pub const REDIS_IN_BATCHES: Backend = Backend { forces_batches: true, ..REDIS };

/// Generates tests that run cases on each store: `suite!(case, …; alone: case, …)`. Either list may
/// be omitted.
///
/// The cases of the first list form one test, `cases`, and reuse connections, because opening them
/// takes longer than most cases. A case gets its own test if it is slow, re-executes this program,
/// or is named by a mutation test. Those of the first list run once more with each call in a batch.
///
/// The prefix `proxied:` restricts the cases to stores that can be reached through a
/// [`Proxy`](test_support::proxy::Proxy), and `batching:` to those whose calls share requests.
macro_rules! suite {
    (batching: $($cases:tt)+) => {
        suite!(@postgres, POSTGRES, "postgres": $($cases)+);
        suite!(@mysql, MYSQL, "mysql": $($cases)+);
        suite!(@redis, REDIS, "redis": $($cases)+);
    };
    (in_batches: alone: $($alone:tt)+) => {};
    (in_batches: $($case:ident),+ $(,)? $(; $($alone:tt)+)?) => {
        suite!(@postgres_in_batches, POSTGRES_IN_BATCHES, "postgres": $($case),+);
        suite!(@mysql_in_batches, MYSQL_IN_BATCHES, "mysql": $($case),+);
        suite!(@redis_in_batches, REDIS_IN_BATCHES, "redis": $($case),+);
    };
    (proxied: $($cases:tt)+) => {
        suite!(batching: $($cases)+);
        suite!(@memcached, MEMCACHED, "memcached": $($cases)+);
    };
    (@$store:ident, $backend:ident, $feature:literal: alone: $($alone:ident),+ $(,)?) => {
        suite!(@$store, $backend, $feature: ; alone: $($alone),+);
    };
    (@$store:ident, $backend:ident, $feature:literal: $($($case:ident),+ $(,)?)? $(; alone: $($alone:ident),+ $(,)?)?) => {
        #[cfg(feature = $feature)]
        mod $store {
            $(
                #[test]
                fn cases() {
                    let cases: &[(_, $crate::harness::Case)] = &[$((stringify!($case), super::$case)),+];
                    $crate::harness::run_all(&$crate::harness::$backend, cases);
                }
            )?
            $($(
                #[test]
                fn $alone() {
                    $crate::harness::run(&$crate::harness::$backend, super::$alone);
                }
            )+)?
        }
    };
    ($($cases:tt)+) => {
        suite!(@memory, MEMORY, "store": $($cases)+);
        suite!(@sqlite, SQLITE, "sqlite": $($cases)+);
        suite!(@redis_cluster, REDIS_CLUSTER, "redis": $($cases)+);
        suite!(proxied: $($cases)+);
        suite!(in_batches: $($cases)+);
    };
}
pub(crate) use suite;

pub type Case = fn(&World);

/// Runs a case on a store, and fails if it hangs.
pub fn run(backend: &'static Backend, case: Case) {
    run_in(World::new(backend), case);
}

fn run_in(world: World, case: Case) {
    within(2 * MAX_WAIT, move || case(&world));
}

/// Runs all cases, each in a scope of its own, and names those that fail.
pub fn run_all(backend: &'static Backend, cases: &[(&str, Case)]) {
    let (first, kept) = (World::new(backend), Arc::default());
    let mut failed = Vec::new();
    for &(name, case) in cases {
        eprintln!("case {name}");
        let (url, memory) = (first.url.clone(), first.memory.clone());
        let world = World::of(backend, url, unique().into_bytes());
        let world = World { memory, kept: Some(Arc::clone(&kept)), ..world };
        if panic::catch_unwind(panic::AssertUnwindSafe(|| run_in(world, case))).is_err() {
            failed.push(name);
        }
    }
    assert!(failed.is_empty(), "these cases have failed: {failed:?}");
}

/// A store, and a scope that only the current case uses.
pub struct World {
    pub backend: &'static Backend,
    pub url: String,
    pub scope: Vec<u8>,
    memory: MemoryStore,
    client: OnceLock<Client>,
    /// Handles that earlier cases opened. `taken` counts those that this case has reused.
    kept: Option<Arc<Mutex<Vec<Client>>>>,
    taken: AtomicUsize,
    files: Option<TempDir>,
}

impl World {
    pub fn new(backend: &'static Backend) -> Self {
        let at = |url| Self::of(backend, url, unique().into_bytes());
        match backend.at {
            Location::Memory => at(String::new()),
            Location::TemporaryFile => {
                let files = temp_dir();
                let mut world = at(format!("sqlite:{}", files.path().join("records.db").display()));
                world.files = Some(files);
                world.store(); // This creates the file.
                world
            }
            Location::Server(variable) => at(env::var(variable).unwrap_or_else(|_| {
                panic!("no {variable}: run this under `scripts/servers.sh run`")
            })),
        }
    }

    /// Creates the world of a child process.
    pub fn of(backend: &'static Backend, url: String, scope: Vec<u8>) -> Self {
        let (memory, client, taken) = Default::default();
        Self { backend, url, scope, memory, client, kept: None, taken, files: None }
    }

    pub fn store(&self) -> &Client {
        self.client.get_or_init(|| self.another())
    }

    /// Returns a handle that shares only the records with other handles, like another process.
    pub fn another(&self) -> Client {
        let Some(kept) = &self.kept else { return self.open() };
        let mut kept = kept.lock().expect("no store has failed to open");
        let number = self.taken.fetch_add(1, Ordering::Relaxed);
        if number == kept.len() {
            kept.push(self.open());
        }
        kept[number].clone()
    }

    /// Returns `count` independent handles.
    pub fn others(&self, count: usize) -> Vec<Client> {
        (0..count).map(|_| self.another()).collect()
    }

    pub fn key(&self, name: &str) -> RecordKey {
        RecordKey::new(&self.scope, name).expect("a short scope")
    }

    fn open(&self) -> Client {
        let url = &accepting_volatile(&self.url);
        match self.backend.at {
            Location::Memory => Client(Arc::new(self.memory.clone())),
            _ if self.backend.forces_batches => Client(Arc::new(BatchingStore::open(url))),
            _ => Client(store::open(url).unwrap_or_else(|error| panic!("{url}: {error}"))),
        }
    }
}

/// Like [`eventually`], but polls less often, for expensive or slow conditions. It may miss a
/// transient state.
#[track_caller]
pub fn eventually_slow<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    eventually(what, || {
        thread::sleep((start.elapsed() / 4).min(SHORT));
        check()
    })
}

/// Returns a string that is unique across tests, processes and runs.
pub fn unique() -> String {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let since = SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_nanos();
    format!("test-{}-{since}-{}", process::id(), COUNT.fetch_add(1, Ordering::Relaxed))
}

/// A store wrapper that uses generous deadlines and panics on errors.
#[derive(Clone)]
pub struct Client(pub Arc<dyn Store>);

/// A lead and its grant.
#[derive(Clone, Debug)]
pub struct Led {
    pub held: Held,
    pub grant: Grant,
}

impl Client {
    #[track_caller]
    pub fn claim(&self, key: &RecordKey, claim: &Claim<'_>) -> Claimed {
        let until = soon();
        loop {
            match self.0.claim(key, claim, until) {
                // On a busy machine, another transaction may hold the key for a while. Tables retry
                // too.
                Err(error) if error.kind() == ErrorKind::Timeout && Instant::now() < until => {}
                outcome => return outcome.expect("a claim"),
            }
        }
    }

    /// Claims a key that must be free.
    #[track_caller]
    pub fn lead(&self, key: &RecordKey, claim: &Claim<'_>) -> Led {
        led(claim, self.claim(key, claim))
    }

    #[track_caller]
    pub fn renew(&self, key: &RecordKey, held: Held, lease: Option<Duration>) -> Settled {
        self.0.renew(key, held, lease, soon()).expect("a renewal")
    }

    #[track_caller]
    pub fn checkpoint(&self, key: &RecordKey, held: Held, data: &[u8]) -> Settled {
        self.0.checkpoint(key, held, data, soon()).expect("a checkpoint")
    }

    #[track_caller]
    pub fn complete(&self, key: &RecordKey, held: Held, data: &[u8], ttl: Duration) -> Settled {
        self.respond(key, held, &Response::new(200, data), ttl)
    }

    #[track_caller]
    pub fn respond(&self, key: &RecordKey, held: Held, with: &Response, ttl: Duration) -> Settled {
        self.0.complete(key, held, with, ttl, soon()).expect("a completion")
    }

    #[track_caller]
    pub fn release(&self, key: &RecordKey, held: Held, release: Release) -> Settled {
        self.0.release(key, held, release, soon()).expect("a release")
    }

    #[track_caller]
    pub fn withdraw(&self, key: &RecordKey, token: Token) {
        self.0.withdraw(key, token, soon()).expect("a withdrawal");
    }

    #[track_caller]
    pub fn forget(&self, key: &RecordKey) -> bool {
        self.0.forget(key, soon()).expect("a reply")
    }

    #[track_caller]
    pub fn evict(&self, key: &RecordKey) -> bool {
        self.0.evict(key, soon()).expect("a reply")
    }

    #[track_caller]
    pub fn read(&self, key: &RecordKey) -> Option<Record> {
        self.0.read(key, soon()).expect("a reply")
    }

    /// Reads a record that must exist.
    #[track_caller]
    pub fn record(&self, key: &RecordKey) -> Record {
        self.read(key).expect("a record")
    }

    #[track_caller]
    pub fn purge(&self, max: usize) -> usize {
        self.0.purge(max, soon()).expect("a number")
    }

    #[track_caller]
    pub fn listen(&self) -> Box<dyn News> {
        self.0.listen(soon()).expect("a notification")
    }

    /// Repeats a claim until its outcome is not `InProgress`.
    #[track_caller]
    pub fn claim_after_lease(&self, key: &RecordKey, claim: &Claim<'_>) -> Claimed {
        eventually("the end of the lease", || match self.claim(key, claim) {
            Claimed::InProgress { .. } => None,
            other => Some(other),
        })
    }
}

/// Returns a generous deadline.
pub fn soon() -> Instant {
    Instant::now() + MAX_WAIT / 2
}

/// Returns a claim with a long lease that may take over.
pub fn claim() -> Claim<'static> {
    Claim {
        token: Token::draw().expect("randomness"),
        fingerprint: Some(b"payload"),
        lease: Some(LONG),
        keep: Some(LONG),
        take_over: true,
        watch: false,
        following: None,
    }
}

/// Returns a claim with a short lease.
pub fn short_claim() -> Claim<'static> {
    Claim { lease: Some(SHORT), ..claim() }
}

pub const CANCEL: Release = Release::Cancel { successor: false, keep: LONG };
pub const CANCEL_FOR_SUCCESSOR: Release = Release::Cancel { successor: true, keep: LONG };

#[track_caller]
pub fn led(claim: &Claim<'_>, claimed: Claimed) -> Led {
    match claimed {
        Claimed::Lead(grant) => {
            Led { held: Held { token: claim.token, epoch: grant.epoch }, grant }
        }
        other => panic!("expected a lead: {other:?}"),
    }
}

#[track_caller]
pub fn completed(claimed: Claimed) -> Response {
    match claimed {
        Claimed::Completed(response) => response,
        other => panic!("a response was expected: {other:?}"),
    }
}

/// Asserts `InProgress`, and returns the epoch and the remaining lease.
#[track_caller]
pub fn in_progress(claimed: Claimed) -> (u64, Option<Duration>) {
    match claimed {
        Claimed::InProgress { epoch, lease_left } => (epoch, lease_left),
        other => panic!("expected a lead in progress: {other:?}"),
    }
}

#[track_caller]
pub fn mismatch(claimed: &Claimed) {
    assert!(matches!(claimed, Claimed::Mismatch), "a mismatch was due: {claimed:?}");
}

#[track_caller]
pub fn unknown(claimed: &Claimed) {
    assert!(matches!(claimed, Claimed::Unknown), "an unknown outcome was due: {claimed:?}");
}

/// Asserts that a call failed with a store error.
#[track_caller]
pub fn failed<T: std::fmt::Debug>(result: Result<T, onceflight::Error>) {
    let error = result.expect_err("an error was due");
    assert_eq!(error.kind(), ErrorKind::Store, "{error}");
}

/// Returns the time-independent fields of a record, for comparison.
pub fn stable_fields(record: Option<Record>) -> impl PartialEq + std::fmt::Debug {
    record.map(|it| {
        let leased = it.lease_left.map(|left| !left.is_zero());
        (it.state, it.fingerprint, it.epoch, it.attempt, leased, it.response, it.checkpoint)
    })
}

/// Runs `work` concurrently on several threads, passing each its index.
pub fn concurrently<T: Send>(threads: usize, work: impl Fn(usize) -> T + Sync) -> Vec<T> {
    let results: Vec<_> = (0..threads).map(|_| Mutex::new(None)).collect();
    on_threads(threads, &|number| {
        let result = work(number);
        *results[number].lock().expect("its own") = Some(result);
    });
    results.into_iter().filter_map(|result| result.into_inner().expect("no panic")).collect()
}

/// Not generic, because each instantiation of a spawn is slow to compile.
fn on_threads(threads: usize, work: &(dyn Fn(usize) + Sync)) {
    let barrier = &Barrier::new(threads);
    thread::scope(|scope| {
        for number in 0..threads {
            scope.spawn(move || {
                barrier.wait();
                work(number);
            });
        }
    });
}
