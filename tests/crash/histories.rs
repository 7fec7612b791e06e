//! Random combinations of faults: workers are killed, paused and partitioned, servers hang, restart
//! and fail over, disks stall, and clocks jump.
//!
//! [`caller`](crate::caller), [`combined`] and [`invalidations`] list the invariants.
//! `ONCEFLIGHT_FAULTS` sets the number of faults.

mod combined;
mod invalidations;
mod renewer;

use std::process::Command;
use std::time::Duration;
use std::{env, thread};

use onceflight::IdempotencyTable;

use test_support::proxy::Proxy;
use test_support::servers::Servers;

use self::combined::Combined;
use self::invalidations::Invalidations;
use self::renewer::Renewer;
use crate::caller::{self, Caller, Counters};
use crate::faulty_store::Point;
use crate::harness::{Fixture, Random, env_number, eventually, on_every_store, seed};
use crate::kills::Task;
use crate::ledger::{Entry, Ledger, Receipt};
use crate::stalled_disk::Disk;
use crate::wall_clock::WallClock;
use crate::worker::{self, CrashPlan, Worker};

const MIN_TIME_BETWEEN_FAULTS: Duration = Duration::from_millis(100);
/// How long a disk stalls before its server is lost. The pool resends a statement within this time.
const STALL_TIME: Duration = caller::STORE_TIMEOUT;

on_every_store!(invariants_hold_under_random_faults);

fn invariants_hold_under_random_faults(fixture: &Fixture) {
    let path = fixture.dir.join("ledger");
    let ledger = Ledger::open(&path);
    if let Some((url, task)) = worker::task::<(String, Task<Point>)>() {
        return work(fixture, &url, &task, &ledger);
    }
    let mut random = Random(seed());
    let mut deployment = Deployment::start(fixture);
    let mut workers = [0, 1, 2].map(|number| deployment.worker(number, random.next(), 0));
    let (mut last, mut offset) = (0, 0);
    let mut combined = Combined::open(&fixture.dir);
    let mut record_loss = || {
        ledger.record(&Entry::ServerLost);
        combined.record_loss();
    };
    for _ in 0..env_number("ONCEFLIGHT_FAULTS", 20) {
        let number = *random.of(&[0, 1, 2]);
        // The fault lasts for a random time, from a fraction of a lease to several leases.
        let time = Duration::from_millis(random.within(50..700));
        match random.within(0..7) {
            0 => {
                let next = deployment.worker(number, random.next(), last);
                let mut killed = std::mem::replace(&mut workers[number], next);
                killed.kill();
                killed.expect_killed();
            }
            1 => {
                workers[number].freeze();
                thread::sleep(time);
                workers[number].thaw();
            }
            2 => deployment.partition(number, time),
            3 => deployment.freeze(time),
            4 => deployment.lose_server(&mut record_loss),
            5 => deployment.lose_stalled_server(&mut record_loss),
            _ => random.of(&deployment.clocks).set(random.within(0..60).cast_signed() - 30),
        }
        last = eventually("progress after a fault", || {
            thread::sleep(MIN_TIME_BETWEEN_FAULTS);
            ledger.highest_key_from(&mut offset).filter(|key| *key > last)
        });
    }
    let invalidations = Invalidations::open(&fixture.dir);
    eventually("every kind of call", || invalidations.has_every_call().then_some(()));
    for mut worker in workers {
        worker.kill();
        worker.expect_killed();
    }
    let table = caller::configure(IdempotencyTable::builder()).scope(&fixture.scope);
    let table = table.open(&deployment.url()).expect("a table");
    let (crash_plan, counters) = (CrashPlan::none(), Counters::default());
    let caller = Caller {
        table: &table,
        ledger: &ledger,
        crash_plan: &crash_plan,
        random,
        counters: &counters,
    };
    let may_be_undone = |receipt: &Receipt| may_receive_unrecorded(fixture, receipt.could_wait);
    let summary = caller::check_invariants(caller, &path, last + 1, &may_be_undone);
    println!("{}: {summary:?}", fixture.store);
    let is_sharded = matches!(fixture.store, "memcached" | "redis_cluster");
    combined.check_invariants(fixture, &table, is_sharded);
    invalidations.check_invariants(&table, is_sharded);
}

/// Returns whether a caller can receive a result that a crash or a failover then undoes. On Redis, a
/// caller that cannot wait sometimes only reads the record, which does not involve the replica.
fn may_receive_unrecorded(fixture: &Fixture, could_wait: bool) -> bool {
    fixture.shows_unlogged_writes() || fixture.store == "redis" && !could_wait
}

/// The worker's main loop.
fn work(fixture: &Fixture, url: &str, task: &Task<Point>, ledger: &Ledger) {
    // The C library changes how SQLite locks files, so its table is opened first.
    let renewer = eventually("a table", || Renewer::open(url, &fixture.scope));
    let table = caller::configure(IdempotencyTable::builder()).scope(&fixture.scope);
    let table = eventually("a table", || table.clone().open(url).ok());
    let (crash_plan, counters) = (CrashPlan::none(), Counters::default());
    let combined = Combined::open(&fixture.dir);
    let invalidations = Invalidations::open(&fixture.dir);
    thread::scope(|threads| {
        threads.spawn(|| combined.work(&table, Random(!task.seed)));
        // Two threads make these calls, so that one can follow the other.
        threads.spawn(|| invalidations.work(&table, &renewer, Random(!task.seed ^ 1)));
        threads.spawn(|| invalidations.work(&table, &renewer, Random(!task.seed ^ 2)));
        for thread in 0..2 {
            let mut random = Random(task.seed ^ thread);
            let own = Random(random.next());
            let mut caller = Caller {
                table: &table,
                ledger,
                crash_plan: &crash_plan,
                random: own,
                counters: &counters,
            };
            threads.spawn(move || {
                task.request_keys(&mut random, |key, random| {
                    caller.request_key(key, Duration::from_millis(random.within(0..100)))
                });
            });
        }
    });
}

/// The servers, and the network that connects the workers to them.
struct Deployment<'p> {
    fixture: &'p Fixture,
    /// Empty for SQLite. For Redis, the primary and its replica.
    servers: Vec<Servers>,
    /// One proxy and URL per worker. Empty for sharded stores, whose server addresses must not
    /// change.
    links: Vec<(Proxy, String)>,
    /// The clock of the servers, followed by one for each worker.
    clocks: [WallClock; 4],
    disk: Disk,
}

impl<'p> Deployment<'p> {
    fn start(fixture: &'p Fixture) -> Self {
        let clocks = [(); 4].map(|()| WallClock::new());
        let (servers, links) = match fixture.store {
            "sqlite" => (0, 0),
            "memcached" | "redis_cluster" => (1, 0),
            "redis" => (2, 3),
            _ => (1, 3),
        };
        let disk = Disk::new();
        let libraries = env::join_paths([clocks[0].library(), disk.library()]).expect("no colon");
        let start = |_| Servers::start(fixture.store, &[("LD_PRELOAD", &libraries)]);
        let servers = (0..servers).map(start).collect();
        let mut deployment = Self { fixture, servers, links: Vec::new(), clocks, disk };
        for _ in 0..links {
            let (mut proxies, url) = Proxy::for_url(&deployment.url());
            deployment.links.push((proxies.remove(0), url));
        }
        if let [primary, replica] = &deployment.servers[..] {
            replicate(primary, replica);
            deployment.links.iter_mut().for_each(|(_, url)| url.push_str("?replicas=1"));
        }
        deployment
    }

    fn url(&self) -> String {
        self.servers.first().map_or(&self.fixture.url, |servers| &servers.url).clone()
    }

    fn worker(&self, number: usize, seed: u64, from: u64) -> Worker {
        let url = self.links.get(number).map_or_else(|| self.url(), |(_, url)| url.clone());
        let mut program = Command::new(env::current_exe().expect("this program"));
        program.env("LD_PRELOAD", self.clocks[1 + number].library());
        Worker::start_with(program, self.fixture, (url, Task::<Point> { seed, from, dies: None }))
    }

    /// Holds back a worker's messages for `time`, so that they arrive late.
    fn partition(&self, worker: usize, time: Duration) {
        if let Some((link, _)) = self.links.get(worker) {
            link.freeze();
            thread::sleep(time);
            link.thaw();
            link.cut();
        }
    }

    fn server(&self) -> &'static str {
        match self.fixture.store {
            "redis_cluster" => "redis-cluster-2",
            "memcached" => "memcached-1",
            only => only,
        }
    }

    fn freeze(&self, time: Duration) {
        if let Some(servers) = self.servers.first() {
            servers.control(self.server(), "freeze");
            thread::sleep(time);
            servers.control(self.server(), "thaw");
        }
    }

    /// Stalls a SQL server's disk, and then kills the server, which loses all writes of that time.
    fn lose_stalled_server(&mut self, record_loss: impl FnOnce()) {
        if !matches!(self.fixture.store, "mysql" | "postgres") {
            return self.lose_server(record_loss);
        }
        self.disk.stall();
        thread::sleep(STALL_TIME);
        self.servers[0].control(self.server(), "kill");
        self.disk.resume();
        record_loss();
        self.servers[0].control(self.server(), "start");
    }

    /// Kills and restarts a server. Its replica takes over, if it has one. `record_loss` is called
    /// while no server accepts writes from the workers.
    fn lose_server(&mut self, record_loss: impl FnOnce()) {
        let server = self.server();
        match &mut self.servers[..] {
            [only] if self.fixture.store != "memcached" => {
                only.control(server, "kill");
                record_loss();
                only.control(server, "start");
            }
            [primary, replica] => {
                // Disconnect the replica first, so that it misses the primary's last writes.
                redis(replica, "REPLICAOF NO ONE");
                thread::sleep(Duration::from_millis(100));
                primary.control(server, "kill");
                record_loss();
                std::mem::swap(primary, replica);
                for (link, _) in &self.links {
                    link.redirect_to(address(primary));
                }
                replica.control(server, "start");
                replicate(primary, replica);
            }
            _ => {} // SQLite has no server, and Memcached would lose its records.
        }
    }
}

fn address(servers: &Servers) -> &str {
    servers.url.split('/').nth(2).expect("a host and a port")
}

fn redis(servers: &Servers, command: &str) -> String {
    let output =
        Command::new("redis-cli").args(["-u", &servers.url]).args(command.split(' ')).output();
    String::from_utf8(output.expect("redis-cli").stdout).expect("text")
}

fn replicate(primary: &Servers, replica: &Servers) {
    redis(primary, "CONFIG SET repl-diskless-sync-delay 0");
    redis(replica, &format!("REPLICAOF {}", address(primary).replace(':', " ")));
    let is_synced = || redis(replica, "INFO replication").contains("master_link_status:up");
    eventually("a replica", || is_synced().then_some(()));
}
