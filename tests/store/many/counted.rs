//! A store that counts the calls of a table.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use onceflight::store::{
    Claim, Claimed, Completion, Held, MemoryStore, News, Record, RecordId, RecordKey, Release,
    Settled, Store, Token,
};
use onceflight::{Error, Response};
use parking_lot::Mutex;

use crate::harness::World;

#[derive(Debug)]
pub struct Counted {
    pub store: Arc<dyn Store>,
    /// The number of claims, completions, reads and evictions of a single key.
    pub singles: AtomicUsize,
    /// The number of lease renewals.
    pub renewed: AtomicUsize,
    pub renewed_alone: AtomicUsize,
    /// Whether batch calls are applied but lose their replies.
    pub loses: bool,
    /// A batch of completions waits while a test holds this lock.
    pub completions: Mutex<()>,
}

impl Counted {
    pub fn new() -> Self {
        let (singles, renewed, renewed_alone, completions) = Default::default();
        let store = Arc::new(MemoryStore::new());
        Self { store, singles, renewed, renewed_alone, loses: false, completions }
    }

    pub fn wrap(world: &World) -> Arc<Self> {
        Arc::new(Self { store: world.another().0, ..Self::new() })
    }

    fn response<T>(&self, response: Result<T, Error>) -> Result<T, Error> {
        if self.loses { Err(Error::store("the response was lost")) } else { response }
    }
}

/// Defines methods that forward to the wrapped store.
macro_rules! passed_on {
    ($($name:ident($($argument:ident: $type:ty),*) -> $response:ty $(, $count:ident)?;)+) => {$(
        fn $name(&self, $($argument: $type,)* at: Instant) -> Result<$response, Error> {
            $(self.$count.fetch_add(1, Ordering::Relaxed);)?
            self.store.$name($($argument,)* at)
        }
    )+};
}

impl Store for Counted {
    passed_on! {
        claim(key: &RecordKey, claim: &Claim<'_>) -> Claimed, singles;
        complete(key: &RecordKey, held: Held, with: &Response, ttl: Duration) -> Settled, singles;
        renew(key: &RecordKey, held: Held, lease: Option<Duration>) -> Settled, renewed_alone;
        checkpoint(key: &RecordKey, held: Held, data: &[u8]) -> Settled;
        release(key: &RecordKey, held: Held, how: Release) -> Settled;
        withdraw(key: &RecordKey, token: Token) -> ();
        forget(key: &RecordKey) -> bool;
        read(key: &RecordKey) -> Option<Record>, singles;
        read_many(keys: &[&RecordKey]) -> Vec<Option<Record>>;
        list(scope: &[u8], after: Option<RecordId>, max: usize) -> Vec<Record>;
        evict(key: &RecordKey) -> bool, singles;
        evict_many(keys: &[&RecordKey]) -> Vec<bool>;
        purge(max: usize) -> usize;
        listen() -> Box<dyn News>;
    }

    fn claim_many(
        &self,
        claims: &[(&RecordKey, Claim<'_>)],
        at: Instant,
    ) -> Result<Vec<Option<Claimed>>, Error> {
        self.response(self.store.claim_many(claims, at))
    }

    fn renew_many(
        &self,
        leads: &[(&RecordKey, Held)],
        lease: Option<Duration>,
        at: Instant,
    ) -> Result<Vec<bool>, Error> {
        let renewed = self.store.renew_many(leads, lease, at)?;
        self.renewed.fetch_add(renewed.iter().filter(|it| **it).count(), Ordering::Relaxed);
        Ok(renewed)
    }

    fn complete_many(&self, all: &[Completion<'_>], at: Instant) -> Result<Vec<bool>, Error> {
        drop(self.completions.lock());
        self.response(self.store.complete_many(all, at))
    }
}
