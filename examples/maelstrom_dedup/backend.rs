//! The slow backend that executes requests.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::wire::{Call, Code, Failure, Fields, Output};

/// How long to wait for the service. A later reply is logged and dropped.
const SERVICE_TIMEOUT: Duration = Duration::from_secs(30);

/// Executes requests by simulating work or by querying another node.
pub struct Backend<'o> {
    delay: Duration,
    executions: AtomicU64,
    service: Option<Service<'o>>,
}

struct Service<'o> {
    name: String,
    output: &'o Output,
    /// The senders for outstanding requests, by message ID. `None` once no more replies can arrive.
    pending: Mutex<Option<HashMap<u64, Sender<Fields>>>>,
}

/// Validates a request before it enters the table, so that an invalid one is rejected immediately.
pub fn check(call: &Call) -> Result<(), Failure> {
    let needed = match call.kind()? {
        "echo" => "echo",
        "read" | "fetch" => "key",
        other => {
            let text = format!("no such request: {other} (there are echo, read and fetch)");
            return Err(Failure::new(Code::NotSupported, text));
        }
    };
    call.field(needed).map(drop)
}

impl<'o> Backend<'o> {
    /// Creates a backend. If `service` is given, values are read from that node.
    pub fn new(delay: Duration, service: Option<String>, output: &'o Output) -> Self {
        let pending = || Mutex::new(Some(HashMap::new()));
        let service = service.map(|name| Service { name, output, pending: pending() });
        Self { delay, executions: AtomicU64::new(0), service }
    }

    /// Executes a request and returns the fields of the reply.
    pub fn execute(&self, call: &Call) -> Result<Fields, Failure> {
        if call.kind()? == "echo" {
            let echo = call.field("echo")?.clone();
            self.work();
            return Ok([("echo".into(), echo)].into_iter().collect());
        }
        let key = call.field("key")?;
        let value = match &self.service {
            Some(service) => service.read(&call.node, key)?,
            // Numbering the executions shows which one a reply came from.
            None => json!({ "key": key, "execution": self.work() }),
        };
        Ok([("value".into(), value)].into_iter().collect())
    }

    /// Delivers a reply from the service.
    pub fn replied(&self, to: u64, body: Fields) {
        let waiting = self.service.as_ref().and_then(|it| it.pending.lock().as_mut()?.remove(&to));
        match waiting {
            Some(waiting) => drop(waiting.send(body)),
            None => eprintln!("unexpected or late reply to message {to}"),
        }
    }

    /// Fails all outstanding and future requests to the service.
    pub fn close(&self) {
        if let Some(service) = &self.service {
            *service.pending.lock() = None;
        }
    }

    fn work(&self) -> u64 {
        thread::sleep(self.delay);
        self.executions.fetch_add(1, Ordering::Relaxed) + 1
    }
}

impl Service<'_> {
    fn read(&self, node: &str, key: &Value) -> Result<Value, Failure> {
        let (sender, reply) = bounded(1);
        let fields = [("key".into(), key.clone())].into_iter().collect();
        let mut msg_id = 0;
        self.output.ask(node, &self.name, &fields, |number| {
            msg_id = number;
            // If the backend is closed, dropping the sender ends the wait below immediately.
            if let Some(pending) = self.pending.lock().as_mut() {
                pending.insert(number, sender);
            }
        });
        let reply = reply.recv_timeout(SERVICE_TIMEOUT);
        if let Some(pending) = self.pending.lock().as_mut() {
            pending.remove(&msg_id);
        }
        let mut body = reply.map_err(|error| match error {
            RecvTimeoutError::Timeout => Failure::new(Code::Timeout, "the service timed out"),
            RecvTimeoutError::Disconnected => {
                Failure::new(Code::TemporarilyUnavailable, "this node is stopping")
            }
        })?;
        if body.get("type").is_some_and(|kind| kind == "error") {
            let text = body.get("text").and_then(Value::as_str).unwrap_or("no reason given");
            return Err(Failure {
                code: body.get("code").and_then(Value::as_u64).unwrap_or(Code::Timeout as u64),
                text: text.into(),
            });
        }
        Ok(body.remove("value").unwrap_or(Value::Null))
    }
}
