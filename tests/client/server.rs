//! A scripted HTTP server that records requests and responds only when the test supplies a
//! response.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::Duration;

/// Long enough for a busy machine, so that only a hang can reach it.
pub const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct RecordedRequest {
    pub head: String,
    pub body: Vec<u8>,
}

impl RecordedRequest {
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines().filter_map(|line| line.split_once(": "));
        lines.find(|(it, _)| it.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }
}

#[derive(Default)]
struct State {
    requests: Vec<RecordedRequest>,
    /// Queued responses, the next one last.
    responses: Vec<Vec<u8>>,
}

pub struct Server {
    pub address: SocketAddr,
    shared: Arc<(Mutex<State>, Condvar)>,
}

/// Encodes a response with a body.
pub fn http_response(status: u16, headers: &str, body: &[u8]) -> Vec<u8> {
    let head = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n{headers}\r\n", body.len());
    [head.as_bytes(), body].concat()
}

impl Server {
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let shared: Arc<(Mutex<State>, Condvar)> = Arc::default();
        let state = shared.clone();
        thread::spawn(move || {
            for connection in listener.incoming() {
                let state = state.clone();
                thread::spawn(move || serve(&connection.unwrap(), &state));
            }
        });
        Self { address, shared }
    }

    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    /// Queues the response to one request. An empty response closes the connection.
    pub fn enqueue(&self, response: Vec<u8>) {
        self.shared.0.lock().unwrap().responses.insert(0, response);
        self.shared.1.notify_all();
    }

    /// Waits until at least `count` requests have arrived and returns all of them.
    pub fn requests(&self, count: usize) -> Vec<RecordedRequest> {
        let (state, changed) = &*self.shared;
        let state = state.lock().unwrap();
        let (state, waited) =
            changed.wait_timeout_while(state, TIMEOUT, |it| it.requests.len() < count).unwrap();
        assert!(!waited.timed_out(), "{} of {count} requests arrived", state.requests.len());
        state.requests.clone()
    }
}

fn serve(mut connection: &TcpStream, (state, changed): &(Mutex<State>, Condvar)) {
    let mut reader = BufReader::new(connection);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if reader.read_line(&mut head).unwrap_or(0) == 0 {
                return;
            }
        }
        let mut request = RecordedRequest { head, body: Vec::new() };
        let len = request.header("content-length").map_or(0, |len| len.parse().unwrap());
        request.body.resize(len, 0);
        if reader.read_exact(&mut request.body).is_err() {
            return;
        }
        let mut state = state.lock().unwrap();
        state.requests.push(request);
        changed.notify_all();
        let mut state = changed.wait_while(state, |state| state.responses.is_empty()).unwrap();
        let response = state.responses.pop().unwrap();
        drop(state);
        let closes = response.windows(17).any(|it| it == b"connection: close");
        if response.is_empty() || connection.write_all(&response).is_err() || closes {
            return;
        }
    }
}
