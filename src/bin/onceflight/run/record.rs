//! The stored format of a run. Stored records must stay readable, so JSON members can be added,
//! but must not be changed or removed.
//!
//! | Field of the record | Content |
//! |-|-|
//! | checkpoint | a [`Run`] as one line of JSON |
//! | response | the same line, followed by the chunks of the [`Output`]; the status is the exit code |

use std::fmt;
use std::time::Duration;

use onceflight::Response;
use onceflight::store::{Held, Record};
use serde_json::{Value, json};

use super::options::{self, Options};
use super::output::Output;
use super::slot;

const FORMAT: u64 = 1;

/// One execution of a job.
#[derive(Clone)]
pub struct Run {
    /// 32 random hexadecimal digits.
    pub id: String,
    pub epoch: u64,
    pub host: String,
    /// The process ID of the leader.
    pub(super) process: u64,
    /// See [`Options::invoked_at`].
    pub invoked_at: i64,
    /// When the job started, in seconds since 1970.
    pub since: i64,
    pub at_most_once: bool,
    /// Whether the job's output is stored, which `--no-capture` prevents.
    pub is_captured: bool,
    /// The hash of the command line, for a run with `--anew` and `--key`.
    command: Option<String>,
    /// When the job ended. A checkpoint lacks this, and a stored result may lack it too.
    pub ended: Option<i64>,
    /// The number of bytes that the job wrote to stdout. A checkpoint lacks this, and a stored
    /// result may lack it too.
    pub stdout_len: Option<u64>,
    /// Whether a later command has stored this result again, because it could not start its own
    /// job. The ID and the epoch are then those of that command.
    pub is_restored: bool,
}

impl Run {
    pub(super) fn new(held: Held, options: &Options) -> Self {
        let id = format!("{:032x}", u128::from_be_bytes(held.token.0));
        let is_compared = options.anew && options.key.is_some();
        Self {
            command: is_compared.then(|| slot::command_hash(options, &id)),
            id,
            epoch: held.epoch,
            host: whoami::hostname().unwrap_or_else(|_| "unknown host".into()),
            process: std::process::id().into(),
            invoked_at: options.invoked_at,
            since: options::now(),
            at_most_once: options.at_most_once,
            is_captured: !options.no_capture,
            ended: None,
            stdout_len: None,
            is_restored: false,
        }
    }

    /// Returns the latest run of a record. Returns `None` until that run has written its
    /// checkpoint, because any checkpoint before then belongs to an earlier run.
    pub fn from_record(record: &Record) -> Option<Self> {
        let bytes = record.response.as_ref().map(Response::data).or(record.checkpoint.as_deref());
        Self::decode_from(bytes).filter(|run| run.epoch == record.epoch)
    }

    /// Decodes the run in a checkpoint or a response.
    pub(super) fn decode_from(bytes: Option<&[u8]>) -> Option<Self> {
        Some(Self::decode(bytes?)?.0)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let line = json!({
            "run": FORMAT,
            "id": self.id,
            "epoch": self.epoch,
            "host": self.host,
            "process": self.process,
            "asked": self.invoked_at,
            "since": self.since,
            "at_most_once": self.at_most_once,
            "captured": self.is_captured,
            "command": self.command,
            "ended": self.ended,
            "stdout_len": self.stdout_len,
            "restored": self.is_restored,
        });
        format!("{line}\n").into()
    }

    /// Decodes the JSON line, and returns the bytes after it too.
    pub(super) fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (line, rest) = bytes.split_at(bytes.iter().position(|&byte| byte == b'\n')? + 1);
        let line = serde_json::from_slice(line).ok().filter(|it: &Value| it["run"] == FORMAT)?;
        // The ID is validated because it is used as a file name.
        let id = line["id"].as_str().filter(|id| id.bytes().all(|it| it.is_ascii_hexdigit()))?;
        let run = Self {
            id: id.into(),
            epoch: line["epoch"].as_u64()?,
            host: line["host"].as_str()?.into(),
            process: line["process"].as_u64()?,
            invoked_at: decode_time(&line["asked"])?,
            since: decode_time(&line["since"])?,
            at_most_once: line["at_most_once"] == true,
            is_captured: line["captured"] != false,
            command: line["command"].as_str().map(Into::into),
            ended: decode_time(&line["ended"]),
            stdout_len: line["stdout_len"].as_u64(),
            is_restored: line["restored"] == true,
        };
        Some((run, rest))
    }

    /// Returns whether this run is known to have the command line of `options`. Without `--key`,
    /// the record's key already contains the command line.
    pub(super) fn has_command_of(&self, options: &Options) -> bool {
        options.key.is_none() || self.command == Some(slot::command_hash(options, &self.id))
    }

    /// Returns the time since the job ended, if its end was recorded.
    pub(super) fn age(&self) -> Option<Duration> {
        Some(options::system_time(self.ended?).elapsed().unwrap_or_default())
    }

    /// Returns whether this run belongs to a period before the one in `options`.
    pub(super) fn is_before(&self, options: &Options) -> bool {
        options.period.as_ref().is_some_and(|period| self.invoked_at < period.start)
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let since = options::timestamp(self.since);
        write!(f, "{} (process {}, since {since})", self.host.escape_debug(), self.process)
    }
}

/// Names a run in a message. `run` is `None` if the run has written no checkpoint.
pub(super) fn describe_run(run: Option<&Run>) -> String {
    run.map_or_else(|| "an earlier run".into(), |run| format!("the run on {run}"))
}

/// Decodes seconds since 1970. Times too far in the future are rejected, because they cannot be
/// formatted.
pub(super) fn decode_time(value: &Value) -> Option<i64> {
    value.as_i64().filter(|time| *time < 1 << 37)
}

/// A finished run.
pub struct Outcome {
    pub run: Run,
    pub code: u8,
    pub output: Output,
}

impl Outcome {
    pub fn encode(&self) -> Response {
        let mut data = self.run.encode();
        self.output.encode(&mut data);
        Response::new(self.code.into(), &data)
    }

    pub fn decode(response: &Response) -> Option<Self> {
        let (run, rest) = Run::decode(response.data())?;
        Some(Self { run, code: response.status().try_into().ok()?, output: Output::decode(rest)? })
    }
}
