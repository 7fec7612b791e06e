//! The Maelstrom protocol. Messages are JSON objects with `src`, `dest` and `body`. They are
//! written one per line, but can be read with any line breaks.
//!
//! | Input | Handling |
//! |-|-|
//! | a request | [`Node::request`], once `init` has arrived; an error becomes the reply |
//! | `init` | handled here; assigns the node's name |
//! | a reply | [`Node::reply`] |
//! | anything else | reported on stderr with its line number |

#[path = "numbers.rs"]
mod numbers;
#[path = "values.rs"]
mod values;

use std::io::{self, BufRead, Write};
use std::process;

use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Map, Number, Value};

pub use numbers::normal;
use values::Values;

/// The fields of a message body, which `serde_json` sorts by name.
pub type Fields = Map<String, Value>;

/// A handler for incoming messages.
pub trait Node {
    /// Handles a request, replying now or later. A returned error is sent as the reply.
    fn request(&mut self, call: &Call) -> Result<(), Failure>;

    /// Handles the reply to this node's request with the `msg_id` given in `to`.
    fn reply(&mut self, to: u64, _body: Fields) {
        eprintln!("unexpected reply to message {to}");
    }
}

/// The Maelstrom error codes used by the examples.
#[derive(Clone, Copy, Debug)]
pub enum Code {
    /// The request timed out and may or may not have taken effect.
    Timeout = 0,
    /// The request type is not supported.
    NotSupported = 10,
    /// The request had no effect and can be retried.
    TemporarilyUnavailable = 11,
    /// A field is missing or has the wrong type.
    MalformedRequest = 12,
    /// The request failed and may or may not have taken effect.
    Crash = 13,
    /// The request had no effect and never will.
    Abort = 14,
    /// The key does not exist.
    KeyDoesNotExist = 20,
    /// The current state does not allow the request.
    PreconditionFailed = 22,
}

/// An error reply. Like a result, it is shared by all callers of a request.
#[derive(Clone, Debug)]
pub struct Failure {
    /// A Maelstrom error code. Codes from a service are forwarded unchanged.
    pub code: u64,
    /// A human-readable description.
    pub text: String,
}

impl Failure {
    /// Creates an error that originates in this node.
    pub fn new(code: Code, text: impl Into<String>) -> Self {
        Self { code: code as u64, text: text.into() }
    }
}

/// A parsed message.
enum Message {
    Request(Call),
    Reply { to: u64, body: Fields },
}

/// A request, with the information needed to reply to it.
#[derive(Clone)]
pub struct Call {
    /// This node's name, which is the reply's `src`.
    pub node: String,
    /// The sender of the request.
    pub caller: String,
    /// The request's ID, which is the reply's `in_reply_to`.
    pub msg_id: Number,
    /// The remaining fields of the body.
    pub body: Fields,
}

/// Passes each message to `node` in order, until the input ends.
pub fn serve(input: impl BufRead, output: &Output, node: &mut impl Node) -> io::Result<()> {
    let mut name = None;
    let mut values = Values::new(input);
    while let Some((line, value)) = values.next()? {
        match value.and_then(|value| Message::parse(value, name.as_deref())) {
            Ok(Message::Request(call)) => receive(&call, &mut name, output, node),
            Ok(Message::Reply { to, body }) => node.reply(to, body),
            Err(reason) => eprintln!("input line {line}: {reason}"),
        }
    }
    Ok(())
}

fn receive(call: &Call, name: &mut Option<String>, output: &Output, node: &mut impl Node) {
    let done = match call.kind() {
        Ok("init") => init(call, name, output),
        Ok(_) if name.is_none() => {
            Err(Failure::new(Code::TemporarilyUnavailable, "init comes first"))
        }
        Ok(_) => node.request(call),
        Err(failure) => Err(failure),
    };
    if let Err(failure) = done {
        output.answer(call, Err(&failure));
    }
}

fn init(call: &Call, name: &mut Option<String>, output: &Output) -> Result<(), Failure> {
    let given = call.text("node_id")?;
    if name.get_or_insert_with(|| given.into()) != given {
        return Err(Failure::new(Code::PreconditionFailed, "this node has a name already"));
    }
    let named = Call { node: given.into(), ..call.clone() };
    output.answer(&named, Ok(&Fields::new()));
    Ok(())
}

impl Message {
    /// Returns an error if the value is too malformed to reply to. Before `init`, the node takes
    /// its name from the message's `dest`.
    fn parse(value: Value, node: Option<&str>) -> Result<Self, String> {
        let Value::Object(mut message) = value else {
            return Err("a message is a JSON object".into());
        };
        let Some(Value::Object(mut body)) = message.remove("body") else {
            return Err("no body".into());
        };
        if let Some(to) = body.get("in_reply_to") {
            let to = normal(to).as_u64().ok_or("a reply to no request of ours")?;
            return Ok(Self::Reply { to, body });
        }
        let Some(Value::String(caller)) = message.remove("src") else {
            return Err("no src to reply to".into());
        };
        let Some(Value::Number(msg_id)) = body.remove("msg_id") else {
            return Err("no msg_id to reply to".into());
        };
        let node = node.or_else(|| message.get("dest")?.as_str()).unwrap_or_default().into();
        Ok(Self::Request(Call { node, caller, msg_id, body }))
    }
}

impl Call {
    /// Returns the request type.
    pub fn kind(&self) -> Result<&str, Failure> {
        self.text("type")
    }

    /// Returns a required string field.
    pub fn text(&self, field: &str) -> Result<&str, Failure> {
        let value = self.field(field)?;
        value.as_str().ok_or_else(|| malformed(format!("{field} is not a string")))
    }

    /// Returns a required non-negative integer field.
    pub fn number(&self, field: &str) -> Result<u64, Failure> {
        let value = normal(self.field(field)?);
        value.as_u64().ok_or_else(|| malformed(format!("{field} is not a whole number")))
    }

    /// Returns a required field of any type as canonical JSON text.
    pub fn name(&self, field: &str) -> Result<String, Failure> {
        self.field(field).map(|value| normal(value).to_string())
    }

    /// Returns a required field.
    pub fn field(&self, field: &str) -> Result<&Value, Failure> {
        self.body.get(field).ok_or_else(|| malformed(format!("no {field}")))
    }

    /// Returns the deduplication key: the canonical form of the body without `msg_id`.
    pub fn identity(&self) -> Vec<u8> {
        normal(&Value::Object(self.body.clone())).to_string().into_bytes()
    }
}

fn malformed(text: String) -> Failure {
    Failure::new(Code::MalformedRequest, text)
}

#[derive(Serialize)]
struct Envelope<'a, B> {
    src: &'a str,
    dest: &'a str,
    body: B,
}

#[derive(Serialize)]
struct Reply<'a> {
    r#type: &'a str,
    in_reply_to: &'a Number,
    msg_id: u64,
    #[serde(flatten)]
    fields: &'a Fields,
}

#[derive(Serialize)]
struct ErrorReply<'a> {
    r#type: &'a str,
    in_reply_to: &'a Number,
    msg_id: u64,
    code: u64,
    text: &'a str,
}

#[derive(Serialize)]
struct ReadRequest<'a> {
    r#type: &'a str,
    msg_id: u64,
    #[serde(flatten)]
    fields: &'a Fields,
}

/// Writes messages to stdout as whole, flushed lines, with increasing message IDs.
#[derive(Default)]
pub struct Output(Mutex<u64>);

impl Output {
    /// Sends the reply to a request.
    pub fn answer(&self, call: &Call, result: Result<&Fields, &Failure>) {
        let (src, dest, in_reply_to) = (&*call.node, &*call.caller, &call.msg_id);
        match result {
            Ok(fields) => self.answer_as(call.kind().unwrap_or_default(), call, fields),
            Err(Failure { code, text }) => self.send(|msg_id| {
                let body = ErrorReply { r#type: "error", in_reply_to, msg_id, code: *code, text };
                Envelope { src, dest, body }
            }),
        }
    }

    /// Sends a successful reply for a request of type `kind`.
    pub fn answer_as(&self, kind: &str, call: &Call, fields: &Fields) {
        let (src, dest, in_reply_to) = (&*call.node, &*call.caller, &call.msg_id);
        let r#type = &format!("{kind}_ok");
        self.send(|msg_id| {
            let body = Reply { r#type, in_reply_to, msg_id, fields };
            Envelope { src, dest, body }
        });
    }

    /// Sends a `read` request to another node. `listen` receives its message ID before it is sent,
    /// so that the reply cannot be missed.
    pub fn ask(&self, src: &str, dest: &str, fields: &Fields, listen: impl FnOnce(u64)) {
        self.send(|msg_id| {
            listen(msg_id);
            Envelope { src, dest, body: ReadRequest { r#type: "read", msg_id, fields } }
        });
    }

    fn send<'a, B: Serialize>(&self, message: impl FnOnce(u64) -> Envelope<'a, B>) {
        let mut next = self.0.lock();
        let written =
            serde_json::to_vec(&message(*next)).map_err(io::Error::from).and_then(|mut line| {
                line.push(b'\n');
                let mut out = io::stdout().lock();
                out.write_all(&line)?;
                out.flush()
            });
        if let Err(error) = written {
            // Without stdout, the node cannot reply to anything.
            eprintln!("stdout: {error}");
            process::exit(1);
        }
        *next += 1;
    }
}
