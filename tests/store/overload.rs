//! Calls behind a long queue for the connection to a healthy server. `tests/busy` has lasting
//! overloads.

use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use onceflight::asynchronous::StoreBegin;
use onceflight::idempotency::Builder;
use onceflight::store::{
    self, Claim, Claimed, Held, MemoryStore, News, Record, RecordId, RecordKey, Release, Response,
    Settled, Store, Token,
};
use onceflight::{Error, ErrorKind, IdempotencyTable, Role};
use test_support::polled::Task;
use test_support::polling::wait_until;
use test_support::proxy::Proxy;
use test_support::servers::Servers;

use crate::flaky::{Fault, Flaky, Operation};
use crate::harness::{Client, LONG, MAX_WAIT, claim, soon};
use crate::redis_servers::cluster;

/// The number of threads in the queue.
const READERS: u64 = 30;
const ROUND_TRIP: Duration = Duration::from_millis(30);
/// A timeout that ends in the queue.
const SHORT_TIMEOUT: Duration = Duration::from_millis(150);
/// The number of attempts at a result that a loaded machine can spoil.
const ATTEMPTS: usize = 10;

/// A store with one connection to a distant Redis.
struct Distant {
    store: Arc<dyn Store>,
    proxy: Proxy,
    _servers: Servers,
}

impl Distant {
    fn new() -> Self {
        let servers = Servers::start("redis", &[]);
        let (mut proxies, url) = Proxy::for_url(&servers.url);
        let store = store::open(&format!("{url}?max_connections=1")).unwrap();
        // The first calls load the scripts.
        let table = options().over(Arc::clone(&store)).unwrap();
        table.run("warm-up", || Response::new(200, b"")).unwrap();
        table.look_up("warm-up").unwrap();
        let proxy = proxies.remove(0);
        proxy.delay_replies(ROUND_TRIP);
        Self { store, proxy, _servers: servers }
    }
}

fn options() -> Builder {
    IdempotencyTable::builder().lease(LONG).store_timeout(MAX_WAIT)
}

fn page() -> RecordKey {
    RecordKey::new("scope", "page").unwrap()
}

fn is_busy(error: &Error) -> bool {
    error.to_string().contains("all connections to the store were in use")
}

/// Runs `check` while threads keep reading the page. Its argument counts their reads, and the final
/// count is returned. Each read is a batch of its own, so it shares no request with others.
fn with_readers(store: &dyn Store, check: impl FnOnce(&dyn Fn() -> u64)) -> u64 {
    let reads = AtomicUsize::new(0);
    let count = || reads.load(Ordering::Relaxed) as u64;
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..READERS {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    store.read_many(&[&page()], soon()).unwrap();
                    reads.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        wait_until("a full queue", || count() >= READERS / 3);
        let result = panic::catch_unwind(AssertUnwindSafe(|| check(&count)));
        is_over.store(true, Ordering::Relaxed);
        result.unwrap_or_else(|payload| panic::resume_unwind(payload));
    });
    count()
}

#[test]
fn claim_that_was_never_sent_is_not_released() {
    const CLAIMS: u64 = 10;
    let distant = Distant::new();
    let before = distant.proxy.messages_received();
    let reads = with_readers(&*distant.store, |_| {
        let table = options().store_timeout(SHORT_TIMEOUT).over(distant.store.clone()).unwrap();
        for number in 0..CLAIMS {
            assert!(table.begin(number.to_string()).is_err());
        }
    });
    // Each release would make three requests.
    let other_requests = distant.proxy.messages_received() - before - reads;
    assert!(other_requests < CLAIMS, "{other_requests} requests");
}

#[test]
fn batch_that_was_never_sent_is_not_released() {
    const KEYS: u64 = 10;
    let distant = Distant::new();
    let before = distant.proxy.messages_received();
    let reads = with_readers(&*distant.store, |_| {
        let table = options().store_timeout(SHORT_TIMEOUT).over(distant.store.clone()).unwrap();
        let keys: Vec<_> = (0..KEYS).map(|number| number.to_string()).collect();
        let outcomes = table.run_many(&keys, |_| unreachable!("no claim gets a connection"));
        assert!(outcomes.iter().all(Result::is_err));
        // The table would send its releases during these reads.
        for _ in 0..KEYS {
            distant.store.read(&page(), soon()).unwrap();
        }
    });
    let other_requests = distant.proxy.messages_received() - before - reads - KEYS;
    assert_eq!(other_requests, 0);
}

/// The program may exit before it could release the claim.
#[test]
fn claim_in_the_queue_is_not_sent_after_the_table_has_closed() {
    let distant = Distant::new();
    let flaky = Flaky::wrap(distant.store.clone());
    // A wrapper might have claimed elsewhere, so it gets a release even for an unsent claim.
    flaky.every(Operation::Withdraw, Fault::Fail);
    let table = options().over(flaky.clone()).unwrap();
    let before = distant.proxy.messages_received();
    let reads = with_readers(&*distant.store, |_| {
        let gate = flaky.hold_next(Operation::Claim);
        thread::scope(|scope| {
            let caller = scope.spawn(|| table.begin("order").map(drop));
            wait_until("an admitted claim", || flaky.begun(Operation::Claim) == 1);
            table.close();
            gate.open();
            assert_eq!(caller.join().unwrap().unwrap_err().kind(), ErrorKind::Closed);
        });
    });
    assert_eq!(distant.proxy.messages_received() - before, reads);
}

/// Keeps its records in `primary`, and then also claims each key in `secondary`.
#[derive(Debug)]
struct Mirrored {
    primary: Arc<Flaky>,
    secondary: Arc<dyn Store>,
}

macro_rules! forward_to_primary {
    ($(fn $method:ident($($name:ident: $type:ty),*) -> $output:ty;)*) => {$(
        fn $method(&self, $($name: $type,)* deadline: Instant) -> Result<$output, Error> {
            self.primary.$method($($name,)* deadline)
        }
    )*};
}

impl Store for Mirrored {
    fn claim(&self, key: &RecordKey, claim: &Claim<'_>, at: Instant) -> Result<Claimed, Error> {
        let claimed = self.primary.claim(key, claim, at)?;
        self.secondary.claim(key, claim, at).map(|_| claimed)
    }

    fn capabilities(&self) -> store::Capabilities {
        self.secondary.capabilities()
    }

    forward_to_primary! {
        fn renew(key: &RecordKey, held: Held, lease: Option<Duration>) -> Settled;
        fn checkpoint(key: &RecordKey, held: Held, data: &[u8]) -> Settled;
        fn complete(key: &RecordKey, held: Held, response: &Response, ttl: Duration) -> Settled;
        fn release(key: &RecordKey, held: Held, release: Release) -> Settled;
        fn withdraw(key: &RecordKey, token: Token) -> ();
        fn forget(key: &RecordKey) -> bool;
        fn read(key: &RecordKey) -> Option<Record>;
        fn list(scope: &[u8], after: Option<RecordId>, max: usize) -> Vec<Record>;
        fn evict(key: &RecordKey) -> bool;
        fn purge(max: usize) -> usize;
        fn listen() -> Box<dyn News>;
    }
}

#[test]
fn custom_store_that_has_claimed_elsewhere_gets_a_release() {
    let distant = Distant::new();
    let memory = MemoryStore::new();
    let primary = Flaky::over(&memory);
    let mirrored = Mirrored { primary: Arc::clone(&primary), secondary: distant.store.clone() };
    let table = options().at_most_once().store_timeout(SHORT_TIMEOUT);
    let table = table.over(Arc::new(mirrored)).unwrap();
    with_readers(&*distant.store, |_| assert!(table.begin("order").is_err()));
    assert_eq!(primary.ended(Operation::Claim), 1);

    let other = options().at_most_once().over(Arc::new(memory)).unwrap();
    let retry = other.request("order").timeout(MAX_WAIT).run(|| Response::new(201, b""));
    assert_eq!(retry.unwrap().role, Role::Led);
}

#[test]
fn release_of_a_lost_claim_overtakes_other_calls() {
    let distant = Distant::new();
    let flaky = Flaky::wrap(distant.store.clone());
    let table = options().at_most_once().over(flaky.clone()).unwrap();
    with_readers(&*distant.store, |reads| {
        let overtakes = |attempt: usize| {
            flaky.next(Operation::Claim, Fault::LoseReply);
            assert!(table.begin(attempt.to_string()).is_err());
            let before = reads();
            flaky.wait_ended(Operation::Release, attempt + 1);
            reads() - before < READERS
        };
        assert!((0..ATTEMPTS).any(overtakes));
    });
}

/// A verified user's request with a UUID reads a second record after its key has been granted.
#[cfg(feature = "http")]
mod granted_request {
    use onceflight::http::{Idempotency, Keyed};

    use super::*;

    /// Returns whether `begin` ever gets its lead after only one wait for the whole queue.
    fn waits_once(
        attempts: usize,
        begin: impl Fn(&Idempotency, &Keyed, &dyn Fn() -> u64) -> u64,
    ) -> bool {
        let distant = Distant::new();
        let flaky = Flaky::wrap(distant.store.clone());
        let rules = Idempotency::builder().verified_principal(|_| b"ada".to_vec());
        let server = rules.over(options().over(flaky.clone()).unwrap());
        let order = |number: usize| {
            let request = http::Request::post("/pay")
                .header("idempotency-key", format!("00000000-0000-4000-8000-{number:012}"));
            server.identify(&request.body("").unwrap()).unwrap().unwrap()
        };
        // A server's first request also inspects the store.
        drop(server.begin(&order(attempts)).unwrap());
        let mut has_waited_once = false;
        with_readers(&*distant.store, |reads| {
            has_waited_once = (0..attempts).any(|attempt| {
                let own_reads = flaky.ended(Operation::Read);
                let before = reads();
                let reads_at_grant = begin(&server, &order(attempt), reads);
                assert!(flaky.ended(Operation::Read) > own_reads, "the grant needs a read");
                reads_at_grant - before < READERS * 3 / 2
            });
        });
        has_waited_once
    }

    #[test]
    fn of_a_thread_overtakes_other_calls() {
        assert!(waits_once(ATTEMPTS, |server, order, reads| {
            let _lead = server.begin(order).unwrap();
            reads()
        }));
    }

    #[test]
    fn of_a_task_keeps_its_place() {
        // A loaded machine can delay the readers too, so that the queue is short.
        let waits_again = |_| {
            !waits_once(1, |server, order, reads| {
                let _lead = pollster::block_on(server.begin_async(order)).unwrap();
                reads()
            })
        };
        assert!((0..ATTEMPTS).any(waits_again));
    }
}

#[test]
fn busy_node_of_a_cluster_is_not_suspected_of_a_failover() {
    const PAGE_SIZE: usize = 512 << 10;
    /// A node counts as busy only if it replies during a call's wait. The queue's speed depends on
    /// the machine, so the timeout is a fraction of the time that a whole call has taken.
    const TIMEOUT_DIVISOR: u32 = 8;
    let (members, url) = cluster(3, 0);
    let client = Client(store::open(&format!("{url}?max_connections=1")).unwrap());
    let held = client.lead(&page(), &claim()).held;
    assert_eq!(client.complete(&page(), held, &vec![0; PAGE_SIZE], LONG), Settled::Done);
    let cluster_statistics = || {
        let statistics = members.iter().map(|member| member.query::<String>("INFO commandstats"));
        let statistics = statistics.collect::<String>();
        let lines = statistics.lines().filter(|line| line.starts_with("cmdstat_cluster"));
        lines.collect::<String>()
    };
    with_readers(&*client.0, |_| {
        let is_refreshed = (0..ATTEMPTS).find_map(|_| {
            let start = Instant::now();
            client.read(&page());
            let timeout = start.elapsed() / TIMEOUT_DIVISOR;
            let before = cluster_statistics();
            client.0.read(&page(), Instant::now() + timeout).err().filter(is_busy)?;
            // The next call refreshes the slot map if its node is suspected.
            client.read(&page());
            Some(cluster_statistics() != before)
        });
        assert_eq!(is_refreshed, Some(false));
    });
}

/// Memcached's followers poll more often than a distant server can answer.
#[test]
fn polling_followers_leave_workers_for_new_keys() {
    const FOLLOWERS: usize = 20;
    let servers = Servers::start("memcached", &[]);
    // With several servers, the relayed addresses would distribute the keys differently.
    let direct_url = servers.url.split(',').next().unwrap();
    let (mut proxies, url) = Proxy::for_url(direct_url);
    let proxy = proxies.remove(0);
    let leader = options().open(direct_url).unwrap();
    let table = options().open(&url).unwrap();
    proxy.delay_replies(ROUND_TRIP);
    let keys = || (0..FOLLOWERS).map(|number| number.to_string());
    let _leads: Vec<_> = keys().map(|key| leader.begin(key).unwrap()).collect();
    let follow = |key| Task::waiting(table.request(&key).timeout(LONG).begin_async());
    let _followers: Vec<_> = keys().map(follow).collect();

    let before = proxy.messages_received();
    wait_until("polls", || proxy.messages_received() > before + 10 * FOLLOWERS as u64);
    let begun = pollster::block_on(table.request("new").timeout(MAX_WAIT).begin_async());
    assert!(matches!(begun, Ok(StoreBegin::Lead(_))));
}
