//! The JSON messages between a test and its workers. Times and durations are in seconds.
//!
//! A worker takes its [`Settings`] as an argument, and starts a [`Caller`] for each line of its
//! input. After an empty line, it finishes its calls and begins no others. It exits only at the end
//! of its input, because an exit may lose a result that the store has not recorded yet.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// A caller replaces this text in a key by the number of times that it has finished all its steps.
pub const ROUND: &str = "{round}";

#[derive(Serialize, Deserialize)]
pub struct Settings {
    pub process: usize,
    /// The file to which all workers append their events.
    pub history: PathBuf,
    pub url: String,
    pub scope: String,
    pub lease: f64,
    pub store_timeout: f64,
    pub open_timeout: f64,
}

/// A thread or task that repeats its steps until the worker stops.
#[derive(Serialize, Deserialize)]
pub struct Caller {
    pub mode: Mode,
    pub method: Method,
    pub ttl: f64,
    pub stale_for: f64,
    pub renew_before: f64,
    /// The duration of one execution.
    pub work: f64,
    pub steps: Vec<Step>,
}

/// One call, and the pause after it.
#[derive(Serialize, Deserialize)]
pub struct Step {
    pub keys: Vec<String>,
    pub pause: f64,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum Mode {
    Thread,
    Task,
    /// Each call is a new task. Some faults show only if calls arrive while earlier ones wait.
    Arrivals,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum Method {
    Run,
    /// The work of `run` fails, with its result as the message.
    RunFailing,
    RunMany,
    Lock,
    Forget,
}

/// An entry of the history. Its times are from `CLOCK_MONOTONIC`, which all processes share.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Event {
    pub what: What,
    pub process: usize,
    pub key: String,
    pub began: f64,
    pub ended: f64,
    /// The unique name of an execution, such as `#2.17`, or the text of an error.
    pub result: String,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum What {
    /// The worker has opened its table.
    Ready,
    /// An execution has begun.
    Leading,
    /// An execution has ended, and is about to return its result.
    Execution,
    /// A call has received the result of an execution, which may be a planned failure.
    Call,
    Forget,
    /// A call has reported that the store is unavailable.
    StoreError,
    /// A call has reported any other error, or that its lead was taken over.
    Error,
    /// All calls of the worker have returned.
    Stopped,
}
