//! A fault-injecting TCP proxy, which lets one test freeze or cut off a server that others share.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::Duration;

/// Forwards connections to one server.
pub struct Proxy {
    address: SocketAddr,
    state: Arc<State>,
}

/// MySQL's `COM_QUIT` packet. It has no reply, so it is neither forwarded nor counted.
const FAREWELL: [u8; 5] = [1, 0, 0, 0, 1];

#[derive(Default)]
struct State {
    inner: Mutex<Inner>,
    thawed: Condvar,
}

#[derive(Default)]
struct Inner {
    /// Whether requests are held back.
    frozen: bool,
    /// Whether replies are held back.
    mute: bool,
    /// The number of messages sent to the server.
    asked: u64,
    /// The number of oldest streams that no longer forward anything.
    forgotten: usize,
    /// The message count at which all existing streams stop forwarding.
    forget_at: Option<u64>,
    /// The connections that hold a message which the server has neither answered nor closed.
    owed: HashSet<usize>,
    /// Whether new connections are refused too.
    closed: bool,
    streams: Vec<TcpStream>,
    /// The target of new connections.
    server: String,
    /// The number of connected clients.
    connections: usize,
    /// If set, the link is throttled and buffers this many bytes.
    slow: Option<usize>,
}

impl Proxy {
    /// The rate of a throttled link in bytes per second.
    pub const SLOW: usize = 160 << 10;

    fn before(server: String) -> Self {
        let listener = listen();
        // A real network buffers little, whereas loopback would accept megabytes at once.
        #[cfg(feature = "servers")]
        socket2::SockRef::from(&listener).set_recv_buffer_size(32 << 10).expect("a socket");
        let address = listener.local_addr().expect("its address");
        let state = Arc::<State>::default();
        state.inner.lock().expect("the state").server = server;
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            // The loop ends with the process, or when `drop` connects one last time.
            for client in listener.incoming().flatten() {
                if shared.inner.lock().expect("the state").closed {
                    return;
                }
                let server = shared.inner.lock().expect("the state").server.clone();
                let Ok(server) = TcpStream::connect(&*server) else { continue };
                shared.carry(&client, &server, Way::There);
                shared.carry(&server, &client, Way::Back);
            }
        });
        Self { address, state }
    }

    /// Starts a proxy for each server of a URL, and returns them with the rewritten URL.
    pub fn before_all(url: &str) -> (Vec<Self>, String) {
        let (scheme, rest) = url.split_once("://").expect("a URL");
        let (servers, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (user, servers) =
            servers.rsplit_once('@').map_or((None, servers), |(u, s)| (Some(u), s));
        let proxies: Vec<_> =
            servers.split(',').map(|server| Self::before(server.into())).collect();
        let through: Vec<_> = proxies.iter().map(|proxy| proxy.address.to_string()).collect();
        let user = user.map_or(String::new(), |user| format!("{user}@"));
        let url = format!("{scheme}://{user}{}{path}", through.join(","));
        (proxies, url)
    }

    /// Stops forwarding in both directions. Connections stay open, and new ones are accepted.
    pub fn freeze(&self) {
        let mut inner = self.state.inner.lock().expect("the state");
        (inner.frozen, inner.mute) = (true, true);
    }

    /// Throttles the link with a small buffer, so that the sender can observe the progress.
    pub fn slow_down(&self) {
        self.state.inner.lock().expect("the state").slow = Some(0);
    }

    /// Throttles the link but accepts all data immediately, which hides the progress from the
    /// sender.
    pub fn slow_down_as_a_tunnel(&self) {
        self.state.inner.lock().expect("the state").slow = Some(4 << 20);
    }

    /// Sends new connections to another server.
    #[allow(dead_code, reason = "for tests/crash")]
    pub fn lead_to(&self, server: &str) {
        self.state.inner.lock().expect("the state").server = server.into();
    }

    pub fn connections(&self) -> usize {
        self.state.inner.lock().expect("the state").connections
    }

    /// Forwards requests but holds back replies.
    pub fn mute(&self) {
        self.state.inner.lock().expect("the state").mute = true;
    }

    /// Silently drops existing connections, as a firewall does. New connections work.
    pub fn forget(&self) {
        let mut inner = self.state.inner.lock().expect("the state");
        inner.forgotten = inner.streams.len();
    }

    /// Like `forget`, after the given number of further messages.
    pub fn forget_after(&self, messages: u64) {
        let mut inner = self.state.inner.lock().expect("the state");
        inner.forget_at = Some(inner.asked + messages);
    }

    /// Delivers the messages that dropped streams held back, waits until the server has answered or
    /// closed each, and returns their number. Over TLS, `COM_QUIT` is counted too and gets no
    /// reply.
    pub fn deliver(&self) -> usize {
        let mut inner = self.state.inner.lock().expect("the state");
        let held_up = inner.owed.len();
        (inner.forgotten, inner.forget_at) = (0, None);
        self.state.thawed.notify_all();
        drop(self.state.thawed.wait_while(inner, |inner| !inner.owed.is_empty()));
        held_up
    }

    /// Resumes forwarding, including data that was held back.
    pub fn thaw(&self) {
        let mut inner = self.state.inner.lock().expect("the state");
        (inner.frozen, inner.mute) = (false, false);
        self.state.thawed.notify_all();
    }

    /// Returns the number of messages sent to the server.
    pub fn asked(&self) -> u64 {
        self.state.inner.lock().expect("the state").asked
    }

    /// Closes all connections, but accepts new ones.
    pub fn cut(&self) {
        for stream in self.state.inner.lock().expect("the state").streams.drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Closes all connections and refuses new ones.
    pub fn close(&self) {
        self.state.inner.lock().expect("the state").closed = true;
        self.cut();
        self.thaw();
        // The listener exits after accepting one more connection.
        while TcpStream::connect(self.address).is_ok() {
            thread::yield_now();
        }
    }
}

/// Listens on a free port below the ephemeral range. Otherwise a client of a stopped server could
/// be assigned that server's port and connect to itself.
pub fn listen() -> TcpListener {
    let port = 23_000 + RandomState::new().hash_one(0) % 6_000;
    let address = (Ipv4Addr::LOCALHOST, u16::try_from(port).expect("a small number"));
    TcpListener::bind(address).unwrap_or_else(|_| listen())
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.close();
    }
}

#[derive(Clone, Copy)]
enum Way {
    There,
    Back,
}

impl State {
    /// Records that the server has replied on a connection or closed it.
    fn pay(&self, inner: &mut Inner, connection: usize) {
        inner.owed.remove(&connection);
        self.thawed.notify_all();
    }

    /// Forwards one direction of a connection, on a thread that ends with the connection.
    fn carry(self: &Arc<Self>, from: &TcpStream, to: &TcpStream, way: Way) {
        let clone = |stream: &TcpStream| stream.try_clone().expect("a file descriptor");
        let (mut from, mut to) = (clone(from), clone(to));
        let _ = to.set_nodelay(true);
        let mut inner = self.inner.lock().expect("the state");
        let number = inner.streams.len();
        let connection = number / 2;
        inner.streams.push(clone(&from));
        inner.connections += usize::from(matches!(way, Way::There));
        drop(inner);
        let state = Arc::clone(self);
        thread::spawn(move || {
            let mut buffer = vec![0; 32 << 10];
            while let Ok(len @ 1..) = from.read(&mut buffer)
                && buffer[..len] != FAREWELL
            {
                let mut inner = state.inner.lock().expect("the state");
                match way {
                    Way::There if inner.forget_at.is_some_and(|at| inner.asked >= at) => {
                        (inner.forgotten, inner.forget_at) = (inner.streams.len(), None);
                    }
                    Way::There => {}
                    Way::Back => state.pay(&mut inner, connection),
                }
                if matches!(way, Way::There) && number < inner.forgotten {
                    inner.owed.insert(connection);
                }
                let held_up = |inner: &mut Inner| match way {
                    _ if number < inner.forgotten => true,
                    Way::There => inner.frozen,
                    Way::Back => inner.mute,
                };
                let inner = state.thawed.wait_while(inner, held_up).expect("the state");
                let slow = inner.slow;
                drop(inner);
                let passed = match slow {
                    Some(room) => pass_slowly(&buffer[..len], room, &from, &to),
                    None => to.write_all(&buffer[..len]),
                };
                if passed.is_err() {
                    break;
                }
                if matches!(way, Way::There) {
                    state.inner.lock().expect("the state").asked += 1;
                }
            }
            let mut inner = state.inner.lock().expect("the state");
            match way {
                Way::There => inner.connections -= 1,
                Way::Back => state.pay(&mut inner, connection),
            }
            drop(inner);
            // The server still replies to a delayed request, although the client is gone.
            let _ = to.shutdown(match way {
                Way::There => Shutdown::Write,
                Way::Back => Shutdown::Both,
            });
        });
    }
}

/// Forwards these bytes, and any that follow immediately, at the throttled rate with limited
/// read-ahead.
fn pass_slowly(first: &[u8], room: usize, from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
    let mut taken = first.to_vec();
    if first.len() > 8 << 10 && room > first.len() {
        from.set_read_timeout(Some(Duration::from_millis(50)))?;
        let _ = from.take(room as u64).read_to_end(&mut taken); // it ends with a timeout
        from.set_read_timeout(None)?;
    }
    for piece in taken.chunks(8 << 10) {
        thread::sleep(Duration::from_micros((piece.len() * 1_000_000 / Proxy::SLOW) as u64));
        to.write_all(piece)?;
    }
    Ok(())
}
