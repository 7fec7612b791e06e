//! Runs `examples/axum.rs`, the service that `docs/http/axum.md` describes, as a process.
//!
//! `ONCEFLIGHT_STOPS` sets how often it is restarted under load (default: 3).

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{env, fs, process, thread};

use postgres::{Client, NoTls};
use test_support::example;

use crate::support::MAX_WAIT;

/// A Postgres schema for one test, which is dropped with this value.
struct Schema(String);

impl Schema {
    fn new(name: &str) -> Self {
        let schema = Self(format!("shop_{name}_{}", process::id()));
        schema.run(&format!("CREATE SCHEMA {}", schema.0));
        schema
    }

    fn url(&self) -> String {
        let server = env::var("ONCEFLIGHT_TEST_POSTGRES");
        let server = server.expect("run this under `scripts/servers.sh run`");
        format!("{server}?options=-csearch_path%3D{}", self.0)
    }

    fn run(&self, text: &str) {
        Client::connect(&self.url(), NoTls).unwrap().batch_execute(text).unwrap();
    }

    /// Returns how often each order was inserted.
    fn orders(&self) -> HashMap<String, i64> {
        let mut server = Client::connect(&self.url(), NoTls).unwrap();
        let rows = server.query("SELECT what, count(*) FROM orders GROUP BY what", &[]).unwrap();
        rows.iter().map(|row| (row.get(0), row.get(1))).collect()
    }
}

impl Drop for Schema {
    fn drop(&mut self) {
        self.run(&format!("DROP SCHEMA {} CASCADE", self.0));
    }
}

struct Shop {
    process: Child,
    address: String,
}

impl Drop for Shop {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Shop {
    /// Starts the example with `cores` worker threads.
    fn open(schema: &Schema, address: &str, cores: usize) -> Self {
        let mut program = Command::new(example!("axum"));
        program.env("DATABASE_URL", schema.url()).env("ADDRESS", address).stdout(Stdio::piped());
        program.env("TOKIO_WORKER_THREADS", cores.to_string());
        let mut process = program.spawn().unwrap();
        let mut line = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let address = line.trim_end().strip_prefix("listening on ").expect("an address").into();
        Self { process, address }
    }

    /// Stops the process with SIGTERM, as a deployment does.
    fn stop(mut self) -> ExitStatus {
        let status = Command::new("kill").arg(self.process.id().to_string()).status().unwrap();
        assert!(status.success());
        self.process.wait().unwrap()
    }
}

/// Sends an order whose body is also its key.
fn send(address: &str, item: &str) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(MAX_WAIT))?;
    let len = item.len();
    write!(
        stream,
        "POST /orders HTTP/1.1\r\nhost: shop.example\r\norigin: https://shop.example\r\nauthorization: Bearer 5e55104\r\n\
         idempotency-key: {item}\r\nconnection: close\r\ncontent-length: {len}\r\n\r\n{item}"
    )?;
    Ok(stream)
}

/// Returns a keep-alive connection that has received one response.
fn idle(address: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(b"GET /orders HTTP/1.1\r\nhost: shop.example\r\n\r\n").unwrap();
    assert!(stream.read(&mut [0; 1000]).unwrap() > 0);
    stream
}

fn order(address: &str, item: &str) -> io::Result<String> {
    let mut response = String::new();
    send(address, item)?.read_to_string(&mut response)?;
    Ok(response)
}

#[test]
fn the_example_takes_each_order_once() {
    let schema = Schema::new("once");
    let shop = Shop::open(&schema, "127.0.0.1:0", 2);
    let [first, retry] = [(); 2].map(|()| order(&shop.address, "tea").unwrap());
    for response in [&first, &retry] {
        assert!(response.starts_with("HTTP/1.1 201 "), "{response}");
        assert!(response.ends_with("order 1: tea\n"), "{response}");
        assert!(response.contains("access-control-allow-origin: https://shop.example"));
        assert!(
            response.contains("access-control-expose-headers: retry-after,idempotent-replayed")
        );
    }
    assert!(
        !first.contains("\r\nidempotent-replayed")
            && retry.contains("\r\nidempotent-replayed: true")
    );
}

#[test]
fn two_servers_take_each_order_of_a_burst_once() {
    const ORDERS: usize = 60;
    let schema = Schema::new("burst");
    let shops = [(); 2].map(|()| Shop::open(&schema, "127.0.0.1:0", 2));
    let send_to_both = |number| {
        shops.each_ref().map(|shop| send(&shop.address, &format!("tea-{number}")).unwrap())
    };
    let connections: Vec<_> = (0..ORDERS).flat_map(send_to_both).collect();
    for connection in connections {
        let response = io::read_to_string(connection).unwrap();
        assert!(response.starts_with("HTTP/1.1 201 "), "{response}");
    }
    assert_eq!(schema.orders().into_values().collect::<Vec<_>>(), [1; ORDERS]);
}

/// Some clients time out and retry later, while the server is repeatedly stopped and replaced.
#[test]
fn restarts_under_load_take_each_order_once() {
    const CLIENTS: usize = 8;
    const POLL_INTERVAL: Duration = Duration::from_millis(5); // Clients poll for the new server.
    let stops = env::var("ONCEFLIGHT_STOPS").map_or(3, |stops| stops.parse().unwrap());
    let schema = Schema::new("load");
    // The port is below the ephemeral range. Otherwise a client could connect to itself while no
    // server listens.
    let mut ports = (20_000..32_000).skip(process::id() as usize % 10_000);
    let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    let free = format!("127.0.0.1:{}", ports.find(is_free).unwrap());
    let (taken, is_over) = (AtomicUsize::new(0), AtomicBool::new(false));
    let take = |item: &str| {
        let start = Instant::now();
        loop {
            assert!(start.elapsed() < MAX_WAIT, "no server accepted {item}");
            let response = order(&free, item).unwrap_or_default();
            if response.starts_with("HTTP/1.1 201 ") {
                break;
            }
            // No server is listening, or it is shutting down.
            assert!(response.is_empty() || response.contains("in-progress"), "{response}");
            thread::sleep(POLL_INTERVAL);
        }
        taken.fetch_add(1, Relaxed);
    };
    let client = |client: usize| {
        let mut left: Option<String> = None;
        for number in 0.. {
            let item = format!("{client}-{number}");
            if is_over.load(Relaxed) {
                if let Some(item) = left {
                    take(&item);
                }
                return number;
            }
            if number % 2 == 0 {
                if let Ok(mut stream) = send(&free, &item) {
                    stream.set_read_timeout(Some(10 * POLL_INTERVAL)).unwrap();
                    let _ = stream.read(&mut [0]);
                }
                left = Some(item);
            } else {
                take(&item);
                if let Some(item) = left.take() {
                    take(&item);
                }
            }
        }
        unreachable!("it has no end")
    };
    let mut shop = Shop::open(&schema, &free, 1);
    // The trigger slows orders down, so that many are in progress when a server stops.
    schema.run(
        "CREATE FUNCTION pack() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.1); RETURN NEW; END';
         CREATE TRIGGER pack BEFORE INSERT ON orders FOR EACH ROW EXECUTE FUNCTION pack()",
    );
    let mut codes = Vec::new();
    let sent: usize = thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|name| scope.spawn(move || client(name))).collect();
        for stop in 0..stops {
            let enough = taken.load(Relaxed) + 20 + stop % 7;
            let clients_are_running = || !clients.iter().any(thread::ScopedJoinHandle::is_finished);
            while taken.load(Relaxed) < enough && clients_are_running() {
                thread::sleep(POLL_INTERVAL);
            }
            let _idle = [(); 4].map(|()| idle(&free));
            codes.push(shop.stop().code());
            shop = Shop::open(&schema, &free, 1 + stop % 2);
        }
        is_over.store(true, Relaxed);
        clients.into_iter().map(|client| client.join().unwrap()).sum()
    });
    assert_eq!(codes, vec![Some(0); stops]);
    let orders = schema.orders();
    let twice: Vec<_> = orders.iter().filter(|(_, times)| **times != 1).collect();
    assert!(twice.is_empty(), "{twice:?}");
    assert_eq!(orders.len(), sent);
}

/// The guide must name the crate versions with which the example is tested.
#[test]
fn the_guide_has_the_dependencies_of_the_example() {
    let read = |path: &str| fs::read_to_string(format!("{}/{path}", env!("CARGO_MANIFEST_DIR")));
    let (guide, manifest) = (read("docs/http/axum.md").unwrap(), read("Cargo.toml").unwrap());
    let (_, crates) = guide.split_once("```toml\n[dependencies]\n").unwrap();
    for line in crates.lines().take_while(|line| !line.starts_with("```")) {
        let (name, spec) = line.split_once(" = ").unwrap();
        if name == "onceflight" {
            continue;
        }
        let is_version = |text: &&str| text.starts_with(|first: char| first.is_ascii_digit());
        let version = spec.split('"').find(is_version).expect("each crate should have a version");
        let ours = manifest.lines().any(|line| {
            line.starts_with(&format!("{name} = ")) && line.contains(&format!("\"{version}"))
        });
        assert!(ours, "{line}");
    }
}
