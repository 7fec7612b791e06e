//! Counts the round trips to the server for a flight, a replay, and a follower in the leader's
//! process.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use onceflight::IdempotencyTable;
use onceflight::idempotency::Begin;
use onceflight::store::Response;

use super::unique_keys::UniqueKeys;
use super::{Backend, RESPONSE, STATUS, library};
use crate::report::{Report, Table};
use crate::rounds::{self, Sample};

/// Number of flights or replays to average over.
const COUNTED: usize = 100;
const FOLLOWERS: u64 = 64;

pub fn run(report: &mut Report, backend: &Backend, unique_keys: &UniqueKeys) {
    let (url, trips) = start_counting_proxy(&backend.url);
    let proxied = Backend { url, ..*backend };
    let mut contestants = proxied.contestants(1);
    let names = contestants.iter().map(|(name, _)| *name).collect();
    let rounds = rounds::take(1, 1, names, |contestant| {
        let client = &mut contestants[contestant].1[0];
        // Warm up, so that connecting and preparing statements are not counted.
        let known = unique_keys.key();
        client.flight(&known);
        client.replay(&known);
        trips.store(0, Ordering::Relaxed);
        let each = |run_once: &mut dyn FnMut()| {
            (0..COUNTED).for_each(|_| run_once());
            trips.swap(0, Ordering::Relaxed) as f64 / COUNTED as f64
        };
        let flight = each(&mut || client.flight(&unique_keys.key()));
        Sample { figures: vec![flight, each(&mut || client.replay(&known))], noise: 0.0 }
    });
    for (figure, operation) in ["flight", "replay"].into_iter().enumerate() {
        report_trips(report, &rounds, backend, operation, figure);
    }
    let table = library::table(&proxied.url);
    let rounds = rounds::take(1, 1, vec!["onceflight"], |_| {
        let led = |followers| {
            trips.store(0, Ordering::Relaxed);
            followed(&table, followers, unique_keys);
            trips.load(Ordering::Relaxed) as f64
        };
        // The first flight is a warm-up.
        let [_, alone, followed] = [0, 0, FOLLOWERS].map(led);
        Sample { figures: vec![(followed - alone) / FOLLOWERS as f64], noise: 0.0 }
    });
    report_trips(report, &rounds, backend, "follower", 0);
}

fn report_trips(
    report: &mut Report,
    rounds: &rounds::Rounds,
    backend: &Backend,
    operation: &str,
    figure: usize,
) {
    let benchmark = format!("{}-{operation}-trips", backend.name);
    let title = format!("{}: round trips of a {operation}", backend.name);
    let (unit, against) = ("trips", &[][..]);
    let table =
        Table { benchmark: &benchmark, title: &title, unit, threads: 1, n: 0, figure, against };
    report.table(rounds, &table);
}

/// Runs one flight with the given number of followers in this process.
fn followed(table: &IdempotencyTable, followers: u64, unique_keys: &UniqueKeys) {
    let key = unique_keys.key();
    let Ok(Begin::Lead(lead)) = table.begin(key) else { panic!("failed to lead a new key") };
    thread::scope(|scope| {
        for _ in 0..followers {
            scope.spawn(|| assert!(matches!(table.begin(key), Ok(Begin::Shared(_)))));
        }
        while table.stats().waiting < followers {
            // Poll, because no event signals that a follower is waiting.
            thread::sleep(Duration::from_millis(1));
        }
        lead.complete(Response::new(STATUS, &RESPONSE)).expect("complete");
    });
}

/// Starts a counting proxy for the server, and returns its URL and the round-trip counter.
fn start_counting_proxy(url: &str) -> (String, Arc<AtomicU64>) {
    let authority = url.split('/').nth(2).expect("a URL with a server");
    let server = authority.rsplit('@').next().unwrap_or_default().to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("its number").port();
    let trips = Arc::new(AtomicU64::new(0));
    let proxied = url.replacen(&server, &format!("127.0.0.1:{port}"), 1);
    let counted = Arc::clone(&trips);
    // The proxy runs until the process exits.
    thread::spawn(move || {
        for client in listener.incoming() {
            let (client, server) = (client?, TcpStream::connect(&server)?);
            forward(client, server, &counted)?;
        }
        io::Result::Ok(())
    });
    (proxied, trips)
}

/// Forwards a connection. A round trip starts whenever the client sends after the server has
/// responded.
fn forward(client: TcpStream, server: TcpStream, trips: &Arc<AtomicU64>) -> io::Result<()> {
    let responded = Arc::new(AtomicBool::new(true));
    let (to_client, to_server) = (client.try_clone()?, server.try_clone()?);
    to_client.set_nodelay(true)?;
    to_server.set_nodelay(true)?;
    let (has_responded, trips) = (Arc::clone(&responded), Arc::clone(trips));
    thread::spawn(move || {
        copy(client, to_server, || {
            trips.fetch_add(
                u64::from(has_responded.swap(false, Ordering::SeqCst)),
                Ordering::SeqCst,
            );
        })
    });
    thread::spawn(move || copy(server, to_client, || responded.store(true, Ordering::SeqCst)));
    Ok(())
}

fn copy(mut from: TcpStream, mut to: TcpStream, seen: impl Fn()) -> io::Result<()> {
    let mut buffer = [0; 16 << 10];
    loop {
        let read = from.read(&mut buffer)?;
        if read == 0 {
            return to.shutdown(std::net::Shutdown::Both);
        }
        seen();
        to.write_all(&buffer[..read])?;
    }
}
