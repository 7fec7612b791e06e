//! A faulty network between the nodes, which drops, delays, duplicates and reorders frames and can
//! cut links.
//!
//! A frame's faults are determined by the seed, the link and the frame's position on it. The timing
//! of frames depends on the processes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io::{BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use test_support::random::Random;

use super::listener::Listener;
use super::net::{HELLO, read_frame, write_frame};

/// The probability of each fault in percent, and the maximum delay.
#[derive(Clone, Copy, Debug, Default)]
pub struct NetworkFaults {
    pub lost: u64,
    pub doubled: u64,
    pub delayed: u64,
    pub delay_ms: u64,
}

/// The number of times that each event occurred.
#[derive(Debug, Default)]
pub struct Counters {
    pub carried: AtomicU64,
    pub lost: AtomicU64,
    pub doubled: AtomicU64,
    pub delayed: AtomicU64,
    /// Frames delivered after one that was sent later.
    pub overtaken: AtomicU64,
    /// Frames dropped because their link was cut.
    pub cut: AtomicU64,
}

#[derive(Default)]
struct State {
    faults: Mutex<NetworkFaults>,
    /// The links that are cut, as `(from, to)`.
    cuts: Mutex<Vec<(u64, u64)>>,
    counters: Counters,
}

/// The address of each running node.
pub type Addresses = Arc<Mutex<BTreeMap<u64, SocketAddr>>>;

pub struct Router {
    state: Arc<State>,
    /// The listener through which `from` reaches `to`.
    links: BTreeMap<(u64, u64), Listener>,
}

impl Router {
    /// Creates links between all pairs of `nodes`.
    pub fn new(nodes: &[u64], addresses: &Addresses, seed: u64) -> Self {
        let state = Arc::new(State::default());
        let mut links = BTreeMap::new();
        for &from in nodes {
            for &to in nodes.iter().filter(|to| **to != from) {
                let link = Link {
                    ends: (from, to),
                    state: Arc::clone(&state),
                    addresses: Arc::clone(addresses),
                };
                let random = Random(seed ^ (from << 8 | to) << 48);
                links.insert((from, to), link.listen(random));
            }
        }
        Self { state, links }
    }

    /// Returns the address at which `from` reaches `to`, which is stable across restarts.
    pub fn address(&self, from: u64, to: u64) -> SocketAddr {
        self.links[&(from, to)].address()
    }

    pub fn set(&self, faults: NetworkFaults) {
        *self.state.faults.lock() = faults;
    }

    /// Cuts these links and restores all others.
    pub fn cut(&self, links: impl IntoIterator<Item = (u64, u64)>) {
        *self.state.cuts.lock() = links.into_iter().collect();
    }

    pub fn counters(&self) -> &Counters {
        &self.state.counters
    }
}

struct Link {
    ends: (u64, u64),
    state: Arc<State>,
    addresses: Addresses,
}

const IDLE_WAIT: Duration = Duration::from_hours(24);

/// A frame with its delivery time and its position on the link.
type Delivery = Reverse<(Instant, u64, Vec<u8>)>;

impl Link {
    fn listen(self, random: Random) -> Listener {
        let (sender, deliveries) = mpsc::channel();
        let generator = Mutex::new((random, 0));
        let link = Arc::new(self);
        let deliverer = Arc::clone(&link);
        thread::spawn(move || deliverer.deliver(&deliveries));
        Listener::spawn(move |stream| link.read(stream, &sender, &generator))
    }

    /// Reads frames from one connection until it closes.
    fn read(&self, stream: TcpStream, sender: &Sender<Delivery>, generator: &Mutex<(Random, u64)>) {
        let mut stream = BufReader::new(stream);
        let mut hello = [0; HELLO.len()];
        if stream.read_exact(&mut hello).is_err() {
            return;
        }
        assert_eq!(hello, HELLO, "only nodes connect here");
        while let Ok(frame) = read_frame(&mut stream) {
            let mut generator = generator.lock();
            for delivery in self.schedule(frame, &mut generator) {
                let _ = sender.send(delivery);
            }
        }
    }

    /// Returns the deliveries of a frame: none, one or two, each possibly delayed.
    fn schedule(&self, frame: Vec<u8>, (random, number): &mut (Random, u64)) -> Vec<Delivery> {
        let faults = *self.state.faults.lock();
        let counters = &self.state.counters;
        *number += 1;
        // Always consume the same number of random values, so that the fault settings do not affect
        // later frames.
        let [lost, doubled, delayed] =
            [faults.lost, faults.doubled, faults.delayed].map(|part| random.percent(part));
        let delays = [(); 2].map(|()| Duration::from_millis(random.within(0..faults.delay_ms + 1)));
        count(&counters.carried);
        if lost {
            count(&counters.lost);
            return Vec::new();
        }
        let mut due = Instant::now();
        if delayed {
            count(&counters.delayed);
            due += delays[0];
        }
        let mut deliveries = Vec::new();
        if doubled {
            count(&counters.doubled);
            deliveries.push(Reverse((due + delays[1], *number, frame.clone())));
        }
        deliveries.push(Reverse((due, *number, frame)));
        deliveries
    }

    /// Delivers frames as they become due, on a separate connection.
    fn deliver(&self, deliveries: &Receiver<Delivery>) {
        let (from, to) = self.ends;
        let mut waiting: BinaryHeap<Delivery> = BinaryHeap::new();
        let mut connection = None;
        let mut latest = 0;
        loop {
            let due = waiting.peek().map(|Reverse((due, ..))| *due);
            match deliveries
                .recv_timeout(due.map_or(IDLE_WAIT, |due| due - Instant::now().min(due)))
            {
                Ok(delivery) => waiting.push(delivery),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            while waiting.peek().is_some_and(|Reverse((due, ..))| *due <= Instant::now()) {
                let Some(Reverse((_, number, frame))) = waiting.pop() else { break };
                if self.state.cuts.lock().contains(&(from, to)) {
                    count(&self.state.counters.cut);
                    continue;
                }
                if number < latest {
                    count(&self.state.counters.overtaken);
                }
                latest = latest.max(number);
                let at = self.addresses.lock().get(&to).copied();
                connection = forward(connection, at, &frame);
            }
        }
    }
}

/// Forwards a frame, or drops it if the node is not running.
fn forward(
    connection: Option<(SocketAddr, TcpStream)>,
    to: Option<SocketAddr>,
    frame: &[u8],
) -> Option<(SocketAddr, TcpStream)> {
    let to = to?;
    let mut stream = match connection {
        Some((address, stream)) if address == to => stream,
        _ => {
            let mut stream = TcpStream::connect(to).ok()?;
            stream.set_nodelay(true).ok()?;
            // A suspended node must not block the network indefinitely.
            stream.set_write_timeout(Some(Duration::from_secs(1))).ok()?;
            stream.write_all(&HELLO).ok()?;
            stream
        }
    };
    write_frame(&mut stream, frame).ok()?;
    Some((to, stream))
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
