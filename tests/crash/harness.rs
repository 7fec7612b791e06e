//! The store fixture, the macros that generate tests, and shared helpers.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};
use std::{env, process};

use onceflight::idempotency::{Begin, Builder, Lead};
use onceflight::store::{MemoryStore, Response};
use onceflight::{Error, IdempotencyTable};
use test_support::{TempDir, temp_dir};

use crate::worker::{self, Address};

use test_support::polling::within;
pub use test_support::polling::{MAX_WAIT, eventually};
pub use test_support::random::Random;

/// Generates one `#[test]` for each case and store: `on_every_store!(case, …)`.
macro_rules! on_every_store {
    ($($case:ident),+ $(,)?) => {
        $crate::harness::on_every_store!(@sqlite, "sqlite": $($case)+);
        $crate::harness::on_every_store!(servers: $($case),+);
    };
    (memory: $($case:ident),+) => {
        $crate::harness::on_every_store!(@memory, "store": $($case)+);
    };
    (servers: $($case:ident),+) => {
        $crate::harness::on_every_store!(@postgres, "postgres": $($case)+);
        $crate::harness::on_every_store!(@mysql, "mysql": $($case)+);
        $crate::harness::on_every_store!(@redis, "redis": $($case)+);
        $crate::harness::on_every_store!(@redis_cluster, "redis": $($case)+);
        $crate::harness::on_every_store!(@memcached, "memcached": $($case)+);
    };
    (@$store:ident, $feature:literal: $($case:ident)+) => {
        #[cfg(feature = $feature)]
        mod $store {
            $(
                #[test]
                fn $case() {
                    let name = concat!(module_path!(), "::", stringify!($case));
                    $crate::harness::run(stringify!($store), name, super::$case);
                }
            )+
        }
    };
}
pub(crate) use on_every_store;

/// Like [`on_every_store`], for the stores that have a server.
#[cfg(any(feature = "postgres", feature = "mysql", feature = "redis", feature = "memcached"))]
macro_rules! on_every_server {
    ($($case:ident),+ $(,)?) => {
        $crate::harness::on_every_store!(servers: $($case),+);
    };
}
#[cfg(any(feature = "postgres", feature = "mysql", feature = "redis", feature = "memcached"))]
pub(crate) use on_every_server;

/// Like [`on_every_store`], for the stores that support a caller's transaction.
macro_rules! on_every_database {
    ($($case:ident),+ $(,)?) => {
        $crate::harness::on_every_store!(@sqlite, "sqlite": $($case)+);
        $crate::harness::on_every_store!(@postgres, "postgres": $($case)+);
        $crate::harness::on_every_store!(@mysql, "mysql": $($case)+);
    };
}
pub(crate) use on_every_database;

/// Like [`on_every_store`], for SQLite only.
macro_rules! on_sqlite {
    ($($case:ident),+ $(,)?) => {
        $crate::harness::on_every_store!(@sqlite, "sqlite": $($case)+);
    };
}
pub(crate) use on_sqlite;

/// The location of one test's records: its own file, or its own scope on a server.
pub struct Fixture {
    /// One of `memory`, `sqlite`, `postgres`, `mysql`, `redis`, `redis_cluster` and `memcached`.
    /// With `memory`, each table has a separate store.
    pub store: &'static str,
    /// The test's name in the standard test harness.
    pub test: &'static str,
    pub url: String,
    pub scope: String,
    /// A directory for the test's files.
    pub dir: PathBuf,
    /// Only the process that created the directory deletes it.
    _owned_dir: Option<TempDir>,
}

impl Fixture {
    /// `test` includes the crate name. A worker gets the fixture of the test that started it.
    fn new(store: &'static str, test: &'static str) -> Self {
        let test = test.strip_prefix("crash::").expect("a test of this crate");
        if let Some(Address { url, scope, dir }) = worker::address() {
            return Self { store, test, url, scope, dir, _owned_dir: None };
        }
        let owned_dir = temp_dir();
        let dir = owned_dir.path().to_owned();
        let url = match store {
            "memory" => String::new(),
            "sqlite" => format!("sqlite:{}", dir.join("records.db").display()),
            server => {
                let variable = format!("ONCEFLIGHT_TEST_{}", server.to_uppercase());
                env::var(&variable).unwrap_or_else(|_| {
                    panic!("no {variable}: run this under `scripts/servers.sh run`")
                })
            }
        };
        Self { store, test, url, scope: unique(), dir, _owned_dir: Some(owned_dir) }
    }

    pub fn address(&self) -> Address {
        let (url, scope) = (self.url.clone(), self.scope.clone());
        Address { url, scope, dir: self.dir.clone() }
    }

    /// Returns a fixture for the same test on another server.
    #[cfg(any(feature = "postgres", feature = "mysql", feature = "redis", feature = "memcached"))]
    pub fn at(&self, url: String) -> Self {
        let owned_dir = temp_dir();
        let dir = owned_dir.path().to_owned();
        Self { url, scope: unique(), dir, _owned_dir: Some(owned_dir), ..*self }
    }

    /// Opens a table that shares only the records with other tables, like one in another process.
    pub fn table(&self, configure: impl FnOnce(Builder) -> Builder) -> IdempotencyTable {
        let builder = configure(IdempotencyTable::builder().scope(&self.scope));
        let table = match self.store {
            "memory" => builder.over(Arc::new(MemoryStore::new())),
            _ => builder.open(&self.url),
        };
        table.unwrap_or_else(|error| panic!("{}: {error}", self.url))
    }

    /// Returns whether callers can read a write that a crash of the server then undoes. The
    /// server shows a commit to other connections before it has logged and acknowledged it.
    pub fn shows_unlogged_writes(&self) -> bool {
        self.store == "mysql"
    }

    /// Returns the path of the SQLite file.
    pub fn file(&self) -> &Path {
        Path::new(self.url.strip_prefix("sqlite:").expect("records in a file"))
    }
}

/// Runs a case on a store, and fails if it hangs.
pub fn run(store: &'static str, test: &'static str, case: fn(&Fixture)) {
    let amounts = env_number("ONCEFLIGHT_KILLS", 0)
        + env_number("ONCEFLIGHT_RECORDS", 0)
        + 5 * env_number("ONCEFLIGHT_FAULTS", 0);
    let time = 5 * MAX_WAIT + Duration::from_secs(amounts as u64);
    within(time, move || case(&Fixture::new(store, test)));
}

/// Sets a flag when dropped, even during a panic, so that a test's threads stop after a failure.
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Returns the number in an environment variable, or `default` if it is unset.
pub fn env_number(variable: &str, default: usize) -> usize {
    env::var(variable).map_or(default, |number| number.parse().expect("a number"))
}

pub fn response(data: impl AsRef<[u8]>) -> Response {
    Response::new(200, data.as_ref())
}

/// Unwraps the expected outcome of `begin`.
pub trait BeginExt<'t> {
    fn lead(self) -> Lead<'t>;
    fn response(self) -> Response;
}

impl<'t> BeginExt<'t> for Result<Begin<'t>, Error> {
    #[track_caller]
    fn lead(self) -> Lead<'t> {
        match self {
            Ok(Begin::Lead(lead)) => lead,
            other => panic!("expected a lead: {other:?}"),
        }
    }

    #[track_caller]
    fn response(self) -> Response {
        match self {
            Ok(Begin::Shared(response) | Begin::Replayed(response)) => response,
            other => panic!("expected a response: {other:?}"),
        }
    }
}

/// Prints and returns the random seed, which is `ONCEFLIGHT_SEED` or differs for each run.
pub fn seed() -> u64 {
    let seed = env::var("ONCEFLIGHT_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = seed.unwrap_or_else(|| u64::from(process::id()) ^ nanos());
    println!("ONCEFLIGHT_SEED={seed}");
    seed
}

fn nanos() -> u64 {
    let since = SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_nanos();
    u64::try_from(since).expect("before 2554")
}

/// Returns a string that is unique across tests, processes and runs.
fn unique() -> String {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    format!("crash-{}-{}-{}", process::id(), nanos(), COUNT.fetch_add(1, Ordering::Relaxed))
}
