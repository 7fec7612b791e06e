//! Flights over each store, compared with the minimum work that the store must do (its floor).
//!
//! | Contestant | Flight | Replay |
//! |-|-|-|
//! | `floor` | two bare statements or scripts | one read by key |
//! | `store` | `claim` and `complete` on the store, without a table | `claim` |
//! | `onceflight` | `begin` and `complete` on a table over the store | `begin` |
//!
//! The floor uses the same client library and durability as the store.
//!
//! A store is measured if its feature is enabled and its URL is in the environment, as set by
//! `scripts/servers.sh`.

#[cfg(feature = "sqlite")]
mod disk;
mod fresh;
mod latency;
mod ours;
mod trips;
mod wake;

#[cfg(feature = "memcached")]
mod memcached;
#[cfg(feature = "mysql")]
mod mysql;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;
#[cfg(feature = "sqlite")]
mod sqlite;

use crate::keys::Short;
use crate::plan::{self, Plan};
use crate::report::{Report, Table};
use crate::rounds;

use fresh::Fresh;
pub use wake::follow;

/// Maximum number of threads, each with its own client.
const CLIENTS: usize = 8;
/// The response that every contestant writes.
const STATUS: i32 = 200;
const RESPONSE: [u8; crate::contestant::RESPONSE] = [7; crate::contestant::RESPONSE];
const FINGERPRINT: [u8; 16] = [9; 16];
/// Number of replayed keys, which is enough that two threads rarely coalesce on one.
const HELD: usize = 512;
/// Longer than any run.
const TTL_SECONDS: u64 = 3600;

/// One thread's connection to a store.
trait Client: Send {
    /// Claims and completes a new key.
    fn flight(&mut self, key: &Short);
    /// Reads the response for a key that this contestant has completed.
    fn replay(&mut self, key: &Short);
}

type Clients = Vec<Box<dyn Client>>;

/// Creates the given number of floor clients for the store at a URL.
type Floor = fn(&str, usize) -> Clients;

/// The name and clients of each contestant.
type Contestants = Vec<(&'static str, Clients)>;

/// An available store.
struct Kind {
    /// The prefix of its benchmark names.
    name: &'static str,
    url: String,
    floor: Floor,
    /// Whether the store has a server, so that round trips can be counted.
    served: bool,
}

impl Kind {
    fn contestants(&self, clients: usize) -> Contestants {
        let mut all = vec![("floor", (self.floor)(&self.url, clients))];
        all.extend(ours::contestants(&self.url, clients));
        all
    }
}

/// The name, URL variable and floor of each store with a server.
const SERVERS: &[(&str, &str, Floor)] = &[
    #[cfg(feature = "postgres")]
    ("postgres", "ONCEFLIGHT_TEST_POSTGRES", postgres::floor),
    #[cfg(feature = "mysql")]
    ("mysql", "ONCEFLIGHT_TEST_MYSQL", mysql::floor),
    #[cfg(feature = "redis")]
    ("redis", "ONCEFLIGHT_TEST_REDIS", redis::floor),
    #[cfg(feature = "memcached")]
    ("memcached", "ONCEFLIGHT_TEST_MEMCACHED", memcached::floor),
];

pub fn run(plan: &Plan, report: &mut Report) {
    each_kind(report, |report, kind| measure(plan, report, kind));
}

/// A quick, single-threaded comparison of flights. The contestants alternate after every flight, so
/// machine load affects them equally and no round has to be repeated.
pub fn leader(plan: &Plan, report: &mut Report) {
    each_kind(report, |report, kind| {
        let (fresh, mut contestants) = (Fresh::new(), kind.contestants(1));
        let names = contestants.iter().map(|(name, _)| *name).collect();
        let mut clients: Clients = contestants.iter_mut().flat_map(|(_, all)| all.pop()).collect();
        let round = |_| {
            let flight = |client: &mut dyn Client| client.flight(&fresh.key());
            let figures = latency::round_robin(&mut clients, plan.time(800), flight);
            rounds::Round { figures, noise: 0.0, core_latency: None }
        };
        let kept = (0..plan.rounds).map(round).collect();
        let rounds = rounds::Rounds { names, kept, noisy: 0, taken: plan.rounds };
        let (work, title) =
            (format!("{}-leader", kind.name), format!("{}: a leader, p50", kind.name));
        let (work, title, against) = (&*work, &*title, &["floor"][..]);
        report.table(
            &rounds,
            &Table { work, title, unit: "us", threads: 1, n: 0, figure: 0, against },
        );
    });
}

fn each_kind(report: &mut Report, mut measure: impl FnMut(&mut Report, &Kind)) {
    #[cfg(feature = "sqlite")]
    {
        let disk = disk::Disk::new();
        report.fact("disk", &disk.file_system());
        let (url, floor) = (disk.url("records"), sqlite::floor as Floor);
        measure(report, &Kind { name: "sqlite", url, floor, served: false });
    }
    for &(name, variable, floor) in SERVERS {
        let Ok(urls) = std::env::var(variable) else {
            eprintln!(
                "{name} isn't measured: {variable} isn't set, as `scripts/servers.sh run` would"
            );
            continue;
        };
        // Use only the first server, because the floors do not shard keys.
        let url = urls.split(',').next().unwrap_or_default().to_owned();
        measure(report, &Kind { name, url, floor, served: true });
    }
}

fn measure(plan: &Plan, report: &mut Report, kind: &Kind) {
    let fresh = Fresh::new();
    let mut contestants = kind.contestants(CLIENTS);
    flights(plan, report, kind, &mut contestants, &fresh);
    replays(plan, report, kind, &mut contestants, &fresh);
    drop(contestants);
    if kind.served {
        trips::run(report, kind, &fresh);
    }
    wake::run(plan, report, kind, &fresh);
}

fn flights(
    plan: &Plan,
    report: &mut Report,
    kind: &Kind,
    contestants: &mut Contestants,
    fresh: &Fresh,
) {
    for threads in [1, CLIENTS] {
        let names = contestants.iter().map(|(name, _)| *name).collect();
        let rounds = rounds::take(plan.rounds, 1, names, |contestant| {
            let clients = &mut contestants[contestant].1[..threads];
            latency::measure(clients, plan.time(800), |client| client.flight(&fresh.key()))
        });
        report_latencies(report, &rounds, kind, "flight", threads);
    }
}

fn replays(
    plan: &Plan,
    report: &mut Report,
    kind: &Kind,
    contestants: &mut Contestants,
    fresh: &Fresh,
) {
    let held: Vec<Vec<Short>> = contestants.iter().map(|_| fresh.keys(HELD)).collect();
    for ((_, clients), held) in contestants.iter_mut().zip(&held) {
        held.iter().for_each(|key| clients[0].flight(key));
    }
    for threads in [1, CLIENTS] {
        let names = contestants.iter().map(|(name, _)| *name).collect();
        let rounds = rounds::take(plan.rounds, 1, names, |contestant| {
            let (clients, held) = (&mut contestants[contestant].1[..threads], &held[contestant]);
            latency::measure(clients, plan.time(200), |client| client.replay(fresh.one_of(held)))
        });
        report_latencies(report, &rounds, kind, "replay", threads);
    }
}

/// Reports the rate, p50 and p99 of an operation.
fn report_latencies(
    report: &mut Report,
    rounds: &rounds::Rounds,
    kind: &Kind,
    operation: &str,
    threads: usize,
) {
    for (figure, (name, unit)) in [("rate", "1/s"), ("p50", "us"), ("p99", "us")].iter().enumerate()
    {
        let work = format!("{}-{operation}-{name}", kind.name);
        let title = format!("{}: {operation}s, {name}, {}", kind.name, plan::threads(threads));
        let against = &["floor", "onceflight"];
        let table = Table { work: &work, title: &title, unit, threads, n: 0, figure, against };
        report.table(rounds, &table);
    }
}
