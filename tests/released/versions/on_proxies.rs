//! The proxy of d6d4f8b and the current one share a store. The old proxy identifies a UUID key only
//! together with its caller.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{self, Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, SystemTime};
use std::{env, thread};

use test_support::temp_dir;

use crate::languages::run;
use crate::stored::server;

const MAX_WAIT: Duration = Duration::from_secs(60);

struct Proxy {
    process: Child,
    address: String,
}

impl Proxy {
    /// Starts a proxy that returns 409 immediately if the key is in progress elsewhere.
    fn start(program: &Path, backend: &str, store: &str) -> Self {
        Self::with(program, backend, store, &[])
    }

    fn with(program: &Path, backend: &str, store: &str, flags: &[&str]) -> Self {
        let mut command = Command::new(program);
        command.args(["proxy", "--listen", "127.0.0.1:0", "--backend", backend, "--store", store]);
        command.args(["--wait-ms", "0"]).args(flags).stdout(Stdio::piped());
        let mut process = command.spawn().expect("a process");
        let mut line = String::new();
        BufReader::new(process.stdout.as_mut().expect("piped")).read_line(&mut line).unwrap();
        let address = line.split_whitespace().last().expect("an address");
        Self { address: address.trim_start_matches("http://").into(), process }
    }

    /// Sends an order, and returns the status and the role that the proxy reports.
    fn order(&self, key: &str, (name, value): (&str, &str)) -> String {
        let request = ureq::post(format!("http://{}/orders", self.address));
        let request = request.config().http_status_as_error(false).proxy(None).build();
        let request = request.header("host", "shop.example").header("idempotency-key", key);
        let reply = request.header(name, value).send_empty().expect("an answer");
        let role = reply.headers()["x-onceflight"].to_str().unwrap();
        format!("{} {role}", reply.status().as_u16())
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// Starts a backend. Returns its URL, and a channel that yields a sender for the status of each
/// request.
fn shop() -> (String, Receiver<Sender<u16>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (url, (arrive, orders)) = (format!("http://{}", listener.local_addr().unwrap()), channel());
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            if lines.take_while(|line| !line.is_empty()).count() > 0 {
                let (respond, status) = channel();
                let _ = arrive.send(respond);
                // An unexpected execution gets status 418, which fails the test.
                let status = status.recv_timeout(MAX_WAIT).unwrap_or(418);
                let _ = write!(
                    stream,
                    "HTTP/1.1 {status} \r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
                );
            }
        }
    });
    (url, orders)
}

fn side_by_side(store: &str) {
    let build = ["--of", "d6d4f8b", "build", "--locked", "--all-features", "--bin", "onceflight"];
    run("tests/released/old.sh", &build);
    let today = Path::new(env!("CARGO_BIN_EXE_onceflight"));
    let tests = env::current_exe().expect("this program");
    let target = tests.ancestors().nth(3).expect("target/debug/deps");
    let (backend, orders) = shop();
    let start = |program: &Path| Proxy::start(program, &backend, store);
    let released = target.join("released-d6d4f8b/target/debug/onceflight");
    let (old, new) = (start(&released), start(today));

    let began = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() & 0xffff_ffff;
    let mut keys = (0..).map(|nth| format!("{began:08x}-{nth:04}-4d07-a1c4-{:012}", process::id()));
    for caller in [("authorization", "Bearer ada"), ("cookie", "sid=ada"), ("accept", "*/*")] {
        for (first, second) in [(&old, &new), (&new, &old)] {
            let key = keys.next().unwrap();
            // One proxy handles a declined card, and the other the retry with a new card.
            for (at, beside, status) in [(second, first, 402), (first, second, 201)] {
                thread::scope(|scope| {
                    let outcome = scope.spawn(|| at.order(&key, caller));
                    let respond = orders.recv_timeout(MAX_WAIT).expect("an execution");
                    assert_eq!(beside.order(&key, caller), "409 refused", "{caller:?}");
                    respond.send(status).unwrap();
                    assert_eq!(outcome.join().unwrap(), format!("{status} led"));
                });
            }
            for at in [second, first] {
                assert_eq!(at.order(&key, caller), "201 replayed", "{caller:?}");
            }
        }
    }

    // The client's token is renewed between an order and its retry. Only two current proxies
    // recognize the order, so any pair with an old proxy behaves like two old ones.
    let (other_old, other_new) = (start(&released), start(today));
    for (first, second, is_repeated) in [
        (&old, &other_old, true),
        (&old, &new, true),
        (&new, &old, true),
        (&new, &other_new, false),
    ] {
        let key = keys.next().unwrap();
        let execute = |at: &Proxy, token| {
            thread::scope(|scope| {
                let outcome = scope.spawn(|| at.order(&key, ("authorization", token)));
                orders.recv_timeout(MAX_WAIT).expect("an execution").send(201).unwrap();
                assert_eq!(outcome.join().unwrap(), "201 led");
            });
        };
        execute(first, "Bearer ada");
        if is_repeated {
            execute(second, "Bearer renewed");
        } else {
            assert_eq!(second.order(&key, ("authorization", "Bearer renewed")), "409 refused");
        }
    }

    // The current proxy dies during an order, and the operator rolls back to the old one.
    let (key, caller) = (keys.next().unwrap(), ("cookie", "sid=ada"));
    let mut client = std::net::TcpStream::connect(&new.address).unwrap();
    let head = format!("host: shop.example\r\ncookie: sid=ada\r\nidempotency-key: {key}");
    write!(client, "POST /orders HTTP/1.1\r\n{head}\r\ncontent-length: 0\r\n\r\n").unwrap();
    let _unanswered = orders.recv_timeout(MAX_WAIT).expect("an execution");
    drop(new);
    assert_eq!(old.order(&key, caller), "409 refused");
}

/// The site replaces its cookie between an order and its retry. An old proxy finds the order by its
/// client-ID cookie.
#[test]
fn old_proxy_finds_order_by_client_id_after_cookie_change() {
    let build = ["--of", "d6d4f8b", "build", "--locked", "--all-features", "--bin", "onceflight"];
    run("tests/released/old.sh", &build);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let backend = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            lines.take_while(|line| !line.is_empty()).for_each(drop);
            let _ = write!(stream, "HTTP/1.0 201 \r\nset-cookie: sid=a\r\n\r\n");
        }
    });
    let directory = temp_dir();
    let store = format!("sqlite:{}", directory.path().join("keys.db").display());
    let tests = env::current_exe().expect("this program");
    let target = tests.ancestors().nth(3).expect("target/debug/deps");
    let released = target.join("released-d6d4f8b/target/debug/onceflight");
    let old = Proxy::start(&released, &backend, &store);
    let today = Path::new(env!("CARGO_BIN_EXE_onceflight"));
    let new = Proxy::with(today, &backend, &store, &["--badges"]);

    let page = ureq::get(format!("http://{}/", new.address)).config().proxy(None).build();
    let page = page.call().expect("a page");
    let cookies = page.headers().get_all("set-cookie").iter().flat_map(|it| it.to_str());
    let badge = cookies.flat_map(|it| it.split(';')).find(|it| it.starts_with("onceflight="));
    let (key, badge) = ("019b57a2-93be-7d07-81c4-0e5b7d28f936", badge.expect("a badge"));
    assert_eq!(new.order(key, ("cookie", &format!("sid=a; {badge}"))), "201 led");
    assert_eq!(old.order(key, ("cookie", &format!("sid=b; {badge}"))), "201 replayed");
}

#[test]
fn sqlite() {
    let directory = temp_dir();
    side_by_side(&format!("sqlite:{}", directory.path().join("keys.db").display()));
}

#[test]
fn postgres() {
    side_by_side(&server("POSTGRES"));
}

#[test]
fn mysql() {
    side_by_side(&server("MYSQL"));
}

#[test]
fn redis() {
    side_by_side(&server("REDIS"));
}

#[test]
fn memcached() {
    side_by_side(&server("MEMCACHED"));
}
