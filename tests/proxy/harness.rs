//! The test harness: a backend that can be held, the proxy's process, and clients.

use std::io::{BufRead, BufReader, Read};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use hyper::body::Bytes;
use hyper::{HeaderMap, Request, Response, StatusCode};
use parking_lot::{Condvar, Mutex};
use socket2::{Domain, Socket, Type};
use test_support::{TempDir, temp_dir};

use crate::server::{serve, text};

/// The timeout for every wait, which only a hung test reaches.
pub const LIMIT: Duration = Duration::from_secs(60);

/// A server that counts its requests, and does not respond while it is held.
pub struct Backend {
    pub url: String,
    gate: Arc<Gate>,
}

type Respond = dyn Fn(usize, &Request<Bytes>) -> Response<Bytes> + Send + Sync;

struct Gate {
    state: Mutex<GateState>,
    changed: Condvar,
}

struct GateState {
    /// The number of requests that may pass. Later ones are held.
    open_to: usize,
    seen: usize,
}

impl Backend {
    /// Starts a backend. `respond` gets each request and its number, starting at 1.
    pub fn start<F>(respond: F) -> Self
    where
        F: Fn(usize, &Request<Bytes>) -> Response<Bytes> + Send + Sync + 'static,
    {
        Self::serving(Box::new(respond))
    }

    fn serving(respond: Box<Respond>) -> Self {
        let state = Mutex::new(GateState { open_to: usize::MAX, seen: 0 });
        let gate = Arc::new(Gate { state, changed: Condvar::new() });
        let address = serve(Arc::new({
            let gate = Arc::clone(&gate);
            move |request| respond(gate.pass(), &request)
        }));
        Self { url: format!("http://{address}"), gate }
    }

    /// Starts a held backend that echoes each request.
    pub fn held() -> Self {
        let backend = Self::start(|nth, request| {
            let body = String::from_utf8_lossy(request.body());
            let line = format!("{nth}: {} {} {body}", request.method(), request.uri());
            let mut response = text(StatusCode::OK, line);
            response.headers_mut().insert("x-number", nth.into());
            response
        });
        backend.hold();
        backend
    }

    /// Holds all requests from now on.
    pub fn hold(&self) {
        self.release_first(0);
    }

    pub fn release(&self) {
        self.release_first(usize::MAX);
    }

    /// Releases the first `count` requests since the backend started.
    pub fn release_first(&self, count: usize) {
        self.gate.state.lock().open_to = count;
        self.gate.changed.notify_all();
    }

    pub fn seen(&self) -> usize {
        self.gate.state.lock().seen
    }

    /// Waits until this many requests have arrived.
    pub fn wait_for(&self, count: usize) {
        let mut state = self.gate.state.lock();
        let waited =
            self.gate.changed.wait_while_for(&mut state, |state| state.seen < count, LIMIT);
        assert!(!waited.timed_out(), "{} of {count} requests arrived", state.seen);
    }
}

/// Starts a scripted backend, and returns its URL. `serve_connection` gets each connection and its number,
/// starting at 1, on a new thread.
pub fn scripted(serve_connection: impl Fn(usize, TcpStream) + Send + Sync + 'static) -> String {
    listen(Arc::new(serve_connection))
}

fn listen(serve_connection: Arc<dyn Fn(usize, TcpStream) + Send + Sync>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for (number, stream) in (1..).zip(listener.incoming()) {
            let serve_connection = Arc::clone(&serve_connection);
            thread::spawn(move || serve_connection(number, stream.unwrap()));
        }
    });
    url
}

/// A backend that refuses all connections, because its socket is bound but not listening.
pub struct DeadBackend {
    pub url: String,
    #[allow(dead_code, reason = "it keeps the address reserved")]
    socket: Socket,
}

impl DeadBackend {
    pub fn new() -> Self {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        Self { url: format!("http://{address}"), socket }
    }
}

/// Reads a request head. The result is empty if the proxy has disconnected.
pub fn read_head(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    let mut byte = [0];
    while !head.ends_with(b"\r\n\r\n") && stream.read(&mut byte).unwrap() == 1 {
        head.push(byte[0]);
    }
    String::from_utf8(head).unwrap()
}

impl Gate {
    fn pass(&self) -> usize {
        let mut state = self.state.lock();
        state.seen += 1;
        let number = state.seen;
        self.changed.notify_all();
        self.changed.wait_while(&mut state, |state| number > state.open_to);
        number
    }
}

/// The proxy's process, killed when it is dropped.
pub struct Proxy {
    child: Child,
    pub address: String,
    admin: Option<String>,
    stderr: Receiver<String>,
}

impl Proxy {
    pub fn for_backend(backend: &Backend, flags: &[&str]) -> Self {
        Self::with_env(None, backend, flags)
    }

    /// Starts a proxy with an additional environment variable.
    pub fn with_env(variable: Option<(&str, &str)>, backend: &Backend, flags: &[&str]) -> Self {
        Self::spawn(variable, &[&["--backend", &backend.url][..], flags].concat())
    }

    pub fn start(flags: &[&str]) -> Self {
        Self::spawn(None, flags)
    }

    /// Starts a proxy with a file descriptor limit.
    pub fn with_file_limit(max: u32, flags: &[&str]) -> Self {
        let mut shell = Command::new("sh");
        let program = env!("CARGO_BIN_EXE_onceflight");
        shell.args(["-c", &format!("ulimit -n {max}; exec \"$0\" \"$@\""), program]);
        Self::run(piped(&mut shell), flags)
    }

    /// Starts a proxy whose timeouts exceed [`LIMIT`], unless the flags override them.
    pub fn spawn(variable: Option<(&str, &str)>, flags: &[&str]) -> Self {
        Self::run(command(&[]).envs(variable), flags)
    }

    /// Starts a proxy without trace logging.
    pub fn quiet(flags: &[&str]) -> Self {
        Self::spawn(Some(("RUST_LOG", "info")), flags)
    }

    /// Starts a proxy with a command that runs the binary. Its keys are in memory, unless the flags
    /// or the command's variables select a store.
    pub fn run(program: &mut Command, flags: &[&str]) -> Self {
        if !sets_variable(program, "RUST_LOG") {
            program.env("RUST_LOG", "onceflight=trace");
        }
        if !sets_variable(program, "ONCEFLIGHT_STORE")
            && !sets_variable(program, "CREDENTIALS_DIRECTORY")
        {
            program.env("ONCEFLIGHT_STORE", "memory:");
        }
        let long =
            ["--wait-ms", "600000", "--backend-timeout-ms", "600000", "--restart-wait-ms", "0"];
        let mut child = program
            .args(["proxy", "--listen", "127.0.0.1:0", "--verbose"])
            .args(long)
            .args(flags)
            .spawn()
            .expect("the proxy runs");
        let stderr = BufReader::new(child.stderr.take().unwrap());
        let (lines, receiver) = mpsc::channel();
        thread::spawn(move || {
            let strip_time = |line: String| match line.split_once(' ') {
                Some((time, rest)) if time.ends_with('Z') => rest.into(),
                _ => line,
            };
            stderr.lines().map_while(Result::ok).map(strip_time).try_for_each(|it| lines.send(it))
        });
        let mut stdout = BufReader::new(child.stdout.take().unwrap());
        let mut read_banner = |what: &str| {
            let mut line = String::new();
            stdout.read_line(&mut line).unwrap();
            if flags.contains(&"json") {
                let object: serde_json::Value = serde_json::from_str(&line).expect("JSON");
                line = object["message"].as_str().unwrap().into();
            }
            line.strip_prefix(what).expect(what).trim_end().to_owned()
        };
        let address = read_banner("listening on ");
        let admin = flags.contains(&"--admin").then(|| read_banner("admin on "));
        Self { address, admin, child, stderr: receiver }
    }

    pub fn admin_url(&self, target: &str) -> String {
        format!("http://{}{target}", self.admin.as_ref().unwrap())
    }

    pub fn url(&self, target: &str) -> String {
        format!("http://{}{target}", self.address)
    }

    /// Waits until the proxy has logged this line.
    pub fn wait_for_line(&self, line: &str) {
        self.wait_for(|logged| logged == line);
    }

    /// Returns the next log line that matches.
    pub fn wait_for(&self, matches: impl Fn(&str) -> bool) -> String {
        loop {
            let line = self.stderr.recv_timeout(LIMIT).expect("another line on stderr");
            if matches(&line) {
                return line;
            }
        }
    }

    /// Reads `count` steps, and counts them by kind.
    pub fn steps(&self, count: usize) -> Steps {
        let lines: Vec<_> = (0..count).map(|_| self.step()).collect();
        let of = |step| lines.iter().filter(|line| line.starts_with(step)).count();
        Steps {
            leads: of("Leads "),
            waits: of("Waits "),
            replays: of("Replays "),
            alone: of("Alone "),
        }
    }

    /// Waits until `count` requests with a key have queried the store.
    pub fn wait_for_store_queries(&self, count: usize) {
        for _ in 0..count {
            while !self.step().starts_with("Asks ") {}
        }
    }

    /// Returns the next step of any request.
    pub fn step(&self) -> String {
        loop {
            let line = self.stderr.recv_timeout(LIMIT).expect("another step on stderr");
            if let Some(step) = line.strip_prefix("TRACE: ") {
                return step.into();
            }
        }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn signal(&self, name: &str) {
        let pid = self.pid().to_string();
        let sent = Command::new("kill").args(["-s", name, &pid]).status().unwrap();
        assert!(sent.success());
    }

    /// Returns the resident memory in bytes.
    #[cfg(target_os = "linux")]
    pub fn resident(&self) -> usize {
        resident(&self.child)
    }

    /// Kills the proxy, to simulate a crash.
    pub fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    pub fn exit(&mut self) -> ExitStatus {
        self.end().0
    }

    /// Waits for the exit, and returns the status and the remaining log lines.
    pub fn end(&mut self) -> (ExitStatus, Vec<String>) {
        let mut log = Vec::new();
        // Stderr closes when the process exits, and unlike `wait`, its channel supports a timeout.
        loop {
            match self.stderr.recv_timeout(LIMIT) {
                Ok(line) => log.push(line),
                Err(mpsc::RecvTimeoutError::Disconnected) => {
                    return (self.child.wait().unwrap(), log);
                }
                Err(error) => panic!("the proxy did not exit: {error}"),
            }
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the resident memory of a process in bytes.
#[cfg(target_os = "linux")]
pub fn resident(process: &Child) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() * 1024
}

fn sets_variable(command: &Command, variable: &str) -> bool {
    command.get_envs().any(|(name, value)| name == variable && value.is_some())
}

/// An SQLite store in a temporary directory.
pub struct Scratch(TempDir);

impl Scratch {
    pub fn new() -> Self {
        Self(temp_dir())
    }

    /// Returns the URL of an SQLite store in the directory.
    pub fn store(&self) -> String {
        format!("sqlite:{}", self.file())
    }

    pub fn file(&self) -> String {
        self.0.path().join("keys.db").to_str().unwrap().into()
    }
}

pub fn run(arguments: &[&str]) -> Output {
    command(arguments).output().unwrap()
}

pub fn command(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_onceflight"));
    piped(&mut command).args(arguments);
    command
}

pub fn piped(command: &mut Command) -> &mut Command {
    command.env_remove("RUST_LOG").env_remove("ONCEFLIGHT_SECRET").env_remove("ONCEFLIGHT_STORE");
    // No test may use the default stores in the developer's home directory.
    command.env("XDG_STATE_HOME", "/dev/null");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped())
}

/// A fully read response.
pub struct Reply {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

impl Reply {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    pub fn role(&self) -> &str {
        self.header("x-onceflight")
    }
}

pub fn get(url: &str) -> Reply {
    send_request(Request::get(url).body(()).unwrap())
}

/// Sends one request on a new connection, with only the given headers and `Host`.
pub fn send_request(request: Request<impl ureq::AsSendBody>) -> Reply {
    let agent = ureq::Agent::config_builder()
        .proxy(None)
        .http_status_as_error(false)
        .max_redirects(0)
        .max_redirects_will_error(false)
        .user_agent("")
        .accept("")
        .accept_encoding("")
        .timeout_recv_response(Some(LIMIT))
        .timeout_recv_body(Some(LIMIT))
        .timeout_send_body(Some(LIMIT))
        // The buffers are small because a debug build initialises them byte by byte.
        .input_buffer_size(8 << 10)
        .output_buffer_size(2 << 10)
        .build()
        .new_agent();
    let (head, mut body) = agent.run(request).unwrap().into_parts();
    let body = body.read_to_vec().unwrap();
    Reply { status: head.status.as_u16(), headers: head.headers, body }
}

pub fn spawn_clients<F>(count: usize, client: F) -> Vec<JoinHandle<Reply>>
where
    F: Fn(usize) -> Reply + Clone + Send + 'static,
{
    let one = |number| {
        let client = client.clone();
        in_thread(Box::new(move || client(number)))
    };
    (0..count).map(one).collect()
}

/// Boxing the closure compiles the thread code once for all tests.
fn in_thread(client: Box<dyn FnOnce() -> Reply + Send>) -> JoinHandle<Reply> {
    thread::spawn(client)
}

/// Polls a condition that has no event.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < LIMIT, "timed out waiting for {what}");
        thread::sleep(Duration::from_millis(10).max(began.elapsed() / 4));
    }
}

pub fn join_all(clients: Vec<JoinHandle<Reply>>) -> Vec<Reply> {
    clients.into_iter().map(|client| client.join().unwrap()).collect()
}

pub fn roles(replies: &[Reply], role: &str) -> usize {
    replies.iter().filter(|reply| reply.role() == role).count()
}

/// How many requests the coalescing layer has handled in each way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Steps {
    pub leads: usize,
    pub waits: usize,
    pub replays: usize,
    pub alone: usize,
}
