//! A store with one connection, on which other calls make each call join a batch.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, thread};

use onceflight::Error;
use onceflight::store::{
    self, Capabilities, Claim, Claimed, Completion, Held, News, Record, RecordId, RecordKey,
    Release, Response, Settled, Store, Token, Undecided,
};
use test_support::proxy::Proxy;

use crate::harness::{LONG, claim, soon, unique};

/// The time in which two calls must join the queue. If one is late, both merely go alone.
const ROUND_TRIP: Duration = Duration::from_millis(2);

pub struct BatchingStore {
    store: Arc<dyn Store>,
    pub proxy: Proxy,
    /// The key and the claim of the other calls.
    key: RecordKey,
    claim: Claim<'static>,
}

/// Appends a parameter to a URL.
pub fn with_parameter(url: &str, parameter: &str) -> String {
    format!("{url}{}{parameter}", if url.contains('?') { '&' } else { '?' })
}

impl BatchingStore {
    pub fn open(url: &str) -> Self {
        let (mut proxies, url) = Proxy::for_url(url);
        let store = store::open(&with_parameter(&url, "max_connections=1")).expect("a store");
        let proxy = proxies.remove(0);
        proxy.delay_replies(ROUND_TRIP);
        Self { store, proxy, key: RecordKey::new(unique(), "k").expect("short"), claim: claim() }
    }

    /// Makes `call` and `other` while a read occupies the connection.
    fn beside<T, U>(&self, other: impl FnOnce() -> U + Send, call: impl FnOnce() -> T) -> T {
        let before = self.proxy.messages_received();
        thread::scope(|scope| {
            let read = scope.spawn(|| self.store.read(&self.key, soon()));
            while self.proxy.messages_received() == before && !read.is_finished() {
                thread::sleep(ROUND_TRIP / 20);
            }
            scope.spawn(|| drop(other()));
            call()
        })
    }

    /// Returns a lead that does not exist, so a batch has no answer for the other call.
    fn stale_lead(&self) -> Held {
        Held { token: self.claim.token, epoch: 0 }
    }

    /// Like [`beside`](Self::beside), for the calls that only Redis batches.
    fn beside_an_eviction<T>(&self, call: impl FnOnce() -> T) -> T {
        self.beside(|| self.store.evict(&self.key, soon()), call)
    }
}

macro_rules! forward {
    ($(fn $method:ident($($name:ident: $type:ty),*) -> $output:ty;)*) => {$(
        fn $method(&self, $($name: $type,)* deadline: Instant) -> Result<$output, Error> {
            self.store.$method($($name,)* deadline)
        }
    )*};
}

macro_rules! forward_beside_an_eviction {
    ($(fn $method:ident($($name:ident: $type:ty),*) -> $output:ty;)*) => {$(
        fn $method(&self, $($name: $type,)* deadline: Instant) -> Result<$output, Error> {
            self.beside_an_eviction(|| self.store.$method($($name,)* deadline))
        }
    )*};
}

impl Store for BatchingStore {
    fn claim(&self, key: &RecordKey, claim: &Claim<'_>, at: Instant) -> Result<Claimed, Error> {
        let other = || self.store.claim(&self.key, &self.claim, soon());
        self.beside(other, || self.store.claim(key, claim, at))
    }

    fn renew(
        &self,
        key: &RecordKey,
        held: Held,
        lease: Option<Duration>,
        at: Instant,
    ) -> Result<Settled, Error> {
        let other = || self.store.renew(&self.key, self.stale_lead(), lease, soon());
        self.beside(other, || self.store.renew(key, held, lease, at))
    }

    fn complete(
        &self,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
        at: Instant,
    ) -> Result<Settled, Error> {
        let empty = Response::new(200, b"");
        let other = || self.store.complete(&self.key, self.stale_lead(), &empty, LONG, soon());
        self.beside(other, || self.store.complete(key, held, response, ttl, at))
    }

    fn release(
        &self,
        key: &RecordKey,
        held: Held,
        release: Release,
        at: Instant,
    ) -> Result<Settled, Error> {
        let other = || self.store.release(&self.key, self.stale_lead(), Release::Abandon, soon());
        self.beside(other, || self.store.release(key, held, release, at))
    }

    fn read(&self, key: &RecordKey, at: Instant) -> Result<Option<Record>, Error> {
        self.beside(|| self.store.read(&self.key, soon()), || self.store.read(key, at))
    }

    forward_beside_an_eviction! {
        fn checkpoint(key: &RecordKey, held: Held, data: &[u8]) -> Settled;
        fn withdraw(key: &RecordKey, token: Token) -> ();
        fn forget(key: &RecordKey) -> bool;
        fn evict(key: &RecordKey) -> bool;
    }

    forward! {
        fn claim_many(claims: &[(&RecordKey, Claim<'_>)]) -> Vec<Option<Claimed>>;
        fn renew_many(leads: &[(&RecordKey, Held)], lease: Option<Duration>) -> Vec<bool>;
        fn complete_many(completions: &[Completion<'_>]) -> Vec<bool>;
        fn release_many(releases: &[(&RecordKey, Held, Release)]) -> Vec<bool>;
        fn read_many(keys: &[&RecordKey]) -> Vec<Option<Record>>;
        fn evict_many(keys: &[&RecordKey]) -> Vec<bool>;
        fn evict_each(keys: &[&RecordKey]) -> Vec<Option<bool>>;
        fn list(scope: &[u8], after: Option<RecordId>, max: usize) -> Vec<Record>;
        fn undecided(max: usize) -> Vec<Undecided>;
        fn purge(max: usize) -> usize;
        fn listen() -> Box<dyn News>;
    }

    fn capabilities(&self) -> Capabilities {
        self.store.capabilities()
    }
}

impl fmt::Debug for BatchingStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("BatchingStore").field(&self.store).finish()
    }
}
