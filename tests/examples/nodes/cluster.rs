//! A cluster of three processes, each with its own data directory.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{self, Child, Command, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{env, thread};

use parking_lot::{Condvar, Mutex};
use test_support::example;

use super::client::{Client, Nodes};
use super::client_proxy::ClientProxy;
use super::protocol::{Answer, Ask, Status};
use super::router::{Addresses, Router};

pub const NODES: [u64; 3] = [1, 2, 3];

/// Long enough that only a hang can reach it.
pub const LIMIT: Duration = Duration::from_secs(60);

/// A cluster and its clients use up to about 100 descriptors, and macOS allows 256 by default.
const MAX_CLUSTERS: usize = 2;

static RUNNING_CLUSTERS: Mutex<usize> = Mutex::new(0);
static CLUSTER_STOPPED: Condvar = Condvar::new();

pub struct Cluster {
    pub router: Router,
    pub client_proxy: ClientProxy,
    addresses: Addresses,
    processes: BTreeMap<u64, Child>,
    directory: PathBuf,
    flags: Vec<String>,
    /// This field is last, so that the listeners are dropped before another cluster starts.
    _permit: Permit,
}

impl Cluster {
    /// Starts all nodes with a slow heartbeat, so that a busy machine does not cause elections.
    pub fn stable(flags: &[&str]) -> Self {
        Self::start(1, &[&["--heartbeat-ms", "200"], flags].concat())
    }

    /// Starts all nodes with the default heartbeat.
    pub fn start(seed: u64, flags: &[&str]) -> Self {
        static RUNS: AtomicU64 = AtomicU64::new(0);
        let permit = Permit::acquire();
        let run = RUNS.fetch_add(1, Ordering::Relaxed);
        let directory = env::temp_dir().join(format!("onceflight-nodes-{}-{run}", process::id()));
        fs::create_dir_all(&directory).expect("a directory for the nodes");
        let addresses = Addresses::default();
        let mut cluster = Self {
            router: Router::new(&NODES, &addresses, seed),
            client_proxy: ClientProxy::new(&NODES, &addresses, seed),
            addresses,
            processes: BTreeMap::new(),
            directory,
            flags: flags.iter().map(|&flag| flag.into()).collect(),
            _permit: permit,
        };
        for node in NODES {
            cluster.run(node);
        }
        cluster
    }

    /// Starts a stopped node from its data directory.
    pub fn run(&mut self, node: u64) {
        let log = File::options().create(true).append(true).open(self.log(node));
        let mut command = Self::program();
        command.args(["--id", &node.to_string(), "--listen", "127.0.0.1:0"]);
        command.arg("--data").arg(self.directory.join(node.to_string())).args(&self.flags);
        for peer in NODES.into_iter().filter(|peer| *peer != node) {
            command.args(["--peer", &format!("{peer}={}", self.router.address(node, peer))]);
        }
        command.stdout(Stdio::piped()).stderr(log.expect("a file for what the node says"));
        let mut process = command.spawn().expect("the node runs");
        let mut line = String::new();
        let output = process.stdout.take().expect("it is piped");
        BufReader::new(output).read_line(&mut line).expect("the node speaks");
        let address = line.trim().strip_prefix("listening on ").and_then(|it| it.parse().ok());
        let address = address.unwrap_or_else(|| panic!("node {node} says {line:?}"));
        self.addresses.lock().insert(node, address);
        assert!(self.processes.insert(node, process).is_none(), "node {node} runs already");
    }

    pub fn program() -> Command {
        static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| example!("replicated_kv"));
        Command::new(&*PROGRAM)
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, node: u64) {
        self.addresses.lock().remove(&node);
        let mut process = self.processes.remove(&node).expect("it runs");
        process.kill().expect("a child of ours");
        process.wait().expect("a child of ours");
    }

    /// Sends a signal such as STOP or CONT to a node.
    pub fn signal(&self, node: u64, signal: &str) {
        let id = self.processes[&node].id();
        let done = Command::new("sh").args(["-c", &format!("kill -{signal} {id}")]).status();
        assert!(done.is_ok_and(|status| status.success()), "kill -{signal} {id}");
    }

    pub fn runs(&self, node: u64) -> bool {
        self.processes.contains_key(&node)
    }

    /// Returns the node's own address, which bypasses the client proxy.
    pub fn address(&self, node: u64) -> Option<SocketAddr> {
        self.addresses.lock().get(&node).copied()
    }

    /// Queries a node's status directly. Returns `None` if it is stopped or does not respond.
    pub fn status(&self, node: u64) -> Option<Status> {
        let address = self.address(node)?;
        match Nodes::new(vec![(node, address)]).ask_once(&Ask::Status, Duration::from_secs(1)) {
            Ok(Answer::Status(status)) => Some(status),
            _ => None,
        }
    }

    /// Waits until one of `nodes` is the leader, and returns it.
    pub fn leader_of(&self, nodes: &[u64]) -> u64 {
        let leads = |node: u64| self.status(node).is_some_and(|it| it.leader == Some(node));
        eventually("a leader is elected", || nodes.iter().copied().find(|&node| leads(node)))
    }

    /// Waits until all nodes have applied the same entries and have the same state.
    pub fn settled(&self) -> Vec<Status> {
        eventually("all nodes are equal", || {
            let all: Option<Vec<_>> = NODES.iter().map(|&node| self.status(node)).collect();
            let equal = |all: &Vec<Status>| {
                all.windows(2)
                    .all(|two| (two[0].applied, &two[0].state) == (two[1].applied, &two[1].state))
                    && all.iter().all(|it| it.applied == it.logged)
            };
            all.filter(equal)
        })
    }

    pub fn client(&self, name: &str) -> Client {
        let mut client = Client::new(self.nodes(), name, LIMIT);
        client.register("first").expect("a session");
        client
    }

    /// Returns connections to all nodes through the client proxy.
    pub fn nodes(&self) -> Nodes {
        Nodes::new(self.client_proxy.endpoints())
    }

    fn log(&self, node: u64) -> PathBuf {
        self.directory.join(format!("{node}.log"))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in self.processes.values_mut() {
            let _ = process.kill();
            let _ = process.wait();
        }
        if thread::panicking() {
            for node in NODES {
                let log = fs::read_to_string(self.log(node)).unwrap_or_default();
                eprintln!("node {node} said:\n{log}");
            }
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// The right to run one of at most [`MAX_CLUSTERS`] clusters.
struct Permit;

impl Permit {
    fn acquire() -> Self {
        let mut running = RUNNING_CLUSTERS.lock();
        CLUSTER_STOPPED.wait_while(&mut running, |running| *running == MAX_CLUSTERS);
        *running += 1;
        Self
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *RUNNING_CLUSTERS.lock() -= 1;
        CLUSTER_STOPPED.notify_one();
    }
}

/// Polls `check` until it returns a value.
pub fn eventually<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let end = Instant::now() + LIMIT;
    loop {
        if let Some(found) = check() {
            return found;
        }
        assert!(Instant::now() < end, "not in {LIMIT:?}: {what}");
        thread::sleep(Duration::from_millis(10));
    }
}
