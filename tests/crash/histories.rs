//! Everything at once, at random: workers are killed, stopped and cut off, servers hang, restart and fail over, and clocks are set.
//!
//! What is judged stands in [`caller`](crate::caller) and [`combined`]. `ONCEFLIGHT_FAULTS` says how many faults there are.

mod combined;

use std::process::Command;
use std::time::Duration;
use std::{env, thread};

use onceflight::IdempotencyTable;

use self::combined::Log;
use crate::caller::{self, Caller, Tally};
use crate::harness::{Place, Random, amount, eventually, on_every_store, seed};
use crate::kills::Task;
use crate::ledger::{self, Ledger};
use crate::mortal::Point;
use crate::proxy::Proxy;
use crate::servers::Servers;
use crate::wall_clock::WallClock;
use crate::worker::{self, Fate, Worker};

on_every_store!(no_rule_is_broken);

fn no_rule_is_broken(place: &Place) {
    let path = place.dir.path.join("ledger");
    let ledger = Ledger::open(&path);
    if let Some((url, task)) = worker::task::<(String, Task<Point>)>() {
        return work(place, &url, &task, &ledger);
    }
    let mut random = Random(seed());
    let mut site = Site::start(place);
    let reached = || ledger::read(&path).into_keys().max().unwrap_or(0);
    let mut workers = [0, 1, 2].map(|number| site.worker(number, random.next(), 0));
    let mut last = 0;
    for _ in 0..amount("ONCEFLIGHT_FAULTS", 20) {
        let number = *random.of(&[0, 1, 2]);
        // Not an event that is waited for, but any time at all: less than a lease, or several.
        let time = Duration::from_millis(random.within(50..700));
        match random.within(0..6) {
            0 => {
                let next = site.worker(number, random.next(), last);
                let mut killed = std::mem::replace(&mut workers[number], next);
                killed.kill();
                killed.bury();
            }
            1 => {
                workers[number].freeze();
                thread::sleep(time);
                workers[number].thaw();
            }
            2 => site.partition(number, time),
            3 => site.freeze(time),
            4 => site.lose_server(),
            _ => random.of(&site.clocks).set(random.within(0..60).cast_signed() - 30),
        }
        last = eventually("progress after a fault", || {
            thread::sleep(Duration::from_millis(100)); // the ledger grows long
            Some(reached()).filter(|key| *key > last)
        });
    }
    for mut worker in workers {
        worker.kill();
        worker.bury();
    }
    let table = caller::terms(IdempotencyTable::builder()).scope(&place.scope);
    let table = table.open(&site.url()).expect("a table");
    let (fate, tally) = (Fate::none(), Tally::default());
    let caller = Caller { table: &table, ledger: &ledger, fate: &fate, random, tally: &tally };
    println!("{}: {:?}", place.store, caller::judge(caller, &path, reached() + 1));
    let is_sharded = matches!(place.store, "memcached" | "redis_cluster");
    Log::open(&place.dir.path).judge(&table, is_sharded);
}

/// A worker's life.
fn work(place: &Place, url: &str, task: &Task<Point>, ledger: &Ledger) {
    let table = caller::terms(IdempotencyTable::builder()).scope(&place.scope);
    let table = eventually("a table", || table.clone().open(url).ok());
    let (fate, tally) = (Fate::none(), Tally::default());
    let log = Log::open(&place.dir.path);
    thread::scope(|threads| {
        threads.spawn(|| log.work(&table, Random(!task.seed)));
        for thread in 0..2 {
            let mut random = Random(task.seed ^ thread);
            let own = Random(random.next());
            let mut caller =
                Caller { table: &table, ledger, fate: &fate, random: own, tally: &tally };
            threads.spawn(move || {
                task.go_through_keys(&mut random, |key, random| {
                    caller.visit(key, Duration::from_millis(random.within(0..100)))
                });
            });
        }
    });
}

/// The servers, and the network between them and the workers.
struct Site<'p> {
    place: &'p Place,
    /// None for a file. For Redis the primary, and its replica.
    servers: Vec<Servers>,
    /// One for each worker. None where the servers' names say which has a record.
    lines: Vec<(Proxy, String)>,
    /// Of the servers, and of each worker.
    clocks: [WallClock; 4],
}

impl<'p> Site<'p> {
    fn start(place: &'p Place) -> Self {
        let clocks = [(); 4].map(|()| WallClock::new());
        let (servers, lines) = match place.store {
            "sqlite" => (0, 0),
            "memcached" | "redis_cluster" => (1, 0),
            "redis" => (2, 3),
            _ => (1, 3),
        };
        let library = clocks[0].library();
        let start = |_| Servers::start(place.store, &[("LD_PRELOAD", library.as_os_str())]);
        let mut site =
            Self { place, servers: (0..servers).map(start).collect(), lines: Vec::new(), clocks };
        for _ in 0..lines {
            let (mut proxies, url) = Proxy::before_all(&site.url());
            site.lines.push((proxies.remove(0), url));
        }
        if let [primary, replica] = &site.servers[..] {
            replicate(primary, replica);
            site.lines.iter_mut().for_each(|(_, url)| url.push_str("?replicas=1"));
        }
        site
    }

    fn url(&self) -> String {
        self.servers.first().map_or(&self.place.url, |servers| &servers.url).clone()
    }

    fn worker(&self, number: usize, seed: u64, from: u64) -> Worker {
        let url = self.lines.get(number).map_or_else(|| self.url(), |(_, url)| url.clone());
        let mut program = Command::new(env::current_exe().expect("this program"));
        program.env("LD_PRELOAD", self.clocks[1 + number].library());
        Worker::start_by(program, self.place, (url, Task::<Point> { seed, from, dies: None }))
    }

    /// What a worker sends meanwhile arrives late.
    fn partition(&self, worker: usize, time: Duration) {
        if let Some((line, _)) = self.lines.get(worker) {
            line.freeze();
            thread::sleep(time);
            line.thaw();
            line.cut();
        }
    }

    fn server(&self) -> &'static str {
        match self.place.store {
            "redis_cluster" => "redis-cluster-2",
            "memcached" => "memcached-1",
            only => only,
        }
    }

    fn freeze(&self, time: Duration) {
        if let Some(servers) = self.servers.first() {
            servers.order(self.server(), "freeze");
            thread::sleep(time);
            servers.order(self.server(), "thaw");
        }
    }

    /// It is killed, and starts again. Its replica takes over, if it has one.
    fn lose_server(&mut self) {
        let server = self.server();
        match &mut self.servers[..] {
            [only] if self.place.store != "memcached" => {
                only.order(server, "kill");
                only.order(server, "start");
            }
            [primary, replica] => {
                // The replica is cut off first, so that it lacks what the primary has taken last.
                redis(replica, "REPLICAOF NO ONE");
                thread::sleep(Duration::from_millis(100));
                primary.order(server, "kill");
                std::mem::swap(primary, replica);
                for (line, _) in &self.lines {
                    line.lead_to(address(primary));
                }
                replica.order(server, "start");
                replicate(primary, replica);
            }
            _ => {} // a file has no server, and Memcached would forget
        }
    }
}

fn address(servers: &Servers) -> &str {
    servers.url.split('/').nth(2).expect("a host and a port")
}

fn redis(servers: &Servers, command: &str) -> String {
    let said =
        Command::new("redis-cli").args(["-u", &servers.url]).args(command.split(' ')).output();
    String::from_utf8(said.expect("redis-cli").stdout).expect("text")
}

fn replicate(primary: &Servers, replica: &Servers) {
    redis(primary, "CONFIG SET repl-diskless-sync-delay 0");
    redis(replica, &format!("REPLICAOF {}", address(primary).replace(':', " ")));
    let is_there = || redis(replica, "INFO replication").contains("master_link_status:up");
    eventually("a replica", || is_there().then_some(()));
}
