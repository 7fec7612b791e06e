//! A server that can be frozen or cut off while the others' goes on: what stands in between.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::Duration;

/// Passes connections on to one server.
pub struct Proxy {
    address: SocketAddr,
    state: Arc<State>,
}

/// What MySQL's clients say as they close a connection. It has no answer, so it isn't passed on, and doesn't count.
const FAREWELL: [u8; 5] = [1, 0, 0, 0, 1];

#[derive(Default)]
struct State {
    inner: Mutex<Inner>,
    thawed: Condvar,
}

#[derive(Default)]
struct Inner {
    /// No question passes.
    frozen: bool,
    /// No answer passes.
    mute: bool,
    /// How many times something went to the server.
    asked: u64,
    /// So many of the oldest streams carry nothing any more.
    forgotten: usize,
    /// When so many times something has been sent, all streams that there are carry nothing any more.
    forget_at: Option<u64>,
    /// The connections that hold a message for their server, which has neither answered nor closed them since.
    owed: HashSet<usize>,
    /// Refuses what is new, too.
    closed: bool,
    streams: Vec<TcpStream>,
    /// Where new connections go.
    server: String,
    /// How many clients are connected.
    connections: usize,
    /// `Some`: bytes pass slowly, and so many more of them are taken meanwhile.
    slow: Option<usize>,
}

impl Proxy {
    /// How many bytes of a slow line pass in a second.
    pub const SLOW: usize = 160 << 10;

    fn before(server: String) -> Self {
        let listener = listen();
        // A network holds little. Loopback would take megabytes at once.
        #[cfg(feature = "servers")]
        socket2::SockRef::from(&listener).set_recv_buffer_size(32 << 10).expect("a socket");
        let address = listener.local_addr().expect("its address");
        let state = Arc::<State>::default();
        state.inner.lock().expect("the state").server = server;
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            // Ends with the process, or with the proxy: `drop` calls once more.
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

    /// Proxies before all servers of a URL, and the URL that leads through them.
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

    /// Nothing passes in either direction; connections stay open, and new ones are taken.
    pub fn freeze(&self) {
        let mut inner = self.state.inner.lock().expect("the state");
        (inner.frozen, inner.mute) = (true, true);
    }

    /// Bytes pass slowly from now on. The sender can tell how many have: little room for them is on the way.
    pub fn slow_down(&self) {
        self.state.inner.lock().expect("the state").slow = Some(0);
    }

    /// The same, but all that is sent is taken at once.
    pub fn slow_down_as_a_tunnel(&self) {
        self.state.inner.lock().expect("the state").slow = Some(4 << 20);
    }

    /// New connections go to another server.
    #[allow(dead_code, reason = "for tests/crash")]
    pub fn lead_to(&self, server: &str) {
        self.state.inner.lock().expect("the state").server = server.into();
    }

    pub fn connections(&self) -> usize {
        self.state.inner.lock().expect("the state").connections
    }

    /// The server gets what it is sent, and nobody gets its answers.
    pub fn mute(&self) {
        self.state.inner.lock().expect("the state").mute = true;
    }

    /// As firewalls do: what is open stays open and carries nothing, and new connections work.
    pub fn forget(&self) {
        let mut inner = self.state.inner.lock().expect("the state");
        inner.forgotten = inner.streams.len();
    }

    /// The same after so many messages more.
    pub fn forget_after(&self, messages: u64) {
        let mut inner = self.state.inner.lock().expect("the state");
        inner.forget_at = Some(inner.asked + messages);
    }

    /// What streams hold that were forgotten arrives, however late. Returns how many there were, once the server has answered or closed
    /// each. A farewell over TLS looks like any other message, and gets no answer.
    pub fn deliver(&self) -> usize {
        let mut inner = self.state.inner.lock().expect("the state");
        let held_up = inner.owed.len();
        (inner.forgotten, inner.forget_at) = (0, None);
        self.state.thawed.notify_all();
        drop(self.state.thawed.wait_while(inner, |inner| !inner.owed.is_empty()));
        held_up
    }

    /// What was held up passes.
    pub fn thaw(&self) {
        let mut inner = self.state.inner.lock().expect("the state");
        (inner.frozen, inner.mute) = (false, false);
        self.state.thawed.notify_all();
    }

    /// How many times something was sent to the server.
    pub fn asked(&self) -> u64 {
        self.state.inner.lock().expect("the state").asked
    }

    /// Ends all connections. New ones are taken.
    pub fn cut(&self) {
        for stream in self.state.inner.lock().expect("the state").streams.drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Ends all connections, and refuses new ones.
    pub fn close(&self) {
        self.state.inner.lock().expect("the state").closed = true;
        self.cut();
        self.thaw();
        // The listener ends once it has taken one more. Then nobody listens.
        while TcpStream::connect(self.address).is_ok() {
            thread::yield_now();
        }
    }
}

/// Listens on a free port below those that the kernel gives to clients: who calls a server that is gone
/// could else be given that server's own port, and reach itself.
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
    /// The server has answered on a connection, or closed it.
    fn pay(&self, inner: &mut Inner, connection: usize) {
        inner.owed.remove(&connection);
        self.thawed.notify_all();
    }

    /// Carries what comes from one side to the other, in a thread that ends with the connection.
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
            // What was delivered late is answered, though nobody listens any more.
            let _ = to.shutdown(match way {
                Way::There => Shutdown::Write,
                Way::Back => Shutdown::Both,
            });
        });
    }
}

/// Passes on these bytes, and what follows them at once. It takes up to `room` of them ahead.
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
