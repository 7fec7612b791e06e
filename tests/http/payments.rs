//! Tests `examples/payments` with curl: a double click, a retry, a crash and a reused key.

use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::LazyLock;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use test_support::example;

/// Long enough for a busy machine, so that only a hang can reach it.
const MAX_WAIT: Duration = Duration::from_secs(60);
/// A pause in milliseconds that outlasts the server.
const LONG_PAUSE: &str = "3600000";

const ORDER: &str = r#"{"from":"ada","to":"bob","cents":100}"#;

#[test]
fn a_double_click_is_one_payment() {
    let bank = Bank::new();
    let server = bank.open("100");
    let first = server.pay_later("k", ORDER);
    server.wait_for_line("k: booked, not yet committed");
    let second = server.pay("k", ORDER);
    let first = first.join().expect("no panic");
    assert_eq!((first.status, first.replayed), (201, false));
    assert_eq!((second.status, second.replayed), (201, true));
    assert_eq!(first.body, second.body);
    assert_eq!(server.booked(), (1, 100));
}

#[test]
fn retry_is_replayed_after_a_restart_and_other_payments() {
    let bank = Bank::new();
    let first = bank.open("0").pay("k", ORDER);
    assert_eq!(first.body["id"], 1);
    let server = bank.open("0");
    server.pay("another", ORDER);
    let again = server.pay("k", ORDER);
    assert_eq!((again.status, again.replayed, again.body), (201, true, first.body));
    assert_eq!(server.booked(), (2, 200));
}

#[test]
fn location_leads_to_the_payment() {
    let bank = Bank::new();
    let server = bank.open("0");
    let get = |path: &str| server.curl(&[path]).expect("the server should respond");
    for key in ["first", "second", "first"] {
        let created = server.pay(key, ORDER);
        let found = get(&created.location);
        assert_eq!((found.status, found.body), (200, created.body));
    }
    for path in ["/payments/3", "/payments/first", "/payments/", "/1"] {
        assert_eq!(get(path).status, 404, "{path}");
    }
}

#[test]
fn a_burst_of_payments_is_booked_once() {
    const BURST: usize = 60;
    let bank = Bank::new();
    let server = bank.open("0");
    let clients: Vec<_> = (0..BURST).map(|key| server.pay_later(&key.to_string(), ORDER)).collect();
    for client in clients {
        assert_eq!(client.join().expect("curl should run").status, 201);
    }
    assert_eq!(server.booked(), (BURST, 100 * BURST));
}

#[test]
fn ledger_rejection_releases_the_key() {
    let bank = Bank::new();
    let server = bank.open("0");
    // The funds or the account may exist by the time of a retry.
    for (order, status) in [
        (r#"{"from":"bob","to":"ada","cents":100}"#, 402),
        (r#"{"from":"ada","to":"eve","cents":100}"#, 404),
    ] {
        let key = format!("k{status}");
        let (first, again) = (server.pay(&key, order), server.pay(&key, order));
        assert_eq!((first.status, first.replayed), (status, false));
        assert_eq!((again.status, again.replayed), (status, false));
    }
    // A malformed order doesn't use up its key.
    assert_eq!(server.pay("k", r#"{"from":"ada"}"#).status, 400);
    assert_eq!(server.pay("k", ORDER).status, 201);
    assert_eq!(server.booked(), (1, 100));
}

#[test]
fn reused_or_missing_key_is_rejected() {
    let bank = Bank::new();
    let server = bank.open("0");
    assert_eq!(server.pay("k", ORDER).status, 201);
    let other = server.pay("k", r#"{"from":"ada","to":"bob","cents":999}"#);
    assert_eq!(other.status, 422);
    assert_eq!(other.body["type"], "urn:onceflight:problem:key-reused");
    let without = server.curl(&["/payments", "-d", ORDER]).expect("an answer");
    assert_eq!(without.status, 400);
    assert_eq!(server.booked(), (1, 100));
}

/// The server is killed between the bookings and their commit, so the retry makes the payment.
#[test]
fn a_crash_leaves_neither_payment_nor_key() {
    let bank = Bank::new();
    let mut server = bank.open(LONG_PAUSE);
    let lost = server.pay_later("k", ORDER);
    server.wait_for_line("k: booked, not yet committed");
    server.kill();
    assert_eq!(
        lost.join().expect("no panic").status,
        0,
        "the server was killed before it responded"
    );

    let server = bank.open("0");
    assert_eq!(server.booked(), (0, 0));
    let retry = server.pay("k", ORDER);
    assert_eq!((retry.status, retry.replayed), (201, false));
    assert_eq!(server.booked(), (1, 100));
}

/// The server is killed at varying times while clients retry. Each key makes one payment, and a
/// client that got a response gets the same one again.
#[test]
fn crash_at_any_point_pays_each_key_once() {
    const KEYS: usize = 10;
    let bank = Bank::new();
    let mut server = bank.open("1");
    let mut ids = Vec::new();
    for key in 0..KEYS {
        let key = key.to_string();
        // The client either gets its response or is disconnected, depending on the timing.
        let client = server.pay_later(&key, ORDER);
        thread::sleep(Duration::from_micros(2800 * ids.len() as u64));
        server.kill();
        server = bank.open("1");
        let first = client.join().expect("no panic");
        let retry = server.pay(&key, ORDER);
        assert_eq!(retry.status, 201);
        if first.status != 0 {
            assert_eq!((first.status, &first.body), (201, &retry.body));
            assert!(retry.replayed);
        }
        ids.push(retry.body["id"].as_u64().expect("a number"));
    }
    assert_eq!(server.booked(), (KEYS, KEYS * 100));
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), KEYS);
}

/// `examples/pay.rs` retries while the server is killed and restarted.
#[test]
fn a_client_retries_until_it_has_paid_once() {
    let bank = Bank::new();
    let mut server = bank.open(LONG_PAUSE);
    let address = server.address.clone();
    let client = Command::new(example!("pay"))
        .args([&format!("http://{address}/payments"), "order-7", ORDER])
        .stdout(Stdio::piped())
        .spawn()
        .expect("the example runs");
    for next in [LONG_PAUSE, LONG_PAUSE, "0"] {
        server.wait_for_line("order-7: booked, not yet committed");
        server.kill();
        server = Server::start(&address, &bank.0.path().join("payments.db"), next);
    }
    let output = client.wait_with_output().expect("its end");
    let stdout = String::from_utf8(output.stdout).expect("text");
    assert!(output.status.success() && stdout.starts_with("201 Created"), "{stdout}");
    assert_eq!(server.booked(), (1, 100));
}

#[test]
fn server_survives_running_out_of_file_descriptors() {
    let bank = Bank::new();
    let server = bank.open("0");
    let limit = format!("--nofile={}", 40);
    let limited =
        Command::new("prlimit").args(["--pid", &server.child.id().to_string(), &limit]).status();
    assert!(limited.expect("prlimit").success());
    let clients: Vec<_> =
        (0..60).map(|_| TcpStream::connect(&server.address).expect("a backlog")).collect();
    server.wait_for_line("cannot accept a connection: Too many open files (os error 24)");
    drop(clients);
    assert_eq!(server.pay("k", ORDER).status, 201);
}

/// A ledger in a temporary directory, which is removed on drop.
struct Bank(test_support::TempDir);

impl Bank {
    fn new() -> Self {
        Self(test_support::temp_dir())
    }

    fn open(&self, pause_ms: &str) -> Server {
        Server::start("127.0.0.1:0", &self.0.path().join("payments.db"), pause_ms)
    }
}

/// The example's process, which is killed on drop.
struct Server {
    child: Child,
    address: String,
    /// The pipe stays open, because the server prints more than its first line.
    _stdout: BufReader<ChildStdout>,
    stderr: Receiver<String>,
}

/// A response as curl saw it. The status is 0 if the connection broke.
struct Reply {
    status: u16,
    replayed: bool,
    location: String,
    body: Value,
}

impl Server {
    fn start(listen: &str, db: &Path, pause_ms: &str) -> Self {
        static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| example!("payments"));
        let mut child = Command::new(&*PROGRAM)
            .args(["--listen", listen, "--pause-ms", pause_ms, "--db"])
            .arg(db)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the example runs");
        let mut first = String::new();
        let mut stdout = BufReader::new(child.stdout.take().expect("a pipe"));
        stdout.read_line(&mut first).expect("a line");
        let address = first.strip_prefix("listening on ").expect("its first line").trim_end();
        let stderr = BufReader::new(child.stderr.take().expect("a pipe"));
        let (lines, receiver) = mpsc::channel();
        thread::spawn(move || {
            stderr.lines().map_while(Result::ok).try_for_each(|line| lines.send(line))
        });
        Self { address: address.into(), child, _stdout: stdout, stderr: receiver }
    }

    /// Waits until the server prints this line on stderr.
    fn wait_for_line(&self, line: &str) {
        while self.stderr.recv_timeout(MAX_WAIT).expect("another line") != line {}
    }

    fn kill(&mut self) {
        self.child.kill().expect("SIGKILL");
        self.child.wait().expect("its end");
    }

    fn pay(&self, key: &str, order: &str) -> Reply {
        self.pay_later(key, order).join().expect("no panic")
    }

    fn pay_later(&self, key: &str, order: &str) -> thread::JoinHandle<Reply> {
        let (address, order) = (self.address.clone(), order.to_string());
        let header = format!("Idempotency-Key: \"{key}\"");
        thread::spawn(move || {
            let disconnected =
                Reply { status: 0, replayed: false, location: String::new(), body: Value::Null };
            curl(&address, &["/payments", "-H", &header, "-d", &order]).unwrap_or(disconnected)
        })
    }

    fn curl(&self, arguments: &[&str]) -> Option<Reply> {
        curl(&self.address, arguments)
    }

    /// Returns the number of payments and Bob's balance, and checks that the total is unchanged.
    fn booked(&self) -> (usize, usize) {
        let get = |path| self.curl(&[path]).expect("an answer").body;
        let (payments, accounts) = (get("/payments"), get("/accounts"));
        let bob = accounts[1]["cents"].as_u64().expect("cents");
        assert_eq!(accounts[0], json!({ "name": "ada", "cents": 100_000 - bob }));
        let count = payments.as_array().expect("payments").len();
        (count, usize::try_from(bob).expect("a few"))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs curl with a path and further arguments. Returns `None` if the connection broke.
fn curl(address: &str, arguments: &[&str]) -> Option<Reply> {
    let (path, rest) = arguments.split_first().expect("a path");
    let format = "\n%{http_code} %header{idempotent-replayed} %header{location}";
    let output = Command::new("curl")
        .args(["-sS", "--noproxy", "*", "--max-time", "60", "-w", format])
        .args(rest)
        .arg(format!("http://{address}{path}"))
        .output()
        .expect("curl");
    let stdout = String::from_utf8(output.stdout).expect("text");
    let (body, summary) = stdout.rsplit_once('\n').expect("what curl writes");
    let (status, headers) = summary.split_once(' ').expect("a status, and more");
    let (replayed, location) = headers.split_once(' ').expect("curl should print both headers");
    let status = status.parse().expect("a status");
    (status != 0).then(|| Reply {
        status,
        replayed: replayed == "true",
        location: location.into(),
        body: serde_json::from_str(body).expect("JSON"),
    })
}
