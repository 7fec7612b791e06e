//! Tests with dedicated memcached servers, which they restart, freeze and write to directly.

use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

use onceflight::ErrorKind;
use onceflight::store::{self, Claim, Claimed, RecordKey, Release, Response, Settled};
use test_support::proxy::listen;

use crate::harness::*;

/// A memcached process that is killed on drop.
pub struct Server {
    child: Child,
    pub port: u16,
    options: Vec<String>,
}

impl Server {
    fn start() -> Self {
        Self::start_with(&["-m", "64"])
    }

    pub fn start_with(options: &[&str]) -> Self {
        let options: Vec<String> = options.iter().map(ToString::to_string).collect();
        // Another process may take the port first.
        eventually("a server", || {
            let port = listen().local_addr().expect("its address").port();
            let child = launch(port, &options);
            let mut server = Self { child, port, options: options.clone() };
            server.wait_until_ready().then_some(server)
        })
    }

    fn url(&self) -> String {
        format!("memcached://127.0.0.1:{}", self.port)
    }

    pub fn store(&self) -> Client {
        Client(store::open(&self.url()).expect("a store"))
    }

    fn restart(&mut self) {
        self.child.kill().expect("it runs");
        self.child.wait().expect("its end");
        self.child = launch(self.port, &self.options);
        assert!(self.wait_until_ready());
    }

    fn signal(&self, signal: &str) {
        let kill = Command::new("kill").args([signal, &self.child.id().to_string()]).status();
        assert!(kill.expect("kill").success());
    }

    /// Waits until the server responds or exits.
    fn wait_until_ready(&mut self) -> bool {
        eventually("a reply", || match self.child.try_wait().expect("a child") {
            Some(_) => Some(false),
            None => TcpStream::connect(("127.0.0.1", self.port)).ok().map(|_| true),
        })
    }

    /// Sends a command, and returns the first line of the response and the remaining bytes.
    pub fn send_command(&self, command: &[u8]) -> (String, Vec<u8>) {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).expect("a connection");
        stream.write_all(&[command, b"\r\nquit\r\n"].concat()).expect("it listens");
        let mut reply = BufReader::new(stream);
        let (mut line, mut rest) = (String::new(), Vec::new());
        reply.read_line(&mut line).expect("a line");
        reply.read_to_end(&mut rest).expect("an end");
        (line, rest)
    }

    /// Reads the raw item of a record.
    fn item(&self, key: &RecordKey) -> Vec<u8> {
        let (line, mut rest) = self.send_command(format!("get onceflight:{}", key.id()).as_bytes());
        let len = line.trim_end().rsplit(' ').next().expect("a word");
        rest.truncate(len.parse().unwrap_or_else(|_| panic!("no item: {line}")));
        rest
    }

    fn write(&self, key: &RecordKey, item: &[u8]) {
        let command = format!("set onceflight:{} 0 0 {}\r\n", key.id(), item.len());
        assert_eq!(self.send_command(&[command.as_bytes(), item].concat()).0, "STORED\r\n");
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn launch(port: u16, options: &[String]) -> Child {
    Command::new("memcached")
        .args(["-l", "127.0.0.1", "-p", &port.to_string(), "-u", "nobody"])
        .args(options)
        .spawn()
        .expect("memcached")
}

fn key(name: &str) -> RecordKey {
    RecordKey::new("scope", name).expect("a short scope")
}

/// The records are lost, but the next call reconnects and epochs still increase.
#[test]
fn reconnects_to_restarted_server() {
    let mut server = Server::start();
    let (store, key) = (server.store(), key("k"));
    let mut last = 0;
    for _ in 0..2 {
        let led = store.lead(&key, &claim());
        assert!(led.held.epoch > last);
        last = led.held.epoch;
        server.restart();
        assert!(store.read(&key).is_none());
        assert_eq!(store.complete(&key, led.held, b"lost", LONG), Settled::Stale);
    }
}

/// A restarted server reuses CAS values, so an equal value does not prove an unchanged record.
#[test]
fn lease_observation_resets_after_restart() {
    let mut server = Server::start();
    let (store, key) = (server.store(), key("k"));
    let seen_for_the_first_time = |server: &Server| {
        let led = server.store().lead(&key, &claim());
        assert_eq!(in_progress(store.claim(&key, &claim())), (led.held.epoch, Some(LONG)));
    };
    seen_for_the_first_time(&server);
    server.restart();
    seen_for_the_first_time(&server);
}

/// A settlement must not trust its cached item, whose CAS value may now belong to another lead.
#[test]
fn cached_lead_is_reread_after_restart() {
    let mut server = Server::start();
    let (early, key) = (server.store(), key("k"));
    let lost = early.lead(&key, &claim());
    server.restart();
    let late = server.store();
    let led = late.lead(&key, &claim());
    assert!(early.read(&key).is_some(), "and has a new connection");
    assert_eq!(early.complete(&key, lost.held, b"lost", LONG), Settled::Stale);
    assert_eq!(late.complete(&key, led.held, b"done", LONG), Settled::Done);
}

/// A claim pipelines its read and write, and a settlement rereads only after another client wrote.
#[test]
fn lead_is_read_only_once() {
    let server = Server::start();
    let (store, other) = (server.store(), server.store());
    let looks = || {
        let (_, stats) = server.send_command(b"stats");
        let stats = String::from_utf8(stats).expect("text");
        let looks = stats.lines().find_map(|line| line.strip_prefix("STAT cmd_get "));
        looks.expect("a count").parse::<u64>().expect("a number")
    };
    for marked in [false, true] {
        let (key, before) = (key(&format!("marked: {marked}")), looks());
        let led = store.lead(&key, &claim());
        assert_eq!(looks(), before + 1);
        if marked {
            in_progress(other.claim(&key, &Claim { watch: true, ..claim() }));
        }
        let before = looks();
        assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
        assert_eq!(looks(), before + u64::from(marked));
        assert_eq!(completed(other.claim(&key, &claim())).data(), b"done");
    }
}

/// A frozen server may process a timed-out claim after its withdrawal.
#[test]
fn claim_arriving_after_withdrawal_fails() {
    let server = Server::start();
    let (store, key) = (server.store(), key("k"));
    store.withdraw(&key, claim().token);
    let late = format!("add onceflight:{} 0 0 1\r\nx", key.id());
    assert_eq!(server.send_command(late.as_bytes()).0, "NOT_STORED\r\n");
    assert_eq!(store.lead(&key, &claim()).grant.attempt, 1);
}

/// The delayed claim would replace the record of an earlier attempt.
#[test]
fn takeover_arriving_after_withdrawal_fails() {
    let server = Server::start();
    let (store, key) = (server.store(), key("k"));
    let first = store.lead(&key, &claim());
    assert_eq!(store.release(&key, first.held, CANCEL_FOR_SUCCESSOR), Settled::Done);
    let found = server.send_command(format!("gets onceflight:{}", key.id()).as_bytes()).0;
    let version = found.split_whitespace().nth(4).expect("a version");
    store.withdraw(&key, claim().token);
    let late = format!("cas onceflight:{} 0 0 1 {version}\r\nx", key.id());
    assert_eq!(server.send_command(late.as_bytes()).0, "EXISTS\r\n");
    assert_eq!(store.lead(&key, &claim()).grant.attempt, 2);
}

/// A token may lead again after its record is gone, so the first lead's cached item is outdated.
#[test]
fn reused_token_ignores_earlier_cached_lead() {
    let server = Server::start();
    let (store, other, key, claim) = (server.store(), server.store(), key("k"), claim());
    store.lead(&key, &claim);
    assert!(other.evict(&key));
    let led = other.lead(&key, &claim);
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
}

/// A superseded lead's cached item must not restart the observation of its successor's lease.
#[test]
fn late_settle_does_not_restart_the_lease() {
    let server = Server::start();
    let (store, other, key) = (server.store(), server.store(), key("k"));
    let late = store.lead(&key, &short_claim());
    let Claimed::Lead(_) = other.claim_after_lease(&key, &claim()) else { panic!("no successor") };
    let left = || in_progress(store.claim(&key, &claim())).1.expect("a lease");
    let before = eventually("time to pass", || {
        Some(left()).filter(|left| *left < LONG.saturating_sub(SHORT))
    });
    assert_eq!(store.complete(&key, late.held, b"late", LONG), Settled::Stale);
    assert!(left() <= before);
}

#[test]
fn frozen_server_is_an_error_at_the_deadline() {
    let server = Server::start();
    let (store, key) = (server.store(), key("k"));
    let led = store.lead(&key, &claim());
    server.signal("-STOP");
    let send_command = || store.0.read(&key, Instant::now() + SHORT);
    eventually("the process to stop", || send_command().err());
    for _ in 0..3 {
        let deadline = Instant::now() + SHORT;
        failed(store.0.renew(&key, led.held, None, deadline));
        assert!(deadline.elapsed() < MAX_WAIT / 2);
    }
    server.signal("-CONT");
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
}

/// A lease expires only for observers that have seen it unchanged for its whole duration.
#[test]
fn lease_expires_by_each_observers_clock() {
    let server = Server::start();
    let (early, key) = (server.store(), key("k"));
    let hold = || Claim { take_over: false, ..claim() };
    let led = early.lead(&key, &short_claim());
    unknown(&early.claim_after_lease(&key, &hold()));
    let late = server.store();
    assert_eq!(in_progress(late.claim(&key, &hold())), (led.held.epoch, Some(SHORT)));
    unknown(&late.claim_after_lease(&key, &hold()));
    // A renewal restarts the lease for all observers, even after it had expired.
    assert_eq!(late.renew(&key, led.held, Some(LONG)), Settled::Done);
    assert_eq!(in_progress(early.claim(&key, &hold())), (led.held.epoch, Some(LONG)));
}

/// The error names the record, and an operator can evict it.
#[test]
fn invalid_item_is_an_error() {
    let server = Server::start();
    let (store, key) = (server.store(), key("k"));
    let led = store.lead(&key, &claim());
    let whole = server.item(&key);
    let mut changed = whole.clone();
    changed[40] ^= 1;
    let mut later = whole.clone();
    later[0] = 2;
    let flawed: [(&[u8], &str); 5] = [
        (&whole[..whole.len() - 1], "corrupt"),
        (&changed, "corrupt"),
        (b"", "corrupt"),
        (b"\0 another program's", "corrupt"),
        (&later, "format 2"),
    ];
    for (item, what) in flawed {
        server.write(&key, item);
        let mut expected = String::new();
        let mut note = |error: onceflight::Error| {
            assert_eq!(error.kind(), ErrorKind::Store);
            writeln!(expected, "{error}").expect("memory");
        };
        let (store, at) = (&store.0, soon());
        note(store.claim(&key, &claim(), at).expect_err("a claim"));
        note(store.read(&key, at).expect_err("a look"));
        note(store.renew(&key, led.held, None, at).expect_err("a renewal"));
        note(store.checkpoint(&key, led.held, b"", at).expect_err("a checkpoint"));
        let done = Response::new(0, b"");
        note(store.complete(&key, led.held, &done, LONG, at).expect_err("a completion"));
        note(store.release(&key, led.held, Release::Abandon, at).expect_err("a release"));
        note(store.withdraw(&key, led.held.token, at).expect_err("a withdrawal"));
        note(store.forget(&key, at).expect_err("to forget"));
        let id = key.id().to_string();
        assert!(
            expected.lines().all(|line| line.contains(what) && line.contains(&id)),
            "{expected}"
        );
        assert_eq!(server.item(&key), item, "nothing was written over it");
    }
    assert!(store.evict(&key));
    assert!(store.lead(&key, &claim()).held.epoch > led.held.epoch);
}

/// Keys are compared in full, not only by their hash.
#[test]
fn record_of_another_key_is_an_error() {
    let server = Server::start();
    let (store, one, two) = (server.store(), key("one"), key("two"));
    let led = store.lead(&one, &claim());
    server.write(&two, &server.item(&one));
    failed(store.0.claim(&two, &claim(), soon()));
    failed(store.0.complete(&two, led.held, &Response::new(0, b""), LONG, soon()));
    assert_eq!(store.complete(&one, led.held, b"done", LONG), Settled::Done);
}

/// An oversized write is rejected and leaves the existing item intact.
#[test]
fn oversized_write_leaves_record_unchanged() {
    let server = Server::start();
    let (store, key) = (server.store(), key("k"));
    let led = store.lead(&key, &claim());
    let before = server.item(&key);
    let large = vec![0; 2 << 20];
    let at = Instant::now() + Duration::from_secs(20);
    let refused = store.0.checkpoint(&key, led.held, &large, at).expect_err("it is too large");
    assert_eq!(refused.kind(), ErrorKind::TooLarge, "{refused}");
    assert_eq!(server.item(&key), before);
    let long = RecordKey::new("scope", &large).expect("a short scope");
    let refused = store.0.claim(&long, &claim(), at).expect_err("it is too large");
    assert_eq!(refused.kind(), ErrorKind::TooLarge, "{refused}");
}

/// With `-M`, the server rejects an `add` before checking for an existing item. New keys fail, but
/// existing records are still served.
#[test]
fn full_server_rejects_new_keys_but_serves_existing_ones() {
    let server = Server::start_with(&["-M", "-m", "2"]);
    let (store, other) = (server.store(), server.store());
    let large = |number: u8| RecordKey::new("scope", vec![number; 300 << 10]).expect("short");
    let (done, held) = (large(0), large(1));
    let led = store.lead(&done, &claim());
    assert_eq!(store.complete(&done, led.held, b"done", LONG), Settled::Done);
    let led = store.lead(&held, &claim());
    let refused = (2..).find_map(|new| store.0.claim(&large(new), &claim(), soon()).err());
    let refused = refused.expect("the full server should reject a claim");
    assert!(refused.to_string().contains("out of memory"), "{refused}");
    assert_eq!(refused.kind(), ErrorKind::Store);

    for store in [&store, &other] {
        let [done, held] = [&done, &held].map(|key| store.0.claim(key, &claim(), soon()));
        assert!(matches!(&done, Ok(Claimed::Completed(it)) if it.data() == b"done"), "{done:?}");
        assert!(matches!(held, Ok(Claimed::InProgress { epoch, .. }) if epoch == led.held.epoch));
    }
    failed(store.0.complete(&held, led.held, &Response::new(200, b"held"), LONG, soon()));
    assert_eq!(in_progress(other.claim(&held, &claim())).0, led.held.epoch);

    assert_eq!(server.send_command(b"cache_memlimit 64").0, "OK\r\n");
    assert_eq!(store.complete(&held, led.held, b"held", LONG), Settled::Done);
    assert_eq!(completed(other.claim(&held, &claim())).data(), b"held");
}

/// A heartbeat needs no memory, and other observers see it.
#[test]
fn full_server_accepts_heartbeats() {
    let server = Server::start_with(&["-M", "-m", "2"]);
    let (store, other) = (server.store(), server.store());
    let large = |number: u8| RecordKey::new("scope", vec![number; 300 << 10]).expect("short");
    let key = large(0);
    let led = store.lead(&key, &claim());
    let full = (1..).find_map(|new| store.0.claim(&large(new), &claim(), soon()).err());
    assert!(full.is_some_and(|error| error.to_string().contains("out of memory")));
    let left = || in_progress(other.claim(&key, &claim())).1;
    assert_eq!(left(), Some(LONG));
    assert!(left() < Some(LONG));
    for _ in 0..2 {
        let renewed = store.0.renew(&key, led.held, Some(LONG), soon());
        assert!(matches!(renewed, Ok(Settled::Done)), "{renewed:?}");
        assert_eq!(left(), Some(LONG), "from then on");
    }
    let _ = server.send_command(b"cache_memlimit 64");
    assert_eq!(store.complete(&key, led.held, b"done", LONG), Settled::Done);
}

/// Starts a fake server that replies to each line with `reply`, and returns its address.
fn fake_server(reply: fn(&str) -> &'static str) -> String {
    let listener = listen();
    let address = listener.local_addr().expect("its address").to_string();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let (mut lines, mut stream) =
                (BufReader::new(stream.try_clone().expect("a copy")).lines(), stream);
            while let Some(Ok(line)) = lines.next() {
                if stream.write_all(reply(&line).as_bytes()).is_err() {
                    break;
                }
            }
        }
    });
    address
}

/// Amazon's configuration endpoint resolves to any node of a cluster, so work could run twice.
#[test]
fn cluster_endpoint_is_rejected() {
    let address = fake_server(|line| match line {
        "version" => "VERSION 1.6.22\r\n",
        "config get cluster" => {
            "CONFIG cluster 0 51\r\n12\none.shop|10.0.0.1|11211 two.shop|10.0.0.2|11211\n\r\nEND\r\n"
        }
        _ => "END\r\n",
    });
    let error = store::open(&format!("memcached://{address}"))
        .expect_err("a cluster endpoint should be rejected")
        .to_string();
    assert!(error.contains("memcached://one.shop:11211,two.shop:11211"), "{error}");
    assert!(error.contains("?several-addresses=allow"), "{error}");
    // A tunnel always leads to the same node.
    store::open(&format!("memcached://{address}?several-addresses=allow")).expect("a store");
}

#[test]
fn servers_before_1_4_15_are_rejected() {
    let old =
        fake_server(|line| if line == "version" { "VERSION 1.4.14\r\n" } else { "ERROR\r\n" });
    let error = store::open(&format!("memcached://{old}")).expect_err("it is old").to_string();
    assert!(error.contains("has version 1.4.14; use 1.4.15 or newer"), "{error}");
    let new =
        fake_server(|line| if line == "version" { "VERSION 1.4.15\r\n" } else { "ERROR\r\n" });
    assert!(store::open(&format!("memcached://{new}")).is_ok());
}

/// Older servers cannot renew a lease while they are full and may not evict.
#[test]
fn old_server_without_evictions_is_rejected() {
    fn reply(line: &str, version: &'static str) -> &'static str {
        match line {
            "version" => version,
            "stats settings" => "STAT evictions off\r\nSTAT cas_enabled yes\r\nEND\r\n",
            _ => "ERROR\r\n",
        }
    }
    let old = fake_server(|line| reply(line, "VERSION 1.6.12\r\n"));
    let error = store::open(&format!("memcached://{old}")).expect_err("it is old").to_string();
    assert!(error.contains("1.6.13 or newer"), "{error}");
    let new = fake_server(|line| reply(line, "VERSION 1.6.13\r\n"));
    assert!(store::open(&format!("memcached://{new}")).is_ok());
}

#[test]
fn server_without_cas_is_rejected() {
    let mut server = Server::start();
    let store = server.store();
    server.options = vec!["-C".into()];
    server.restart();
    let found = store.0.claim(&key("k"), &claim(), soon()).expect_err("no versions");
    let opened = store::open(&server.url()).expect_err("no versions");
    for error in [found, opened] {
        assert!(error.to_string().contains("without -C"), "{error}");
    }
}
