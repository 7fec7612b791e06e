//! Redis Sentinel: failover after the primary is killed, planned failover, and sentinel credentials.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use onceflight::store::{self, Claimed, RecordKey, Settled};

use crate::harness::*;
use crate::orders::{Orders, options};
use crate::redis_servers::{Server, free_port, reply_contains};

/// A sentinel process that is killed on drop.
struct Sentinel {
    child: Child,
    port: u16,
    directory: PathBuf,
}

impl Sentinel {
    fn of(primary: &Server) -> Self {
        Self::with(primary, 2, "")
    }

    /// Starts a sentinel with the given failover `quorum`. `more` adds configuration lines.
    fn with(primary: &Server, quorum: u8, more: &str) -> Self {
        let (port, directory) = (free_port(), std::env::temp_dir().join(unique()));
        fs::create_dir(&directory).expect("a temporary directory");
        let configuration = format!(
            "port {port}\nbind 127.0.0.1\ndir {}\n\
             sentinel monitor shop 127.0.0.1 {} {quorum}\n\
             sentinel down-after-milliseconds shop 1000\n\
             sentinel failover-timeout shop 5000\n{more}",
            directory.display(),
            primary.port
        );
        let file = directory.join("sentinel.conf");
        fs::write(&file, configuration).expect("a file");
        let mut command = Command::new("redis-server");
        let child = command.arg(file).arg("--sentinel").stdout(Stdio::null()).spawn();
        Self { child: child.expect("redis-server"), port, directory }
    }

    /// Runs a command, and returns its reply if the sentinel has accepted it.
    fn query<T: redis::FromRedisValue>(&self, words: &[&str]) -> Option<T> {
        let client = redis::Client::open(format!("redis://127.0.0.1:{}", self.port)).ok()?;
        redis::cmd(words[0]).arg(&words[1..]).query(&mut client.get_connection().ok()?).ok()
    }

    /// Returns whether a client is connected whose last command has asked for the primary.
    fn is_polled(&self) -> bool {
        let clients: String = eventually_slow("a sentinel", || self.query(&["CLIENT", "LIST"]));
        clients.contains("cmd=sentinel")
    }

    /// Makes the sentinel name another primary, without touching the previous one.
    fn switch_to(&self, primary: &Server) {
        let port = primary.port.to_string();
        self.query::<()>(&["SENTINEL", "REMOVE", "shop"]).expect("a known service");
        self.query::<()>(&["SENTINEL", "MONITOR", "shop", "127.0.0.1", &port, "1"])
            .expect("a port");
    }
}

/// Opens a store once its first sentinel has started.
fn open_store(ports: &[u16]) -> Client {
    let addresses: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let url = format!("redis+sentinel://{}?service=shop", addresses.join(","));
    Client(eventually_slow("a sentinel that answers", || store::open(&url).ok()))
}

/// Returns whether a new record of the store reaches this server.
fn writes_to(store: &Client, server: &Server) -> bool {
    let key = RecordKey::new("s", unique()).expect("short");
    store.lead(&key, &claim());
    server.store().read(&key).is_some()
}

impl Drop for Sentinel {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Starts a primary with two replicas, and three sentinels that know all of them.
fn start_service() -> (Server, [Server; 2], [Sentinel; 3]) {
    let primary = Server::start(&[]);
    let replica_of = format!("127.0.0.1 {}", primary.port);
    let replicas = [0, 1].map(|_| Server::start(&["--replicaof", &replica_of]));
    let sentinels = [0, 1, 2].map(|_| Sentinel::of(&primary));
    for sentinel in &sentinels {
        eventually_slow("sentinels that know all", || {
            let all = "status=ok,address=127.0.0.1:";
            let known = reply_contains(sentinel.port, all, &["INFO", "sentinel"])
                && reply_contains(sentinel.port, "slaves=2,sentinels=3", &["INFO", "sentinel"]);
            known.then_some(())
        });
    }
    (primary, replicas, sentinels)
}

#[cfg(feature = "stores")]
#[test]
fn local_tier_serves_no_old_value_across_a_failover() {
    const CHANGES: u64 = 16;
    let (mut primary, _replicas, sentinels) = start_service();
    let addresses = sentinels.each_ref().map(|sentinel| format!("127.0.0.1:{}", sentinel.port));
    let url = format!("redis+sentinel://{}?service=shop&replicas=1", addresses.join(","));
    crate::local_tier::race(&url, "shop", true, CHANGES, || primary.kill());
}

#[test]
fn replicated_records_survive_failover() {
    let (mut primary, _replicas, sentinels) = start_service();
    let [a, b, c] = sentinels.each_ref().map(|sentinel| sentinel.port);
    // The first address has no server.
    let closed = free_port();
    let at = format!("127.0.0.1:{closed},127.0.0.1:{a},127.0.0.1:{b},127.0.0.1:{c}");
    let error = store::open(&format!("redis+sentinel://{at}?service=other")).expect_err("unknown");
    assert!(error.to_string().contains("knows no service other"), "{error}");

    let url = format!("redis+sentinel://{at}?service=shop&replicas=1");
    let store = Client(store::open(&url).expect("a store"));
    let [done, held] = ["done", "held"].map(|key| RecordKey::new("s", key).expect("short"));
    let led = store.lead(&done, &claim());
    assert_eq!(store.complete(&done, led.held, b"done", LONG), Settled::Done);
    let led = store.lead(&held, &claim());
    let mut listener = store.listen();

    Orders::new(&url, options()).assert_survive(|| primary.kill());
    assert!(listener.wait(soon(), &mut |_| ()).is_err(), "notifications may be lost");
    let replayed =
        eventually_slow("the new primary", || store.0.claim(&done, &claim(), soon()).ok());
    assert_eq!(completed(replayed).data(), b"done");
    assert!(matches!(store.claim(&held, &claim()), Claimed::InProgress { .. }));
    assert_eq!(store.complete(&held, led.held, b"held", LONG), Settled::Done);
    assert_eq!(
        completed(Client(store::open(&url).expect("a store")).claim(&held, &claim())).data(),
        b"held"
    );
}

#[test]
fn planned_failover_is_followed_while_the_old_primary_accepts_writes() {
    // The sentinel cannot demote this server, so no call ever fails.
    let old =
        Server::start(&["--rename-command", "SLAVEOF", "", "--repl-diskless-sync-delay", "0"]);
    let new = Server::start(&["--replicaof", &format!("127.0.0.1 {}", old.port)]);
    let has_role = |role| reply_contains(new.port, role, &["INFO", "replication"]).then_some(());
    eventually_slow("replication", || has_role("master_link_status:up"));
    let sentinel = Sentinel::with(&old, 1, "");
    let store = open_store(&[sentinel.port]);
    assert!(writes_to(&store, &old));

    eventually_slow("a failover", || sentinel.query::<()>(&["SENTINEL", "FAILOVER", "shop"]));
    eventually_slow("the promotion", || has_role("role:master"));
    eventually_slow("a write to the new primary", || writes_to(&store, &new).then_some(()));
}

#[test]
fn only_a_changed_answer_is_followed_and_silent_sentinels_do_not_delay_it() {
    // Polling these in turn would take a second for each of them, in every round.
    const SILENT_SENTINELS: usize = 12;
    const LIMIT_UNDER_LOAD: Duration = Duration::from_secs(8);

    // Sentinels of one primary would find each other, and their requests would look like polls.
    let [current, outdated, next] = [(); 3].map(|()| Server::start(&[]));
    let first = Sentinel::with(&current, 1, "");
    let last = Sentinel::with(&outdated, 1, "");
    for sentinel in [&first, &last] {
        eventually_slow("a sentinel", || sentinel.query::<()>(&["PING"]));
    }
    let silent = [(); SILENT_SENTINELS].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let mut ports = vec![first.port];
    ports.extend(silent.iter().map(|listener| listener.local_addr().expect("an address").port()));
    ports.push(last.port);
    let store = open_store(&ports);

    eventually_slow("a poll of the last sentinel", || last.is_polled().then_some(()));
    assert!(writes_to(&store, &current));
    last.switch_to(&next);
    let switched_at = Instant::now();
    eventually_slow("a write to the new primary", || writes_to(&store, &next).then_some(()));
    let delay = switched_at.elapsed();
    assert!(delay < LIMIT_UNDER_LOAD, "{delay:?}");
}

/// A simulated sentinel names the current primary in its first `answers`. It then restarts, which
/// closes its connection, and names the primary of its original configuration.
fn assert_restarted_sentinel_is_ignored(answers: usize) {
    let [current, original] = [(); 2].map(|()| Server::start(&[]));
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let sentinel_port = listener.local_addr().expect("an address").port();
    let current_port = current.port;
    let original_port = original.port;
    let (outdated, outdated_answers) = mpsc::channel();
    thread::spawn(move || {
        for (number, stream) in listener.incoming().flatten().enumerate() {
            let has_restarted = number > 0;
            let port = if has_restarted { original_port } else { current_port };
            let answers = if has_restarted { usize::MAX } else { answers };
            let observer = has_restarted.then(|| outdated.clone());
            thread::spawn(move || {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                for _request in lines.filter(|line| line == "shop").take(answers) {
                    let _ = write!(&stream, "*2\r\n$9\r\n127.0.0.1\r\n:{port}\r\n");
                    let _ = observer.as_ref().map(|observer| observer.send(()));
                }
            });
        }
    });
    let store = open_store(&[sentinel_port]);

    // The second request shows that the store has handled the first answer.
    assert_eq!(outdated_answers.iter().take(2).count(), 2);
    assert!(writes_to(&store, &current));
    let listed = store.0.list(b"s", None, 10, soon()).expect("a list");
    assert_eq!(listed.len(), 1);
    assert!(writes_to(&store, &current));
}

#[test]
fn restarted_sentinel_is_not_followed_to_an_old_primary() {
    assert_restarted_sentinel_is_ignored(2);
}

#[test]
fn sentinel_that_restarts_before_its_first_poll_is_not_followed() {
    assert_restarted_sentinel_is_ignored(1);
}

#[test]
fn dropped_store_stops_polling() {
    let primary = Server::start(&[]);
    let sentinel = Sentinel::with(&primary, 1, "");
    let store = open_store(&[sentinel.port]);
    eventually_slow("a poll", || sentinel.is_polled().then_some(()));
    drop(store);
    eventually_slow("a closed connection", || (!sentinel.is_polled()).then_some(()));
}

/// The sentinels' password may differ from the primary's.
#[test]
fn sentinels_can_have_separate_credentials() {
    let primary = Server::start(&[]);
    let _: String = primary.query("CONFIG SET requirepass tea");
    let users = "sentinel auth-pass shop tea\nuser me on >milk +@all\nrequirepass water\n";
    let sentinel = Sentinel::with(&primary, 1, users);
    let open = |login: &str| {
        let at = format!("redis+sentinel://:tea@127.0.0.1:{}?service=shop", sentinel.port);
        store::open(&format!("{at}{login}"))
    };
    for (login, key) in [
        ("&sentinel_username=me&sentinel_password=milk", "by name"),
        ("&sentinel_password=water", "by password"),
    ] {
        let store = Client(eventually_slow("a sentinel that answers", || open(login).ok()));
        store.lead(&RecordKey::new("s", key).expect("short"), &claim());
    }
    let error = open("&sentinel_password=tea").expect_err("a wrong password").to_string();
    assert!(error.contains("rejected the login") && !error.contains("tea"), "{error}");
}
