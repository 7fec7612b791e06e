//! Benchmarks bulk operations on each store given as an argument.
//!
//! It compares 1,000 new events through `run_many` with one through `run` and, on Postgres, with
//! the bare statements. It also lists and evicts one tenant's keys, before and after adding many
//! keys of another tenant. The keys remain in the stores for an hour.

use std::thread;
use std::time::{Duration, Instant, SystemTime};

use onceflight::store::Token;
use onceflight::{ErrorKind, IdempotencyTable, Response, Role};

const EVENTS: usize = 1000;
const ROUNDS: usize = 15;
/// Number of keys of the measured tenant.
const TENANT_KEYS: usize = 100;

fn main() {
    let mut arguments = std::env::args().skip(1);
    let others = arguments.next().and_then(|count| count.parse::<usize>().ok());
    let others = others.expect("usage: many OTHER_TENANT_KEYS URL...");
    for url in arguments {
        let builder = IdempotencyTable::builder().ttl(Duration::from_secs(3600));
        let table = builder.store_timeout(Duration::from_secs(60)).open(&url).expect("a store");
        let since = SystemTime::UNIX_EPOCH.elapsed().expect("after 1970");
        let mut bench = Bench { table, next: since.as_nanos() };
        println!("{}", url.split(':').next().unwrap_or_default());
        bench.tenant();
        bench.events(&url);
        for _ in 0..others / EVENTS {
            bench.fill("others", EVENTS);
        }
        println!("  after {others} more keys of another tenant");
        bench.tenant();
    }
}

struct Bench {
    table: IdempotencyTable,
    next: u128,
}

impl Bench {
    fn key(&mut self) -> String {
        self.next += 1;
        self.next.to_string()
    }

    /// Runs `count` new keys in one call and returns the time in milliseconds.
    fn fill(&mut self, scope: &str, count: usize) -> f64 {
        let keys: Vec<_> = (0..count).map(|_| self.key()).collect();
        let requests = keys.iter().map(|key| self.table.request(key).scope(scope));
        let work = |missing: &[usize]| Ok::<_, ()>(missing.iter().map(|_| result()).collect());
        let (outcomes, elapsed) =
            timed(|| self.table.try_run_many(requests, work).expect("results"));
        assert!(outcomes.into_iter().all(|it| it.expect("a result").role == Role::Led));
        elapsed
    }

    /// Interleaves single and bulk calls, so that both see the same machine load.
    fn events(&mut self, url: &str) {
        let (mut singles, mut batches, mut baselines) = (Vec::new(), Vec::new(), Vec::new());
        let mut baseline = url.starts_with("postgres").then(|| Baseline::new(url));
        for _ in 0..ROUNDS {
            for _ in 0..50 {
                let key = self.key();
                let request = self.table.request(&key).scope("others");
                singles.push(timed(|| request.run(result).expect("a result")).1);
            }
            batches.push(self.fill("others", EVENTS));
            baselines.extend(baseline.as_mut().map(Baseline::fill));
        }
        let (one, batch) = (median(singles), median(batches));
        println!(
            "  one event {one:.3} ms, {EVENTS} events {batch:.1} ms: {:.1} times",
            batch / one
        );
        if baseline.is_some() {
            let baseline = median(baselines);
            println!(
                "  their bare INSERT and UPDATE {baseline:.1} ms: {:.1} times",
                baseline / one
            );
        }
    }

    fn tenant(&mut self) {
        let (mut lists, mut evictions) = (Vec::new(), Vec::new());
        for _ in 0..3 {
            let scope = self.key();
            self.fill(&scope, TENANT_KEYS);
            let (listed, elapsed) = timed(|| self.table.list_scope(&scope, usize::MAX));
            if listed.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unsupported) {
                return;
            }
            assert_eq!(listed.expect("a list").len(), TENANT_KEYS);
            lists.push(elapsed);
            let (evicted, elapsed) = timed(|| self.table.evict_scope(&scope));
            assert_eq!(evicted, Ok(TENANT_KEYS));
            evictions.push(elapsed);
        }
        println!(
            "  {TENANT_KEYS} keys: listed in {:.1} ms, evicted in {:.1} ms",
            median(lists),
            median(evictions)
        );
    }
}

/// The lower bound for Postgres: inserting and updating the rows in a table with the store's
/// columns and indexes. As in the store, the rows are split across two connections.
struct Baseline([postgres::Client; 2]);

impl Baseline {
    const TABLE: &str = "DROP TABLE IF EXISTS onceflight_baseline_many;
        CREATE TABLE onceflight_baseline_many (LIKE onceflight_records INCLUDING ALL)";
    const INSERT: &str = "INSERT INTO onceflight_baseline_many
            (id, scope, key, state, token, epoch, attempt, taken_over, lease_until, expires_at, watched, created_at)
        SELECT id, 'others', id, 1, id, 1, 1, false, now(), now() + '1 h', false, now() FROM unnest($1::bytea[]) AS id";
    const UPDATE: &str = "UPDATE onceflight_baseline_many
        SET state = 2, status = 200, body = repeat('7', 64)::bytea, expires_at = now() + '2 h' WHERE id = ANY($1::bytea[])";

    fn new(url: &str) -> Self {
        let mut clients = [(); 2].map(|()| {
            let mut client = postgres::Client::connect(url, postgres::NoTls).expect("Postgres");
            client.batch_execute("SET enable_seqscan TO off; SET jit TO off").expect("settings");
            client
        });
        clients[0].batch_execute(Self::TABLE).expect("a table");
        Self(clients)
    }

    /// Writes one batch and returns the time in milliseconds.
    fn fill(&mut self) -> f64 {
        let mut ids: Vec<_> =
            (0..EVENTS).map(|_| Token::draw().expect("an id").0.to_vec()).collect();
        ids.sort();
        let send = |text: &str, client: &mut postgres::Client, ids: &[Vec<u8>]| {
            let changed = client.execute_typed(text, &[(&ids, postgres::types::Type::BYTEA_ARRAY)]);
            assert_eq!(changed.expect("a statement"), ids.len() as u64);
        };
        let ([one, other], (first, second)) = (&mut self.0, ids.split_at(EVENTS / 2));
        let both = |text| {
            thread::scope(|scope| {
                scope.spawn(|| send(text, other, second));
                send(text, one, first);
            });
        };
        timed(|| [Self::INSERT, Self::UPDATE].map(both)).1
    }
}

fn result() -> Response {
    Response::new(200, &[7; 64])
}

fn timed<T>(call: impl FnOnce() -> T) -> (T, f64) {
    let start = Instant::now();
    (call(), start.elapsed().as_secs_f64() * 1000.0)
}

fn median(mut times: Vec<f64>) -> f64 {
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}
