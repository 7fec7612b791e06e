//! `examples/axum.rs`, which `docs/guides/axum.md` links to: a whole service, run as a program.
//!
//! `ONCEFLIGHT_STOPS` says how often it is stopped under load (default: 3).

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{env, fs, process, thread};

use postgres::{Client, NoTls};

use crate::example;
use crate::support::PATIENCE;

/// A schema of a test's own, dropped with what is in it.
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

    /// How often each order was taken.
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
    /// `cores`: as many as its machine seems to have.
    fn open(schema: &Schema, address: &str, cores: usize) -> Self {
        let mut program = Command::new(example::build("axum"));
        program.env("DATABASE_URL", schema.url()).env("ADDRESS", address).stdout(Stdio::piped());
        program.env("TOKIO_WORKER_THREADS", cores.to_string());
        let mut process = program.spawn().unwrap();
        let mut line = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let address = line.trim_end().strip_prefix("listening on ").expect("an address").into();
        Self { process, address }
    }

    /// As an update does.
    fn stop(mut self) -> ExitStatus {
        let told = Command::new("kill").arg(self.process.id().to_string()).status().unwrap();
        assert!(told.success());
        self.process.wait().unwrap()
    }
}

/// An order with the key that it is.
fn send(address: &str, what: &str) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let len = what.len();
    write!(
        stream,
        "POST /orders HTTP/1.1\r\nhost: shop.example\r\norigin: https://shop.example\r\nauthorization: Bearer 5e55104\r\n\
         idempotency-key: {what}\r\nconnection: close\r\ncontent-length: {len}\r\n\r\n{what}"
    )?;
    Ok(stream)
}

/// A connection that has been answered, and stays open.
fn idle(address: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(b"GET /orders HTTP/1.1\r\nhost: shop.example\r\n\r\n").unwrap();
    assert!(stream.read(&mut [0; 1000]).unwrap() > 0);
    stream
}

fn order(address: &str, what: &str) -> io::Result<String> {
    let mut response = String::new();
    send(address, what)?.read_to_string(&mut response)?;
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

/// Some clients lose patience, and come again later. The server is stopped in the midst of all that, and a new one takes its place.
#[test]
fn a_server_that_is_updated_under_load_takes_each_order_once() {
    const CLIENTS: usize = 8;
    const A_MOMENT: Duration = Duration::from_millis(5); // nothing tells them when a server is there
    let stops = env::var("ONCEFLIGHT_STOPS").map_or(3, |stops| stops.parse().unwrap());
    let schema = Schema::new("load");
    // Below those that clients are given: one that calls while no server is there could meet itself.
    let mut ports = (20_000..32_000).skip(process::id() as usize % 10_000);
    let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    let free = format!("127.0.0.1:{}", ports.find(is_free).unwrap());
    let (taken, is_over) = (AtomicUsize::new(0), AtomicBool::new(false));
    let take = |what: &str| {
        let start = Instant::now();
        loop {
            assert!(start.elapsed() < PATIENCE, "nobody takes {what}");
            let response = order(&free, what).unwrap_or_default();
            if response.starts_with("HTTP/1.1 201 ") {
                break;
            }
            // Nobody is there, or it goes away.
            assert!(response.is_empty() || response.contains("in-progress"), "{response}");
            thread::sleep(A_MOMENT);
        }
        taken.fetch_add(1, Relaxed);
    };
    let client = |client: usize| {
        let mut left: Option<String> = None;
        for number in 0.. {
            let what = format!("{client}-{number}");
            if is_over.load(Relaxed) {
                if let Some(what) = left {
                    take(&what);
                }
                return number;
            }
            if number % 2 == 0 {
                if let Ok(mut stream) = send(&free, &what) {
                    stream.set_read_timeout(Some(10 * A_MOMENT)).unwrap();
                    let _ = stream.read(&mut [0]);
                }
                left = Some(what);
            } else {
                take(&what);
                if let Some(what) = left.take() {
                    take(&what);
                }
            }
        }
        unreachable!("it has no end")
    };
    let mut shop = Shop::open(&schema, &free, 1);
    // So that many orders are in progress when a server stops.
    schema.run(
        "CREATE FUNCTION pack() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.1); RETURN NEW; END';
         CREATE TRIGGER pack BEFORE INSERT ON orders FOR EACH ROW EXECUTE FUNCTION pack()",
    );
    let mut codes = Vec::new();
    let sent: usize = thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|name| scope.spawn(move || client(name))).collect();
        for stop in 0..stops {
            let enough = taken.load(Relaxed) + 20 + stop % 7;
            let all_are_well = || !clients.iter().any(thread::ScopedJoinHandle::is_finished);
            while taken.load(Relaxed) < enough && all_are_well() {
                thread::sleep(A_MOMENT);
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

/// The guide names the versions of the crates that the program runs with here.
#[test]
fn the_guide_has_the_dependencies_of_the_example() {
    let read = |path: &str| fs::read_to_string(format!("{}/{path}", env!("CARGO_MANIFEST_DIR")));
    let (guide, manifest) = (read("docs/guides/axum.md").unwrap(), read("Cargo.toml").unwrap());
    let (_, crates) = guide.split_once("```toml\n[dependencies]\n").unwrap();
    for line in crates.lines().take_while(|line| !line.starts_with("```")) {
        let (name, said) = line.split_once(" = ").unwrap();
        let Some(version) =
            said.split('"').find(|it| it.starts_with(|it: char| it.is_ascii_digit()))
        else {
            assert_eq!(name, "onceflight");
            continue;
        };
        let ours = manifest.lines().any(|line| {
            line.starts_with(&format!("{name} = ")) && line.contains(&format!("\"{version}"))
        });
        assert!(ours, "{line}");
    }
}
