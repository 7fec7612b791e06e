//! The registry of open connections, which enforces their limit and shuts them down.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::select;
use parking_lot::{Condvar, Mutex};
use tokio::sync::watch;

use super::client::{Client, FIRST_REQUEST_TIMEOUT, TICK};

/// The keep-alive timeout while other clients wait for a slot. Most load balancers close idle
/// connections sooner.
const KEEP_ALIVE_WHEN_FULL: Duration = Duration::from_secs(75);

/// The maximum number of connections.
#[derive(Clone, Copy, Debug)]
pub enum ConnectionLimit {
    /// A configured limit. Further clients wait until a connection closes.
    Fixed(usize),
    /// The limit from the number of file descriptors. Idle connections are closed to admit new
    /// ones.
    Files(usize),
}

pub struct Connections {
    capacity: ConnectionLimit,
    stopping: watch::Sender<bool>,
    /// The number of listeners that have accepted a client and are waiting for a slot.
    waiting: AtomicUsize,
    /// Signals that a slot may be free, because a connection has closed or become idle.
    freed: watch::Sender<()>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    next: u64,
    open: BTreeMap<u64, Arc<Client>>,
    listeners: usize,
    /// Whether the current shortage has been logged.
    has_warned: bool,
}

impl Connections {
    pub fn new(capacity: ConnectionLimit, listeners: usize) -> Self {
        Self {
            capacity,
            stopping: watch::Sender::new(false),
            waiting: AtomicUsize::new(0),
            freed: watch::Sender::new(()),
            state: Mutex::new(State { listeners, ..State::default() }),
            changed: Condvar::new(),
        }
    }

    /// Waits for a slot. If the server is stopping, a client that has already been accepted gets a
    /// slot even above the limit.
    pub async fn enter(self: &Arc<Self>, address: IpAddr, is_secure: bool) -> ConnectionSlot {
        if let Some(slot) = self.try_enter(address, is_secure) {
            return slot;
        }
        self.waiting.fetch_add(1, SeqCst);
        // The receiver retains a signal until it is read, so no wakeup is lost.
        let mut freed = self.freed.subscribe();
        let slot = loop {
            if let Some(slot) = self.try_enter(address, is_secure) {
                break slot;
            }
            // `self` owns the sender, so this cannot fail.
            let _ = select(pin!(freed.changed()), pin!(self.stopped())).await;
        };
        self.waiting.fetch_sub(1, SeqCst);
        slot
    }

    fn try_enter(self: &Arc<Self>, address: IpAddr, is_secure: bool) -> Option<ConnectionSlot> {
        let (ConnectionLimit::Fixed(max) | ConnectionLimit::Files(max)) = self.capacity;
        let mut state = self.state.lock();
        if state.open.len() >= max && !*watch::Sender::borrow(&self.stopping) {
            if matches!(self.capacity, ConnectionLimit::Files(_)) {
                state.evict(max);
            }
            return None;
        }
        if state.open.len() < max - max / 8 {
            state.has_warned = false;
        }
        state.next += 1;
        let id = state.next;
        let client = Arc::new(Client::new(address, is_secure));
        state.open.insert(id, Arc::clone(&client));
        Some(ConnectionSlot { id, client, connections: Arc::clone(self) })
    }

    /// Returns the number of open connections.
    pub fn count(&self) -> usize {
        self.state.lock().open.len()
    }

    /// Calls `Client::tick` on all clients at a fixed interval. This never returns.
    pub async fn run_ticker(self: Arc<Self>) {
        loop {
            tokio::time::sleep(TICK).await;
            self.state.lock().open.values().for_each(|client| client.tick());
            if self.waiting.load(SeqCst) > 0 {
                self.state.lock().open.values().for_each(|client| {
                    if client.is_idle_for(KEEP_ALIVE_WHEN_FULL) && !client.is_tunnel() {
                        client.dismiss();
                    }
                });
                // Some connections may now have been idle for long enough to be evicted.
                self.freed.send_replace(());
            }
        }
    }

    /// Completes when the server starts to shut down.
    pub async fn stopped(&self) {
        // `self` owns the sender, so this cannot fail.
        let _ = self.stopping.subscribe().wait_for(|stopping| *stopping).await;
    }

    pub fn listener_closed(&self) {
        self.state.lock().listeners -= 1;
        self.changed.notify_all();
    }

    /// Stops accepting, waits for the listeners to close, and dismisses all clients.
    pub fn stop(&self) {
        self.stopping.send_replace(true);
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| state.listeners > 0);
        state.open.values().for_each(|client| client.dismiss());
    }

    /// Dismisses the current clients, and waits up to `max` for them to disconnect. New clients are
    /// still accepted.
    pub fn dismiss_current(&self, max: Duration) {
        let mut state = self.state.lock();
        let latest = state.next;
        state.open.values().for_each(|client| client.dismiss());
        let has_earlier_clients =
            |state: &mut State| state.open.range(..=latest).any(|(_, client)| !client.is_tunnel());
        self.changed.wait_while_for(&mut state, has_earlier_clients, max);
    }

    /// Waits up to `max` for all connections to close, and returns the number that remain.
    pub fn drain(&self, max: Duration) -> usize {
        let mut state = self.state.lock();
        // Upgraded connections such as WebSockets are not waited for, because they can stay open
        // indefinitely.
        let remaining = |state: &State| state.open.values().filter(|it| !it.is_tunnel()).count();
        self.changed.wait_while_for(&mut state, |state| remaining(state) > 0, max);
        remaining(&state)
    }
}

impl State {
    /// Asks some connections to close. Connections that have sent no request are chosen first. Idle
    /// connections come next, starting with the oldest. Busy connections come last, and close after
    /// their response. Upgraded connections are never chosen, because they would not close.
    fn evict(&mut self, max: usize) {
        if !self.has_warned {
            self.has_warned = true;
            log::warn!(
                "{max} clients are connected, which leaves only the file descriptors reserved for \
                 the backend and the store, so idle clients are being disconnected. Raise the \
                 limit with ulimit -n, or LimitNOFILE in systemd"
            );
        }
        let matching = |is_busy: bool, has_requested: bool| {
            let clients = self.open.values().filter(|it| !it.is_dismissed() && !it.is_tunnel());
            let is_new =
                |it: &Client| !it.has_requested() && !it.is_idle_for(FIRST_REQUEST_TIMEOUT);
            clients.filter(move |it| {
                it.is_busy() == is_busy && it.has_requested() == has_requested && !is_new(it)
            })
        };
        let unused = matching(false, false);
        let idle = matching(false, true);
        let busy = matching(true, true);
        unused.chain(idle).chain(busy).take(1 + max / 64).for_each(|client| client.dismiss());
    }
}

/// A connection's slot, which is released on drop, including during a panic.
pub struct ConnectionSlot {
    id: u64,
    pub client: Arc<Client>,
    connections: Arc<Connections>,
}

impl ConnectionSlot {
    /// Marks the connection as upgraded to another protocol.
    pub fn become_tunnel(&self) {
        self.client.become_tunnel();
        // Taking the lock ensures that `drain` either gets the notification or already sees this
        // client as a tunnel.
        drop(self.connections.state.lock());
        self.connections.changed.notify_all();
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.connections.state.lock().open.remove(&self.id);
        self.connections.freed.send_replace(());
        self.connections.changed.notify_all();
    }
}

/// A guard that marks a request as in progress. It is dropped when the response ends or the client
/// disconnects.
pub struct RequestGuard<P: Borrow<ConnectionSlot>>(pub P);

impl<P: Borrow<ConnectionSlot>> Drop for RequestGuard<P> {
    fn drop(&mut self) {
        let ConnectionSlot { client, connections, .. } = self.0.borrow();
        client.end_response();
        // Both sides use `SeqCst`, so no wakeup is lost: either this check sees the waiting
        // listener, or the listener sees that this client is idle.
        if connections.waiting.load(SeqCst) > 0 && !client.is_busy() {
            connections.freed.send_replace(());
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// A tunnel ignores dismissal, so choosing one would never free a slot.
    #[test]
    fn tunnel_is_not_evicted() {
        let connections = Arc::new(Connections::new(ConnectionLimit::Files(2), 1));
        let enter = || connections.try_enter([127, 0, 0, 1].into(), false);
        let tunnel = enter().unwrap();
        let idle = enter().unwrap();
        tunnel.become_tunnel();
        assert!(enter().is_none());
        assert!(!idle.client.is_dismissed(), "its first request may be in flight");
        for _ in 0..=FIRST_REQUEST_TIMEOUT.as_millis() / TICK.as_millis() {
            idle.client.tick();
        }
        assert!(enter().is_none());
        assert_eq!((tunnel.client.is_dismissed(), idle.client.is_dismissed()), (false, true));
    }

    /// Otherwise the client's connection would be reset with a request in flight.
    #[tokio::test]
    async fn waiting_client_is_admitted_when_the_server_stops() {
        let connections = Arc::new(Connections::new(ConnectionLimit::Fixed(1), 0));
        let enter = || connections.enter([127, 0, 0, 1].into(), false);
        let _first = enter().await;
        let mut second = pin!(enter());
        assert!(second.as_mut().now_or_never().is_none());
        connections.stop();
        let _second = second.await;
        assert_eq!(connections.count(), 2);
    }
}
