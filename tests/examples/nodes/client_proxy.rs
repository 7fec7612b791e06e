//! A faulty proxy between clients and nodes, with an address per node that survives restarts. It
//! duplicates requests, and drops requests and responses by closing their connection.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use parking_lot::Mutex;
use test_support::random::Random;

use super::listener::Listener;
use super::router::Addresses;

/// The probability of each fault, in percent.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientFaults {
    /// The request is not delivered.
    pub drop_request: u64,
    /// The request is delivered but its response is not.
    pub drop_response: u64,
    /// A copy of the request is also sent to a random node.
    pub duplicate: u64,
}

/// The number of times that each event occurred.
#[derive(Debug, Default)]
pub struct Counters {
    pub requests: AtomicU64,
    pub drop_request: AtomicU64,
    pub drop_response: AtomicU64,
    pub duplicate: AtomicU64,
}

pub struct ClientProxy {
    listeners: Vec<(u64, Listener)>,
    state: Arc<State>,
}

struct State {
    addresses: Addresses,
    faults: Mutex<ClientFaults>,
    random: Mutex<Random>,
    counters: Counters,
}

impl ClientProxy {
    pub fn new(nodes: &[u64], addresses: &Addresses, seed: u64) -> Self {
        let state = Arc::new(State {
            addresses: Arc::clone(addresses),
            faults: Mutex::default(),
            random: Mutex::new(Random(seed)),
            counters: Counters::default(),
        });
        let listeners = nodes.iter().map(|&node| (node, open(node, &state))).collect();
        Self { listeners, state }
    }

    /// Returns the address at which clients reach each node.
    pub fn endpoints(&self) -> Vec<(u64, SocketAddr)> {
        self.listeners.iter().map(|(node, listener)| (*node, listener.address())).collect()
    }

    pub fn set(&self, faults: ClientFaults) {
        *self.state.faults.lock() = faults;
    }

    pub fn counters(&self) -> &Counters {
        &self.state.counters
    }
}

fn open(node: u64, state: &Arc<State>) -> Listener {
    let state = Arc::clone(state);
    // Any error closes the client's connection, which the client handles by retrying.
    Listener::spawn(move |client| _ = state.serve(node, client))
}

impl State {
    fn serve(&self, node: u64, mut client: TcpStream) -> io::Result<()> {
        let mut requests_in = BufReader::new(client.try_clone()?);
        let mut upstream = None;
        loop {
            let mut request = String::new();
            if requests_in.read_line(&mut request)? == 0 {
                return Ok(());
            }
            count(&self.counters.requests);
            let (drop_request, drop_response, duplicate) = self.choose_faults();
            if drop_request {
                count(&self.counters.drop_request);
                return Ok(());
            }
            if let Some(other) = duplicate {
                count(&self.counters.duplicate);
                let request = request.clone();
                thread::spawn(move || round_trip(&mut connect(other)?, &request));
            }
            if upstream.is_none() {
                upstream = Some(connect(self.address(node)?)?);
            }
            let Some(connection) = &mut upstream else { continue };
            let response = round_trip(connection, &request)?;
            if drop_response {
                count(&self.counters.drop_response);
                return Ok(());
            }
            client.write_all(response.as_bytes())?;
        }
    }

    /// Decides whether to drop the request, whether to drop the response, and where to send a copy.
    fn choose_faults(&self) -> (bool, bool, Option<SocketAddr>) {
        let faults = *self.faults.lock();
        let mut random = self.random.lock();
        let addresses = self.addresses.lock();
        let other = addresses.values().nth(random.index(addresses.len().max(1))).copied();
        let duplicate = random.percent(faults.duplicate);
        (
            random.percent(faults.drop_request),
            random.percent(faults.drop_response),
            other.filter(|_| duplicate),
        )
    }

    fn address(&self, node: u64) -> io::Result<SocketAddr> {
        self.addresses.lock().get(&node).copied().ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

fn connect(address: SocketAddr) -> io::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    Ok(BufReader::new(stream))
}

fn round_trip(connection: &mut BufReader<TcpStream>, request: &str) -> io::Result<String> {
    connection.get_mut().write_all(request.as_bytes())?;
    let mut response = String::new();
    if connection.read_line(&mut response)? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(response)
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
