//! Injects consecutive and overlapping faults of every kind while clients send and retry requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{env, thread};

use parking_lot::Mutex;
use test_support::random::Random;

use super::client::{Client, Lost, Nodes};
use super::client_proxy::ClientFaults;
use super::cluster::{Cluster, NODES};
use super::history::{History, LIST_END, Observed, Operation};
use super::op::{Op, status};
use super::protocol::{Answer, Refusal};
use super::router::NetworkFaults;

const CLIENTS: u64 = 5;

/// How long a client retries a request before it gives up and sends the next one.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(600);

const SESSION_TIMEOUT: Duration = Duration::from_secs(2);

const KINDS: [&str; 3] = ["sum", "list", "switch"];

/// Switching keys after this many calls keeps each history short, and a sum within 64 bits.
const CALLS_PER_KEY: u64 = 60;

#[test]
fn requests_take_effect_once_under_faults() {
    let seed = setting("ONCEFLIGHT_SEED", 1);
    let rounds = setting("ONCEFLIGHT_CHAOS", 1);
    println!("ONCEFLIGHT_SEED={seed} ONCEFLIGHT_CHAOS={rounds}");

    let session = SESSION_TIMEOUT.as_secs().to_string();
    let flags = ["--snapshot-after", "50", "--session-timeout", &session, "--window", "4"];
    let mut cluster = Cluster::start(seed, &flags);
    let run = Arc::new(Run::default());
    let clients: Vec<_> = (0..CLIENTS)
        .map(|number| {
            let (run, nodes) = (Arc::clone(&run), cluster.nodes());
            let random = Random(seed ^ (number + 1) << 32);
            thread::spawn(move || run.work(&format!("client {number}"), nodes, random))
        })
        .collect();
    let mut faults = Faults::new(seed);
    for round in 1.. {
        faults.round(&mut cluster);
        let missing = missing_event(&cluster, &run);
        assert!(round < rounds + 50, "{missing:?} never happened");
        if round >= rounds && missing.is_none() {
            break;
        }
    }
    run.over.store(true, Ordering::Relaxed);
    for client in clients {
        client.join().unwrap();
    }
    let nodes = cluster.settled();
    faults.counters.installed += nodes.iter().map(|it| it.installed).sum::<u64>();

    let history = &run.plan.lock().history;
    println!("{} calls; {:?}; {:?}", history.len(), run.counters, faults.counters);
    println!("{:?}; {:?}", cluster.router.counters(), cluster.client_proxy.counters());
    history
        .check()
        .unwrap_or_else(|calls| panic!("ONCEFLIGHT_SEED={seed}: no order explains {calls}"));
}

/// Returns a random event that must be covered but has not occurred yet.
fn missing_event(cluster: &Cluster, run: &Run) -> Option<&'static str> {
    let (frames, lines, run) =
        (cluster.router.counters(), cluster.client_proxy.counters(), &run.counters);
    let all = [
        ("a frame lost", &frames.lost),
        ("a frame doubled", &frames.doubled),
        ("a frame delayed", &frames.delayed),
        ("a frame overtaken", &frames.overtaken),
        ("a frame cut off", &frames.cut),
        ("a request lost", &lines.drop_request),
        ("a response lost", &lines.drop_response),
        ("a request doubled", &lines.duplicate),
        ("a response", &run.answered),
        ("a request given up", &run.timed_out),
        ("a session expired", &run.expired),
    ];
    all.into_iter().find(|(_, count)| count.load(Ordering::Relaxed) == 0).map(|(what, _)| what)
}

/// The state shared by all clients.
#[derive(Default)]
struct Run {
    plan: Mutex<Plan>,
    over: AtomicBool,
    counters: Counters,
}

/// The history, and the number of calls of each kind.
#[derive(Default)]
struct Plan {
    history: History,
    calls: [u64; KINDS.len()],
}

#[derive(Debug, Default)]
struct Counters {
    answered: AtomicU64,
    /// Requests that timed out and are not retried.
    timed_out: AtomicU64,
    expired: AtomicU64,
    fenced: AtomicU64,
    window_full: AtomicU64,
    /// Number of registrations.
    registrations: AtomicU64,
}

impl Run {
    /// Runs one client until the test ends.
    fn work(&self, name: &str, nodes: Nodes, mut random: Random) {
        let mut client = Client::new(nodes, name, REQUEST_TIMEOUT);
        self.register(&mut client, &mut random);
        while !self.over.load(Ordering::Relaxed) {
            let (call, key, operation) = self.begin(&mut random);
            let answer = match operation.clone() {
                Operation::Read => client.read(&key),
                Operation::Update(op) => client.update(&key, op),
            };
            match answer {
                Ok(answer) => {
                    self.plan.lock().history.answer(call, to_output(&operation, answer));
                    count(&self.counters.answered);
                }
                Err(Lost::TimedOut) => count(&self.counters.timed_out),
                Err(Lost::Refused { kind, why }) => {
                    count(match kind {
                        Refusal::Expired => &self.counters.expired,
                        Refusal::Fenced => &self.counters.fenced,
                        Refusal::WindowFull => &self.counters.window_full,
                        _ => panic!("{name} keeps to the rules: {kind:?}, {why}"),
                    });
                    self.register(&mut client, &mut random);
                }
            }
            if random.percent(2) {
                // Registering again must fence earlier requests that are still in flight.
                self.register(&mut client, &mut random);
            } else if random.one_in(200) {
                // Stay idle for longer than the session timeout.
                thread::sleep(SESSION_TIMEOUT + REQUEST_TIMEOUT);
            }
        }
    }

    /// Registers a new session, retrying indefinitely.
    fn register(&self, client: &mut Client, random: &mut Random) {
        count(&self.counters.registrations);
        let nonce = random.next().to_string();
        while let Err(lost) = client.register(&nonce) {
            assert!(matches!(lost, Lost::TimedOut), "{lost}");
        }
    }

    /// Chooses the next operation and key, and records the call in the history.
    fn begin(&self, random: &mut Random) -> (usize, String, Operation) {
        let mut plan = self.plan.lock();
        let kind = random.index(KINDS.len());
        let number = plan.calls[kind];
        plan.calls[kind] += 1;
        let (generation, number) = (number / CALLS_PER_KEY, number % CALLS_PER_KEY);
        let op = match KINDS[kind] {
            // Each effect, and any duplicate of it, is visible in all later responses.
            "sum" => Op::Add(1 << number),
            "list" => Op::Append(format!("{number}{LIST_END}")),
            _ => {
                let [from, to] = [(); 2].map(|()| ["red", "green", "blue"][random.index(3)].into());
                if random.one_in(4) { Op::Write(to) } else { Op::Cas { from, to } }
            }
        };
        let operation = if random.percent(15) { Operation::Read } else { Operation::Update(op) };
        let key = format!("{} {generation}", KINDS[kind]);
        (plan.history.begin(&key, operation.clone()), key, operation)
    }
}

fn to_output(operation: &Operation, answer: Answer) -> Observed {
    match (operation, answer) {
        (Operation::Read, Answer::Done { value }) => Observed::Value(value),
        (Operation::Update(_), Answer::Done { value }) => {
            Observed::Updated(status::OK, value.unwrap_or_default())
        }
        (Operation::Update(_), Answer::Failed { code }) => Observed::Updated(code, String::new()),
        (operation, answer) => panic!("{answer:?} to {operation:?}"),
    }
}

/// Injects one node fault at a time, under varying network conditions.
struct Faults {
    random: Random,
    counters: FaultCounts,
}

#[derive(Clone, Copy)]
enum Fault {
    Nothing,
    /// The node can neither send nor receive.
    Isolate,
    /// The node can send but not receive.
    Deafen,
    Kill,
    KillLeader,
    KillAll,
    /// The leader is suspended without noticing.
    StopLeader,
}

#[derive(Debug, Default)]
struct FaultCounts {
    kills: u32,
    stops: u32,
    /// Number of snapshots installed from a leader.
    installed: u64,
}

impl Faults {
    fn new(seed: u64) -> Self {
        Self { random: Random(seed), counters: FaultCounts::default() }
    }

    /// Injects every fault in random order, then restores the network.
    fn round(&mut self, cluster: &mut Cluster) {
        use Fault::{Deafen, Isolate, Kill, KillAll, KillLeader, Nothing, StopLeader};
        let mut faults = vec![Nothing, Isolate, Deafen, Kill, KillLeader, KillAll];
        // Only Unix has a signal that suspends a process.
        if cfg!(unix) {
            faults.push(StopLeader);
        }
        while !faults.is_empty() {
            let fault = faults.swap_remove(self.random.index(faults.len()));
            self.set_network_faults(cluster);
            self.inject(fault, cluster);
            // The next fault may start before the cluster has recovered from this one.
            cluster.router.cut([]);
            for node in NODES {
                if !cluster.runs(node) {
                    cluster.run(node);
                }
            }
            self.pause();
        }
        cluster.router.set(NetworkFaults::default());
        cluster.client_proxy.set(ClientFaults::default());
    }

    fn inject(&mut self, fault: Fault, cluster: &mut Cluster) {
        let node = NODES[self.random.index(NODES.len())];
        match fault {
            Fault::Nothing => {}
            Fault::Isolate => {
                let others = NODES.into_iter().filter(|other| *other != node);
                cluster.router.cut(others.flat_map(|other| [(other, node), (node, other)]));
            }
            Fault::Deafen => cluster.router.cut(NODES.map(|other| (other, node))),
            Fault::Kill => self.kill(cluster, node),
            Fault::KillLeader => {
                let leader = cluster.leader_of(&NODES);
                self.kill(cluster, leader);
            }
            Fault::KillAll => {
                for node in NODES {
                    self.kill(cluster, node);
                }
            }
            Fault::StopLeader => {
                let leader = cluster.leader_of(&NODES);
                cluster.signal(leader, "STOP");
                self.pause();
                cluster.signal(leader, "CONT");
                self.counters.stops += 1;
            }
        }
        self.pause();
    }

    fn kill(&mut self, cluster: &mut Cluster, node: u64) {
        self.counters.installed += cluster.status(node).map_or(0, |it| it.installed);
        self.counters.kills += 1;
        cluster.kill(node);
    }

    fn set_network_faults(&mut self, cluster: &Cluster) {
        let random = &mut self.random;
        cluster.router.set(match random.index(3) {
            0 => NetworkFaults::default(),
            1 => NetworkFaults { lost: 2, doubled: 5, delayed: 30, delay_ms: 20 },
            _ => NetworkFaults { lost: 15, doubled: 15, delayed: 50, delay_ms: 80 },
        });
        cluster.client_proxy.set(match random.index(2) {
            0 => ClientFaults { drop_request: 2, drop_response: 2, duplicate: 5 },
            _ => ClientFaults { drop_request: 5, drop_response: 15, duplicate: 20 },
        });
    }

    /// Sleeps for the random duration of a fault, or of the gap between two.
    fn pause(&mut self) {
        thread::sleep(Duration::from_millis(self.random.within(50..800)));
    }
}

fn setting(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text}")))
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
