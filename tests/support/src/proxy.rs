//! A fault-injecting TCP proxy, which lets one test freeze or cut off a server that others share.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, Weak};
use std::thread;
use std::time::Duration;

/// Forwards connections to one server.
pub struct Proxy {
    address: SocketAddr,
    state: Arc<State>,
}

/// MySQL's `COM_QUIT` packet. It has no reply, so it is neither forwarded nor counted.
const COM_QUIT: [u8; 5] = [1, 0, 0, 0, 1];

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
    messages_sent: u64,
    /// The number of messages read from clients.
    messages_received: u64,
    /// The bytes that servers have sent since the last request.
    reply_len: usize,
    /// The highest value of `reply_len`.
    max_reply_len: usize,
    /// The number of oldest streams that no longer forward anything.
    dropped: usize,
    /// The message count at which all existing streams stop forwarding.
    drop_at: Option<u64>,
    /// The connections that hold a message which the server has neither answered nor closed.
    pending: HashSet<usize>,
    /// Whether new connections are refused too.
    closed: bool,
    /// The references are weak, so that a connection that has ended holds no file descriptors.
    streams: Vec<Weak<TcpStream>>,
    /// The target of new connections.
    server: String,
    /// The number of connected clients.
    connections: usize,
    /// If set, the link is throttled and buffers this many bytes.
    slow: Option<usize>,
    /// How long each reply is delayed.
    reply_delay: Duration,
    /// Whether a connection outlives its client until the server has replied.
    hides_disconnects: bool,
}

impl Proxy {
    /// The rate of a throttled link in bytes per second.
    pub const SLOW: usize = 160 << 10;

    fn to_server(server: String) -> Self {
        let listener = listen();
        // A real network buffers little, whereas loopback would accept megabytes at once.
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
                let (client, server) = (Arc::new(client), Arc::new(server));
                shared.forward(&client, &server, Direction::ToServer);
                shared.forward(&server, &client, Direction::ToClient);
            }
        });
        Self { address, state }
    }

    /// Starts a proxy for each server of a URL, and returns them with the rewritten URL.
    pub fn for_url(url: &str) -> (Vec<Self>, String) {
        let (scheme, rest) = url.split_once("://").expect("a URL");
        let (servers, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (user, servers) =
            servers.rsplit_once('@').map_or((None, servers), |(u, s)| (Some(u), s));
        let proxies: Vec<_> =
            servers.split(',').map(|server| Self::to_server(server.into())).collect();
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
    pub fn slow_down_with_large_buffer(&self) {
        self.state.inner.lock().expect("the state").slow = Some(4 << 20);
    }

    /// Delays every reply, as the distance to a server does.
    pub fn delay_replies(&self, delay: Duration) {
        self.state.inner.lock().expect("the state").reply_delay = delay;
    }

    /// Keeps a connection open and counted until its last request is answered, even if the client
    /// has left. MySQL does that during a wait for a table lock, whereas MariaDB does not.
    pub fn hide_disconnects(&self) {
        self.state.inner.lock().expect("the state").hides_disconnects = true;
    }

    /// Sends new connections to another server.
    #[allow(dead_code, reason = "for tests/crash")]
    pub fn redirect_to(&self, server: &str) {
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
    pub fn drop_connections(&self) {
        let mut inner = self.state.inner.lock().expect("the state");
        inner.dropped = inner.streams.len();
    }

    /// Like `drop_connections`, after the given number of further messages.
    pub fn drop_connections_after(&self, messages: u64) {
        let mut inner = self.state.inner.lock().expect("the state");
        inner.drop_at = Some(inner.messages_sent + messages);
    }

    /// Delivers the messages that dropped streams held back, waits until the server has answered or
    /// closed each, and returns their number. Over TLS, `COM_QUIT` is counted too and gets no
    /// reply.
    pub fn deliver(&self) -> usize {
        let mut inner = self.state.inner.lock().expect("the state");
        let held_back = inner.pending.len();
        (inner.dropped, inner.drop_at) = (0, None);
        self.state.thawed.notify_all();
        drop(self.state.thawed.wait_while(inner, |inner| !inner.pending.is_empty()));
        held_back
    }

    /// Resumes forwarding, including data that was held back.
    pub fn thaw(&self) {
        let mut inner = self.state.inner.lock().expect("the state");
        (inner.frozen, inner.mute) = (false, false);
        self.state.thawed.notify_all();
    }

    /// Returns the number of messages sent to the server.
    pub fn messages_sent(&self) -> u64 {
        self.state.inner.lock().expect("the state").messages_sent
    }

    /// Returns the number of messages read from clients. Unlike [`Self::messages_sent`], the count
    /// includes a request before the server can have replied to it.
    pub fn messages_received(&self) -> u64 {
        self.state.inner.lock().expect("the state").messages_received
    }

    /// Returns the most bytes that the server has sent between two requests.
    pub fn max_reply_len(&self) -> usize {
        self.state.inner.lock().expect("the state").max_reply_len
    }

    /// Closes all connections, but accepts new ones.
    pub fn cut(&self) {
        for stream in self.state.inner.lock().expect("the state").streams.drain(..) {
            if let Some(stream) = stream.upgrade() {
                let _ = stream.shutdown(Shutdown::Both);
            }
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
enum Direction {
    ToServer,
    ToClient,
}

impl State {
    /// Records that the server has replied on a connection or closed it.
    fn mark_replied(&self, inner: &mut Inner, connection: usize) {
        inner.pending.remove(&connection);
        self.thawed.notify_all();
    }

    /// Forwards one direction of a connection, on a thread that ends with the connection.
    fn forward(self: &Arc<Self>, from: &Arc<TcpStream>, to: &Arc<TcpStream>, direction: Direction) {
        let (from, to) = (Arc::clone(from), Arc::clone(to));
        let _ = to.set_nodelay(true);
        let mut inner = self.inner.lock().expect("the state");
        let number = inner.streams.len();
        let connection = number / 2;
        inner.streams.push(Arc::downgrade(&from));
        inner.connections += usize::from(matches!(direction, Direction::ToServer));
        let state = Arc::clone(self);
        // The lock stays held, so the thread cannot exit while its handle is dropped. glibc's
        // `pthread_detach` could otherwise read freed memory.
        thread::spawn(move || {
            let (mut from, mut to) = (&*from, &*to);
            let mut buffer = vec![0; 32 << 10];
            while let Ok(len @ 1..) = from.read(&mut buffer)
                && buffer[..len] != COM_QUIT
            {
                let mut inner = state.inner.lock().expect("the state");
                inner.messages_received += u64::from(matches!(direction, Direction::ToServer));
                inner.reply_len = match direction {
                    Direction::ToServer => 0,
                    Direction::ToClient => inner.reply_len + len,
                };
                inner.max_reply_len = inner.max_reply_len.max(inner.reply_len);
                match direction {
                    Direction::ToServer
                        if inner.drop_at.is_some_and(|at| inner.messages_sent >= at) =>
                    {
                        (inner.dropped, inner.drop_at) = (inner.streams.len(), None);
                    }
                    Direction::ToServer => {}
                    Direction::ToClient => state.mark_replied(&mut inner, connection),
                }
                if matches!(direction, Direction::ToServer)
                    && (number < inner.dropped || inner.hides_disconnects)
                {
                    inner.pending.insert(connection);
                }
                let is_held_back = |inner: &mut Inner| match direction {
                    _ if number < inner.dropped => true,
                    Direction::ToServer => inner.frozen,
                    Direction::ToClient => inner.mute,
                };
                let inner = state.thawed.wait_while(inner, is_held_back).expect("the state");
                let slow = inner.slow;
                let reply_delay = inner.reply_delay;
                drop(inner);
                if matches!(direction, Direction::ToClient) {
                    thread::sleep(reply_delay);
                }
                let sent = match slow {
                    Some(capacity) => forward_slowly(&buffer[..len], capacity, from, to),
                    None => to.write_all(&buffer[..len]),
                };
                if sent.is_err() {
                    break;
                }
                if matches!(direction, Direction::ToServer) {
                    state.inner.lock().expect("the state").messages_sent += 1;
                }
            }
            let mut inner = state.inner.lock().expect("the state");
            match direction {
                Direction::ToServer => {
                    let awaits_reply = |inner: &mut Inner| {
                        inner.hides_disconnects && inner.pending.contains(&connection)
                    };
                    inner = state.thawed.wait_while(inner, awaits_reply).expect("the state");
                    inner.connections -= 1;
                }
                Direction::ToClient => state.mark_replied(&mut inner, connection),
            }
            drop(inner);
            // The server still replies to a delayed request, although the client is gone.
            let _ = to.shutdown(match direction {
                Direction::ToServer => Shutdown::Write,
                Direction::ToClient => Shutdown::Both,
            });
        });
        drop(inner);
    }
}

/// Forwards these bytes, and any that follow immediately, at the throttled rate with limited
/// read-ahead.
fn forward_slowly(
    first: &[u8],
    capacity: usize,
    from: &TcpStream,
    mut to: &TcpStream,
) -> io::Result<()> {
    let mut taken = first.to_vec();
    if first.len() > 8 << 10 && capacity > first.len() {
        from.set_read_timeout(Some(Duration::from_millis(50)))?;
        let _ = from.take(capacity as u64).read_to_end(&mut taken); // The read ends with a timeout.
        from.set_read_timeout(None)?;
    }
    for chunk in taken.chunks(8 << 10) {
        thread::sleep(Duration::from_micros((chunk.len() * 1_000_000 / Proxy::SLOW) as u64));
        to.write_all(chunk)?;
    }
    Ok(())
}
