//! Helpers that wait for events and unwrap outcomes.

use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use onceflight::{Begin, DedupTable, Error, ErrorKind, Follower, Lead, TryBegin};

pub use test_support::polling::{MAX_WAIT, pass, wait_until, within};

/// A lease or TTL that never expires during a test.
pub const LONG: Duration = Duration::from_secs(3600);
/// A lease or TTL that is short enough to wait for.
pub const SHORT: Duration = Duration::from_millis(20);

pub type Table = DedupTable<String, u64>;

/// A value of any type, for tests of its destructor.
pub type Dropped = Arc<dyn Any + Send + Sync>;

/// Waits until the given number of followers are queued.
pub fn wait_for_followers<K, V, S>(table: &DedupTable<K, V, S>, count: u64)
where
    K: Eq + Send + Sync + 'static,
    V: Send + Sync + 'static,
{
    wait_until("queued followers", || table.stats().waiting == count);
}

pub fn kind<T>(result: Result<T, Error>) -> ErrorKind {
    match result {
        Ok(_) => panic!("expected an error"),
        Err(error) => error.kind(),
    }
}

/// Unwraps an expected outcome, and panics with the actual one otherwise.
pub trait ExpectOutcome<'t, K: Eq + Send + Sync + 'static, V: Send + Sync + 'static> {
    fn lead(self) -> Lead<'t, K, V>;
    fn shared(self) -> V;
    fn replayed(self) -> V;
}

impl<'t, K, V> ExpectOutcome<'t, K, V> for Result<Begin<'t, K, V>, Error>
where
    K: Eq + Debug + Send + Sync + 'static,
    V: Debug + Send + Sync + 'static,
{
    #[track_caller]
    fn lead(self) -> Lead<'t, K, V> {
        match self {
            Ok(Begin::Lead(lead)) => lead,
            other => panic!("expected a lead: {other:?}"),
        }
    }

    #[track_caller]
    fn shared(self) -> V {
        match self {
            Ok(Begin::Shared(value)) => value,
            other => panic!("expected a shared response: {other:?}"),
        }
    }

    #[track_caller]
    fn replayed(self) -> V {
        match self {
            Ok(Begin::Replayed(value)) => value,
            other => panic!("expected a replay: {other:?}"),
        }
    }
}

#[track_caller]
pub fn follower<K, V, S>(begun: Result<TryBegin<'_, K, V, S>, Error>) -> Follower<'_, K, V, S>
where
    K: Eq + Debug + Send + Sync + 'static,
    V: Debug + Send + Sync + 'static,
{
    match begun {
        Ok(TryBegin::Follower(follower)) => follower,
        Ok(TryBegin::Lead(lead)) => panic!("expected a follower: {lead:?}"),
        Ok(TryBegin::Replayed(value)) => panic!("expected a follower: {value:?}"),
        Err(error) => panic!("expected a follower: {error:?}"),
    }
}

/// Counts live instances.
#[derive(Clone, Debug, Default)]
pub struct LiveCount(Arc<AtomicUsize>);

impl LiveCount {
    pub fn alive(&self) -> usize {
        self.0.load(Ordering::SeqCst)
    }

    pub fn track(&self, id: u64) -> Counted {
        self.0.fetch_add(1, Ordering::SeqCst);
        Counted { id, live: self.clone() }
    }
}

/// A value that is counted while it is alive, as are its clones.
#[derive(Debug)]
pub struct Counted {
    pub id: u64,
    live: LiveCount,
}

impl Clone for Counted {
    fn clone(&self) -> Self {
        self.live.track(self.id)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.live.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl PartialEq for Counted {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl Eq for Counted {}

impl std::hash::Hash for Counted {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.id.hash(state);
    }
}

/// A hasher that gives all keys the same hash, and so the same shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct OneShard;

impl std::hash::BuildHasher for OneShard {
    type Hasher = Zero;
    fn build_hasher(&self) -> Zero {
        Zero
    }
}

pub struct Zero;

impl std::hash::Hasher for Zero {
    fn finish(&self) -> u64 {
        0
    }
    fn write(&mut self, _: &[u8]) {}
}
