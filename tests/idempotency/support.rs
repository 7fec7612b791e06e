//! Simulated processes over one store, waits for events, and assertions on outcomes.

use std::ops::Deref;
use std::sync::Arc;
use std::thread::{Scope, ScopedJoinHandle};
use std::time::Duration;

use onceflight::idempotency::{Begin, Builder, Lead};
use onceflight::store::{MemoryStore, Record, Response};
use onceflight::{Error, ErrorKind, IdempotencyTable};

pub use crate::flaky::{Fault, Flaky, ListenerMode, Operation};

pub use test_support::polling::{MAX_WAIT, eventually, pass, wait_until, within};

/// A lease or TTL that never expires during a test.
pub const LONG: Duration = Duration::from_secs(3600);
/// A lease or TTL whose expiry a test waits for.
pub const SHORT: Duration = Duration::from_millis(20);
/// A lease that heartbeats can maintain even on a loaded machine.
pub const HEARTBEAT_LEASE: Duration = Duration::from_millis(1200);

/// A table and its connection to the store.
pub struct Process {
    table: IdempotencyTable,
    pub flaky: Arc<Flaky>,
}

impl Process {
    pub fn new(store: &MemoryStore, setup: impl FnOnce(Builder) -> Builder) -> Self {
        let flaky = Flaky::over(store);
        let table = setup(IdempotencyTable::builder()).over(flaky.clone()).unwrap();
        Self { table, flaky }
    }

    /// Begins with a timeout of zero.
    pub fn begin_now(&self, key: &str) -> Result<Begin<'_>, Error> {
        self.begin_timeout(key, Duration::ZERO)
    }

    pub fn begin_waiting(&self, key: &str) -> Result<Begin<'_>, Error> {
        self.begin_timeout(key, MAX_WAIT)
    }

    pub fn record(&self, key: &str) -> Record {
        self.look_up(key).unwrap().expect("a record")
    }
}

impl Deref for Process {
    type Target = IdempotencyTable;
    fn deref(&self) -> &IdempotencyTable {
        &self.table
    }
}

/// Returns processes that share a store and have the same options.
pub fn processes<const N: usize>(setup: impl Fn(Builder) -> Builder) -> [Process; N] {
    let store = MemoryStore::new();
    std::array::from_fn(|_| Process::new(&store, &setup))
}

pub fn default_options(table: Builder) -> Builder {
    table
}

/// Sets a short lease without heartbeats.
pub fn short_lease(table: Builder) -> Builder {
    table.lease(SHORT).heartbeat(false)
}

pub fn response(status: i32) -> Response {
    Response::new(status, format!("response {status}").as_bytes())
}

/// Waits until the process has exactly `count` followers.
#[track_caller]
pub fn wait_for_followers(process: &Process, count: u64) {
    wait_until("followers in line", || process.stats().waiting == count);
}

/// A caller that waits on its own thread.
pub type Waiting<'scope, 't> = ScopedJoinHandle<'scope, Result<Begin<'t>, Error>>;

/// Starts a follower of a local caller, and returns once it has joined the queue.
pub fn follow<'scope, 'env, 't: 'scope>(
    scope: &'scope Scope<'scope, 'env>,
    process: &'t Process,
    key: &'t str,
) -> Waiting<'scope, 't> {
    let before = process.stats().waiting;
    let waiting = scope.spawn(move || process.begin_waiting(key));
    wait_for_followers(process, before + 1);
    waiting
}

/// Starts a watcher of a key that another process leads, and returns after its first claim.
pub fn watch<'scope, 'env, 't: 'scope>(
    scope: &'scope Scope<'scope, 'env>,
    process: &'t Process,
    key: &'t str,
) -> Waiting<'scope, 't> {
    let before = process.flaky.ended(Operation::Claim);
    let waiting = scope.spawn(move || process.begin_waiting(key));
    process.flaky.wait_ended(Operation::Claim, before + 1);
    waiting
}

#[track_caller]
pub fn kind<T>(result: Result<T, impl Into<Error>>) -> ErrorKind {
    error(result).kind()
}

#[track_caller]
pub fn error<T>(result: Result<T, impl Into<Error>>) -> Error {
    match result {
        Ok(_) => panic!("an error was expected"),
        Err(error) => error.into(),
    }
}

/// Unwraps an expected outcome, and panics with any other.
pub trait ExpectOutcome<'t> {
    fn lead(self) -> Lead<'t>;
    fn shared(self) -> i32;
    fn replayed(self) -> i32;
    /// Accepts a shared or a replayed response.
    fn status(self) -> i32;
    fn bypassed(self);
}

impl<'t> ExpectOutcome<'t> for Result<Begin<'t>, Error> {
    #[track_caller]
    fn lead(self) -> Lead<'t> {
        match self {
            Ok(Begin::Lead(lead)) => lead,
            other => panic!("a lead was expected: {other:?}"),
        }
    }

    #[track_caller]
    fn shared(self) -> i32 {
        match self {
            Ok(Begin::Shared(response)) => checked(&response),
            other => panic!("a shared response was expected: {other:?}"),
        }
    }

    #[track_caller]
    fn replayed(self) -> i32 {
        match self {
            Ok(Begin::Replayed(response)) => checked(&response),
            other => panic!("a replay was expected: {other:?}"),
        }
    }

    #[track_caller]
    fn status(self) -> i32 {
        match self {
            Ok(Begin::Shared(response) | Begin::Replayed(response)) => checked(&response),
            other => panic!("a response was expected: {other:?}"),
        }
    }

    #[track_caller]
    fn bypassed(self) {
        assert!(matches!(self, Ok(Begin::Bypass)), "a bypass was expected: {self:?}");
    }
}

/// Checks the body of a [`response`], and returns its status.
#[track_caller]
fn checked(found: &Response) -> i32 {
    assert_eq!(response(found.status()).data(), found.data());
    found.status()
}
