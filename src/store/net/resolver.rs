//! Resolves host names within a deadline.
//!
//! The system's resolver has no timeout, so each lookup runs on its own thread, which may outlive its
//! caller. Once a name has [`MAX_LOOKUPS`] threads, further callers share its newest lookup. A silent
//! name server therefore costs few threads, and delays no other name.
//!
//! Lock order: both locks are leaves.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Instant;

use super::hosts::Address;
use crate::platform::sync::{Condvar, Mutex, StaticMutex, static_mutex};
use crate::platform::{clock, signals};

/// The number of concurrent lookups of one name. With a single one, a lost packet would delay every
/// connection.
const MAX_LOOKUPS: usize = 16;

/// The unfinished lookups, oldest first. The child of a fork starts with none.
static RUNNING: StaticMutex<Vec<Arc<Lookup>>> = static_mutex!(Vec::new());

/// Returns the socket addresses of a host.
pub(in crate::store) fn resolve(
    host: &str,
    port: u16,
    deadline: Instant,
) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![(address, port).into()]);
    }
    Lookup::start_or_join(Address { host: host.to_owned(), port }).wait(deadline)
}

/// Callers wait on a condvar. A channel would allocate a handle for the calling thread, which
/// Valgrind reports as leaked if that is the main thread of a C program.
struct Lookup {
    target: Address,
    result: Mutex<Option<Result<Vec<SocketAddr>, Arc<io::Error>>>>,
    finished: Condvar,
}

impl Lookup {
    fn start_or_join(target: Address) -> Arc<Self> {
        let mut running = RUNNING.lock();
        let last_allowed =
            running.iter().filter(|lookup| lookup.target == target).nth(MAX_LOOKUPS - 1);
        if let Some(newest) = last_allowed {
            return Arc::clone(newest);
        }
        let lookup = Arc::new(Self { target, result: Mutex::new(None), finished: Condvar::new() });
        running.push(Arc::clone(&lookup));
        drop(running);
        let background = Arc::clone(&lookup);
        if signals::spawn("onceflight-dns", move || background.run()).is_err() {
            // A process that can start no thread must still reconnect, so it forgoes the deadline.
            lookup.run();
        }
        lookup
    }

    fn run(&self) {
        let found = (&*self.target.host, self.target.port).to_socket_addrs();
        RUNNING.lock().retain(|lookup| !std::ptr::eq(&raw const **lookup, self));
        *self.result.lock() = Some(found.map(Iterator::collect).map_err(Arc::new));
        self.finished.notify_all();
    }

    fn wait(&self, deadline: Instant) -> io::Result<Vec<SocketAddr>> {
        let deadline = clock::from_now(deadline.saturating_duration_since(Instant::now()));
        let mut result = self.result.lock();
        while result.is_none() && !clock::passed(deadline) {
            result = self.finished.wait(result, deadline);
        }
        match result.clone() {
            Some(found) => found.map_err(|error| io::Error::new(error.kind(), error)),
            // The stores would report `TimedOut` as a server that does not respond.
            None => Err(io::Error::other("its name could not be resolved in time")),
        }
    }
}
