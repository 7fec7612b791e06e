//! Async callers that find all workers busy, and whose calls are therefore sent in batches.
//!
//! Each test first occupies the workers with single calls that hang. Whatever finishes meanwhile
//! has been sent in a batch.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use onceflight::asynchronous::{StoreBegin, StoreLead, StoreRefused};
use onceflight::idempotency::{Begin, Builder};
use onceflight::store::{
    self, Capabilities, Claim, Claimed, Completion, Held, News, Record, RecordId, RecordKey,
    Release, Response, Settled, Store, Token,
};
use onceflight::{Error, ErrorKind, IdempotencyTable};
use parking_lot::Mutex;
use pollster::block_on;
use test_support::polling::{wait_until, within};
use test_support::servers::Servers;

use crate::flaky::{Fault, Flaky, Gate, Operation};
use crate::harness::{LONG, MAX_WAIT};

/// The number of single claims, or completions, that a table makes at a time for async callers.
const WORKERS: usize = 16;
const CALLERS: usize = 40;

/// A store whose single calls pass through a [`Flaky`], and whose batches do not.
#[derive(Debug)]
struct Batching {
    singles: Arc<Flaky>,
    store: Arc<dyn Store>,
    /// Whether the replies to batches of claims and completions are lost.
    loses_replies: AtomicBool,
    /// Those replies wait while a test holds this lock.
    replies: Mutex<()>,
    /// The deadline of the latest batch of claims.
    claim_deadline: Mutex<Option<Instant>>,
}

macro_rules! forward {
    ($($to:ident fn $method:ident($($name:ident: $type:ty),*) -> $output:ty;)*) => {$(
        fn $method(&self, $($name: $type,)* deadline: Instant) -> Result<$output, Error> {
            self.$to.$method($($name,)* deadline)
        }
    )*};
}

impl Batching {
    fn deliver<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        drop(self.replies.lock());
        if self.loses_replies.load(Relaxed) {
            Err(Error::store("the reply is lost"))
        } else {
            result
        }
    }
}

impl Store for Batching {
    forward! {
        singles fn claim(key: &RecordKey, claim: &Claim<'_>) -> Claimed;
        singles fn renew(key: &RecordKey, held: Held, lease: Option<Duration>) -> Settled;
        singles fn checkpoint(key: &RecordKey, held: Held, data: &[u8]) -> Settled;
        singles fn complete(key: &RecordKey, held: Held, with: &Response, ttl: Duration) -> Settled;
        singles fn release(key: &RecordKey, held: Held, release: Release) -> Settled;
        singles fn withdraw(key: &RecordKey, token: Token) -> ();
        singles fn forget(key: &RecordKey) -> bool;
        singles fn read(key: &RecordKey) -> Option<Record>;
        singles fn list(scope: &[u8], after: Option<RecordId>, max: usize) -> Vec<Record>;
        singles fn evict(key: &RecordKey) -> bool;
        singles fn purge(max: usize) -> usize;
        singles fn listen() -> Box<dyn News>;
        store fn renew_many(leads: &[(&RecordKey, Held)], lease: Option<Duration>) -> Vec<bool>;
        store fn release_many(releases: &[(&RecordKey, Held, Release)]) -> Vec<bool>;
        store fn read_many(keys: &[&RecordKey]) -> Vec<Option<Record>>;
        store fn evict_many(keys: &[&RecordKey]) -> Vec<bool>;
    }

    fn claim_many(
        &self,
        claims: &[(&RecordKey, Claim<'_>)],
        deadline: Instant,
    ) -> Result<Vec<Option<Claimed>>, Error> {
        *self.claim_deadline.lock() = Some(deadline);
        self.deliver(self.store.claim_many(claims, deadline))
    }

    fn claim_small(
        &self,
        claims: &[(&RecordKey, Claim<'_>)],
        deadline: Instant,
    ) -> Result<Vec<Option<Claimed>>, Error> {
        *self.claim_deadline.lock() = Some(deadline);
        self.deliver(self.store.claim_small(claims, deadline))
    }

    fn complete_many(&self, all: &[Completion<'_>], deadline: Instant) -> Result<Vec<bool>, Error> {
        self.deliver(self.store.complete_many(all, deadline))
    }

    fn capabilities(&self) -> Capabilities {
        self.store.capabilities()
    }
}

struct Setup {
    store: Arc<Batching>,
    /// A table of another process.
    other: IdempotencyTable,
    _servers: Servers,
}

fn options() -> Builder {
    IdempotencyTable::builder().lease(LONG).store_timeout(MAX_WAIT).ttl(LONG)
}

impl Setup {
    fn new(kind: &str) -> Self {
        let servers = Servers::start(kind, &[]);
        let store = store::open(&servers.url).unwrap();
        let other = options().over(Arc::clone(&store)).unwrap();
        let singles = Flaky::wrap(Arc::clone(&store));
        let store = Arc::new(Batching {
            singles,
            store,
            loses_replies: AtomicBool::new(false),
            replies: Mutex::new(()),
            claim_deadline: Mutex::new(None),
        });
        Self { store, other, _servers: servers }
    }

    fn table(&self, options: Builder) -> IdempotencyTable {
        options.over(self.store.clone()).unwrap()
    }

    /// Makes the next single call of each worker hang, until the result is dropped.
    fn hold<T>(&self, operation: Operation) -> Occupied<T> {
        let gate = Arc::new(Gate::default());
        for _ in 0..WORKERS {
            self.store.singles.next(operation, Fault::DelayRequest(Arc::clone(&gate)));
        }
        Occupied { gate, calls: Vec::new() }
    }

    fn occupy_claims(&self, table: &IdempotencyTable) -> Occupied<impl Sized + use<>> {
        let mut occupied = self.hold(Operation::Claim);
        // A claim joins a batch instead if a worker has yet to finish an earlier job.
        while occupied.gate.waiting() < WORKERS {
            let waiting = occupied.gate.waiting();
            let key = format!("busy {}", occupied.calls.len());
            occupied.calls.push(begin(table, &key));
            let is_granted = || self.other.look_up(&key).unwrap().is_some();
            wait_until("a claim", || occupied.gate.waiting() > waiting || is_granted());
        }
        occupied
    }

    fn occupy_completions(&self, table: &IdempotencyTable) -> Occupied<impl Sized + use<>> {
        let mut occupied = self.hold(Operation::Complete);
        for number in 0..WORKERS {
            // With a stale copy, the completion would be no single call.
            let key = format!("unsaved {number}");
            let lead = lead(block_on(table.request(&key).stale_for(Duration::ZERO).begin_async()));
            occupied.calls.push(lead.complete(page(0)));
        }
        occupied.gate.wait_together(WORKERS);
        occupied
    }

    fn assert_stored(&self) {
        for number in 0..CALLERS {
            let begun = self.other.begin_timeout(number.to_string(), Duration::ZERO);
            assert!(matches!(begun, Ok(Begin::Replayed(it)) if it == page(number)), "{number}");
        }
    }
}

struct Occupied<T> {
    gate: Arc<Gate>,
    calls: Vec<T>,
}

impl<T> Drop for Occupied<T> {
    fn drop(&mut self) {
        self.gate.open();
    }
}

fn page(number: usize) -> Response {
    Response::new(200, number.to_string().as_bytes())
}

/// Starts a future with its first poll. A batch may answer before that poll returns.
fn started<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let mut future = Box::pin(future);
    let first = future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    async move {
        match first {
            Poll::Ready(output) => output,
            Poll::Pending => future.await,
        }
    }
}

fn begin(
    table: &IdempotencyTable,
    key: &str,
) -> impl Future<Output = Result<StoreBegin, Error>> + use<> {
    started(table.request(key).begin_async())
}

fn begin_all(
    table: &IdempotencyTable,
) -> Vec<impl Future<Output = Result<StoreBegin, Error>> + use<>> {
    (0..CALLERS).map(|number| begin(table, &number.to_string())).collect()
}

fn lead(begun: Result<StoreBegin, Error>) -> StoreLead {
    match begun {
        Ok(StoreBegin::Lead(lead)) => lead,
        other => panic!("the key is free: {other:?}"),
    }
}

fn complete_all(leads: Vec<StoreLead>) -> Vec<impl Future<Output = Result<(), StoreRefused>>> {
    leads.into_iter().enumerate().map(|(number, lead)| lead.complete(page(number))).collect()
}

fn assert_batches_serve_each_caller(kind: &'static str, options: Builder) {
    within(MAX_WAIT / 2, move || {
        let setup = Setup::new(kind);
        let table = setup.table(options);
        let _completions = setup.occupy_completions(&table);
        let _claims = setup.occupy_claims(&table);
        let leads = begin_all(&table).into_iter().map(|begun| lead(block_on(begun)));
        for completed in complete_all(leads.collect()) {
            block_on(completed).unwrap();
        }
        setup.assert_stored();
    });
}

#[test]
fn claims_and_completions_do_not_wait_for_busy_workers() {
    for kind in ["redis", "postgres"] {
        assert_batches_serve_each_caller(kind, options());
    }
}

#[test]
fn stale_copies_do_not_wait_for_busy_workers() {
    assert_batches_serve_each_caller("redis", options().stale_for(LONG));
}

#[test]
fn misses_of_a_local_tier_do_not_wait_for_busy_workers() {
    within(MAX_WAIT / 2, || {
        let setup = Setup::new("redis");
        let table = setup.table(options().local_bytes(1 << 20));
        // The claim of the tier's version must not take a worker's delay.
        table.run("first", || page(0)).unwrap();
        let _claims = setup.occupy_claims(&table);
        let single_reads = setup.store.singles.begun(Operation::Read);
        let leads: Vec<_> =
            begin_all(&table).into_iter().map(|begun| lead(block_on(begun))).collect();
        // Only the confirmations are single reads, and a batch makes at most one.
        let confirmations = setup.store.singles.begun(Operation::Read) - single_reads;
        assert!(confirmations < leads.len(), "{confirmations}");
    });
}

/// A batch would hold the responses of all its callers in memory at once.
#[test]
fn large_response_is_left_to_a_single_claim() {
    let setup = Setup::new("redis");
    let table = setup.table(options());
    let large = Response::new(200, &vec![7; 128 << 10]);
    setup.other.run("large", || large.clone()).unwrap();
    let claims = setup.occupy_claims(&table);
    let singles = setup.store.singles.begun(Operation::Claim);
    let begun = begin(&table, "large");
    // A batch answers this later claim, so it has taken the earlier one too.
    let _lead = lead(block_on(begin(&table, "new")));
    drop(claims);
    assert!(matches!(block_on(begun), Ok(StoreBegin::Replayed(response)) if response == large));
    assert_eq!(setup.store.singles.begun(Operation::Claim), singles + 1);
}

#[test]
fn each_caller_of_a_batch_gets_its_own_outcome() {
    let setup = Setup::new("redis");
    let table = setup.table(options());
    setup.other.run("done", || page(1)).unwrap();
    let _running = setup.other.begin("running").unwrap();
    let _claims = setup.occupy_claims(&table);
    let start = |key: &str, payload: Option<&str>| {
        let request = table.request(key).timeout(Duration::ZERO);
        started(match payload {
            Some(payload) => request.fingerprint(payload).begin_async(),
            None => request.begin_async(),
        })
    };
    let all = [start("new", None), start("done", None), start("running", None)];
    let [new, done, running] = all.map(block_on);
    assert!(matches!(new, Ok(StoreBegin::Lead(_))));
    assert!(matches!(done, Ok(StoreBegin::Replayed(response)) if response == page(1)));
    assert_eq!(running.unwrap_err().kind(), ErrorKind::Timeout);
    assert_eq!(block_on(start("done", Some("other"))).unwrap_err().kind(), ErrorKind::Mismatch);
}

/// A short pause of the store would otherwise fail the callers that have a short timeout.
#[test]
fn batch_may_use_the_extra_time_of_its_callers() {
    let setup = Setup::new("redis");
    let table = setup.table(options());
    let _claims = setup.occupy_claims(&table);
    let timeout = MAX_WAIT / 2;
    let deadline = Instant::now() + timeout;
    drop(lead(block_on(table.request("order").timeout(timeout).begin_async())));
    assert!(*setup.store.claim_deadline.lock() > Some(deadline + Duration::from_secs(1)));
}

#[test]
fn lost_replies_to_batches_repeat_and_block_nothing() {
    let setup = Setup::new("postgres");
    let table = setup.table(options().at_most_once());
    let completions = setup.occupy_completions(&table);
    let claims = setup.occupy_claims(&table);
    setup.store.loses_replies.store(true, Relaxed);
    let begins = begin_all(&table);
    let is_claimed = |number: usize| setup.other.look_up(number.to_string()).unwrap().is_some();
    wait_until("the batches", || (0..CALLERS).all(is_claimed));
    drop(claims);
    let leads: Vec<_> = begins.into_iter().map(|begun| lead(block_on(begun))).collect();
    assert!(leads.iter().all(|lead| lead.attempt() == 1));
    let completed = complete_all(leads);
    drop(completions);
    for completed in completed {
        block_on(completed).unwrap();
    }
    setup.assert_stored();
}

/// The caller leaves, or its table closes, while the store's reply to the batch is under way.
#[test]
fn grant_without_a_caller_is_released() {
    for (reply_is_lost, closes) in [(false, false), (true, false), (false, true), (true, true)] {
        let setup = Setup::new("postgres");
        let table = setup.table(options().at_most_once());
        let claims = setup.occupy_claims(&table);
        setup.store.loses_replies.store(reply_is_lost, Relaxed);
        let replies = setup.store.replies.lock();
        let caller = begin(&table, "order");
        wait_until("a grant", || setup.other.look_up("order").unwrap().is_some());
        if closes {
            table.close();
        }
        drop(caller);
        drop(replies);
        drop(claims);
        let retry = setup.other.request("order").at_most_once().timeout(MAX_WAIT).begin();
        assert!(matches!(retry, Ok(Begin::Lead(_))), "{reply_is_lost} {closes}: {retry:?}");
    }
}

/// Without `at_most_once`, a lost claim is withdrawn instead of cancelled.
#[test]
fn claims_with_lost_replies_are_released_in_batches() {
    const KEYS: usize = 300;
    for options in [options().at_most_once(), options()] {
        let setup = Setup::new("redis");
        let table = setup.table(options);
        let singles = &setup.store.singles;
        let keys: Vec<_> = (0..KEYS).map(|number| number.to_string()).collect();
        setup.store.loses_replies.store(true, Relaxed);
        singles.every(Operation::Claim, Fault::Fail);
        // The first release keeps the housekeeper busy until the others are queued.
        let gate = Arc::new(Gate::default());
        for operation in [Operation::Release, Operation::Withdraw] {
            singles.every(operation, Fault::DelayRequest(Arc::clone(&gate)));
        }
        let outcomes = table.run_many(&keys, |_| unreachable!("no claim has succeeded"));
        assert!(outcomes.iter().all(Result::is_err));
        gate.open();
        let is_led = |key| {
            setup.other.look_up(key).unwrap().is_some_and(|record| record.lease_left.is_some())
        };
        wait_until("the releases", || !keys.iter().any(is_led));
        let single_calls = singles.begun(Operation::Release) + singles.begun(Operation::Withdraw);
        assert!(single_calls < KEYS / 2, "{single_calls}");
    }
}

/// Each would otherwise wait for its own timeout, behind all the others.
#[test]
fn members_of_a_failed_batch_do_not_all_try_a_hanging_store() {
    const MEMBERS: usize = 20 * WORKERS;
    let setup = Setup::new("redis");
    let table = setup.table(options().store_timeout(Duration::from_millis(500)));
    let singles = &setup.store.singles;
    setup.store.loses_replies.store(true, Relaxed);
    for operation in [Operation::Claim, Operation::Read] {
        singles.every(operation, Fault::DelayRequest(Arc::default()));
    }
    let begins: Vec<_> = (0..MEMBERS).map(|number| begin(&table, &number.to_string())).collect();
    for begun in begins {
        assert_eq!(block_on(begun).unwrap_err().kind(), ErrorKind::Store);
    }
    assert!(singles.begun(Operation::Claim) < MEMBERS / 2);
}

/// The leader would otherwise wait for a second timeout.
#[test]
fn completion_that_fails_after_its_batch_is_not_repeated() {
    let setup = Setup::new("redis");
    let table = setup.table(options());
    let order = lead(block_on(begin(&table, "order")));
    let completions = setup.occupy_completions(&table);
    setup.store.loses_replies.store(true, Relaxed);
    setup.store.singles.next(Operation::Complete, Fault::Locked);
    let completed = order.complete(page(1));
    drop(completions);
    let refused = block_on(completed).unwrap_err();
    assert_eq!(refused.error.kind(), ErrorKind::Store);
    block_on(refused.lead.expect("the lead is live").complete(page(1))).unwrap();
}

#[test]
fn keys_beyond_max_in_flight_are_read_together() {
    let setup = Setup::new("redis");
    let table = setup.table(options().max_in_flight(4));
    let keys: Vec<_> = (0..CALLERS).map(|number| number.to_string()).collect();
    let outcomes = table.run_many(&keys, |missing| vec![page(0); missing.len()]);
    assert_eq!(4, outcomes.iter().filter(|outcome| outcome.is_ok()).count());
    assert_eq!(0, setup.store.singles.begun(Operation::Read));
}

#[cfg(feature = "http")]
mod requests {
    use onceflight::http::{Idempotency, Keyed};

    use super::*;

    const UUID: &str = "00000000-0000-4000-8000-000000000007";

    fn server(table: IdempotencyTable) -> Idempotency {
        let user = |headers: &http::HeaderMap| headers["x-user"].as_bytes().to_vec();
        Idempotency::builder().verified_principal(user).wait(Duration::ZERO).over(table)
    }

    fn order(server: &Idempotency, key: &str, user: &str) -> Keyed {
        let request = http::Request::post("/pay").header("idempotency-key", key);
        server.identify(&request.header("x-user", user).body("").unwrap()).unwrap().unwrap()
    }

    /// A verified user's UUID needs a read after its grant. In an old store, a short key needs one
    /// before its claim.
    #[test]
    fn keys_with_other_names_do_not_wait_for_busy_workers() {
        within(MAX_WAIT / 2, || {
            let setup = Setup::new("redis");
            setup.other.run("a record of an old store", || page(0)).unwrap();
            let server = server(setup.table(options()));
            // An abandoned lead would write a note, whose claim could take a worker's delay.
            let first = server.begin(&order(&server, "first", "ada"));
            let Ok(Begin::Lead(first)) = first else { panic!("the key is new") };
            first.cancel().unwrap();
            let _claims = setup.occupy_claims(server.table());
            for key in [UUID, "order-7"] {
                drop(lead(block_on(server.begin_async(&order(&server, key, "ada")))));
            }
        });
    }

    /// Bob's response is in his own record, because Ada had the shared one at the time.
    #[test]
    fn response_under_another_name_is_replayed() {
        let setup = Setup::new("redis");
        let server = server(setup.table(options()));
        let [ada, bob] = ["ada", "bob"].map(|user| order(&server, UUID, user));
        let Ok(Begin::Lead(shared)) = server.begin(&ada) else { panic!("the key is new") };
        let Ok(Begin::Lead(own)) = server.begin(&bob) else { panic!("the user is another") };
        own.complete(page(1)).unwrap();
        shared.cancel().unwrap();

        let claims = setup.occupy_claims(server.table());
        let retry = started(server.begin_async(&bob));
        drop(claims);
        assert!(matches!(block_on(retry), Ok(StoreBegin::Replayed(it)) if it == page(1)));
    }
}
