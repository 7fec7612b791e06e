//! The listener, which forwards frames from peers to the driver and serves client requests.
//!
//! Each connection has its own blocking thread. Updates go through [`onceflight::session::Node`],
//! so a duplicate is replayed or joins the original without being logged.

use std::error::Error;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use onceflight::session::Node;
use onceflight::{ErrorKind, Response};

use super::driver::{Input, Progress};
use super::kv::{Command, Reply, Update, status};
use super::net::{HELLO, read_frame};
use super::protocol::{Answer, Ask, Refusal, parse};

/// Maximum length of a request line. A longer one closes the connection.
const MAX_LINE: u64 = 1 << 20;

/// The state shared by all connections.
#[derive(Clone)]
pub struct Server {
    pub inputs: Sender<Input>,
    pub sessions: Arc<Node>,
    /// The request timeout, after which the client is told to retry to learn the outcome.
    pub timeout: Duration,
}

impl Server {
    /// Accepts connections until the process exits.
    pub fn serve(&self, listener: &TcpListener) {
        loop {
            let started = listener.accept().and_then(|(stream, _)| {
                let server = self.clone();
                thread::Builder::new().spawn(move || server.connection(stream))
            });
            // The process is probably out of descriptors or threads until some connections close.
            if let Err(error) = started {
                eprintln!("accept: {error}");
                thread::sleep(Duration::from_millis(100));
            }
        }
    }

    fn connection(&self, stream: TcpStream) {
        let done = stream.set_nodelay(true).and_then(|()| {
            let mut input = BufReader::new(stream.try_clone()?);
            if input.fill_buf()?.first() == Some(&HELLO[0]) {
                self.peer(input)
            } else {
                self.client(input, stream)
            }
        });
        match done {
            // Disconnects are routine, so log only protocol violations.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => eprintln!("{error}"),
            _ => {}
        }
    }

    fn peer(&self, mut input: impl Read) -> io::Result<()> {
        let mut hello = HELLO;
        input.read_exact(&mut hello)?;
        if hello != HELLO {
            return Err(invalid_data("neither a node nor a client"));
        }
        loop {
            let packet = postcard::from_bytes(&read_frame(&mut input)?).map_err(invalid_data)?;
            let _ = self.inputs.send(Input::Packet(packet));
        }
    }

    fn client(&self, mut input: impl BufRead, mut output: TcpStream) -> io::Result<()> {
        let mut line = String::new();
        loop {
            line.clear();
            if input.by_ref().take(MAX_LINE).read_line(&mut line)? == 0 {
                return Ok(());
            }
            if line.len() as u64 == MAX_LINE && !line.ends_with('\n') {
                return Err(invalid_data("the request line is too long"));
            }
            let answer = match parse(&line) {
                Ok(ask) => self.answer(ask),
                Err(error) => Answer::Refused { kind: Refusal::Malformed, why: error.to_string() },
            };
            let mut line = serde_json::to_vec(&answer)?;
            line.push(b'\n');
            output.write_all(&line)?;
        }
    }

    fn answer(&self, ask: Ask) -> Answer {
        let command = match ask {
            Ask::Register { client, nonce } => return self.register(&client, &nonce),
            Ask::KeepAlive { client, incarnation } => Command::KeepAlive { client, incarnation },
            Ask::Unregister { client } => Command::Unregister { client },
            Ask::Read { key } => Command::Read { key },
            Ask::Update { key, op, client, incarnation, seq, ack } => {
                return self.update(&Update { client, incarnation, seq, ack, key, op });
            }
            Ask::Status => {
                let (listener, status) = bounded(1);
                let _ = self.inputs.send(Input::Status(listener));
                let stopping = |_| Answer::Retry { why: "this node is stopping".into() };
                return status.recv().map_or_else(stopping, Answer::Status);
            }
        };
        let updates = self.propose(command);
        loop {
            match updates.recv_timeout(self.timeout) {
                Ok(Progress::Accepted) => {}
                Ok(Progress::NotLeader(leader)) => return Answer::NotLeader { leader },
                Ok(Progress::Applied(Ok(Reply::Value(value)))) => return Answer::Done { value },
                Ok(Progress::Applied(Ok(_))) => return Answer::Done { value: None },
                Ok(Progress::Applied(Err(error))) => return error.into(),
                Ok(Progress::Lost) => {
                    return Answer::Retry { why: "this node lost leadership".into() };
                }
                Err(_) => return Answer::Retry { why: "the request timed out".into() },
            }
        }
    }

    /// Replays an update, joins it if it is in flight, or proposes it.
    fn update(&self, update: &Update) -> Answer {
        let propose = || self.accepted(Command::Update(update.clone()));
        self.sessions
            .submit(&update.request(), self.timeout, propose)
            .map_or_else(|it| it, |it| to_answer(&it))
    }

    fn register(&self, client: &str, nonce: &str) -> Answer {
        let command = || Command::Register { client: client.into(), nonce: nonce.into() };
        let propose = || self.accepted(command());
        self.sessions
            .submit_registration(client.as_bytes(), nonce.as_bytes(), self.timeout, propose)
            .map_or_else(|it| it, |incarnation| Answer::Registered { incarnation })
    }

    /// Proposes a command. Returns `Ok` if it may be in the log, in which case the thread that
    /// applies the log delivers the result.
    fn accepted(&self, command: Command) -> Result<(), Answer> {
        match self.propose(command).recv() {
            Ok(Progress::NotLeader(leader)) => Err(Answer::NotLeader { leader }),
            _ => Ok(()),
        }
    }

    fn propose(&self, command: Command) -> Receiver<Progress> {
        let (listener, updates) = unbounded();
        let _ = self.inputs.send(Input::Propose(command, listener));
        updates
    }
}

fn to_answer(response: &Response) -> Answer {
    match response.status() {
        status::OK => {
            let value = String::from_utf8_lossy(response.data()).into_owned();
            Answer::Done { value: (!value.is_empty()).then_some(value) }
        }
        code => Answer::Failed { code },
    }
}

impl From<onceflight::Error> for Answer {
    fn from(error: onceflight::Error) -> Self {
        let why = error.to_string();
        let kind = match error.kind() {
            ErrorKind::Expired => Refusal::Expired,
            ErrorKind::Fenced => Refusal::Fenced,
            ErrorKind::SeqStale => Refusal::SeqStale,
            ErrorKind::WindowFull => Refusal::WindowFull,
            ErrorKind::Conflict => Refusal::Conflict,
            ErrorKind::TooLarge => Refusal::TooLarge,
            ErrorKind::Malformed | ErrorKind::Invalid => Refusal::Malformed,
            _ => return Self::Retry { why },
        };
        Self::Refused { kind, why }
    }
}

fn invalid_data(error: impl Into<Box<dyn Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
