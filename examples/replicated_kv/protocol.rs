//! The client protocol: one JSON object per line. Each request gets one response, in order.
//!
//! ```text
//! {"ask":"register","client":"ann","nonce":"7c1"}           {"answer":"registered","incarnation":3}
//! {"ask":"update","key":"x","add":5,"client":"ann","incarnation":3,"seq":1,"ack":1}
//!                                                           {"answer":"done","value":"5"}
//! {"ask":"read","key":"x"}                                  {"answer":"done","value":"5"}
//! ```

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::op::Op;

/// Parses a line. It goes through `Value` because, with arbitrary-precision numbers enabled,
/// `serde_json` cannot read numbers directly into a tagged enum.
pub fn parse<T: DeserializeOwned>(line: &str) -> serde_json::Result<T> {
    serde_json::from_str(line).and_then(serde_json::from_value)
}

/// A request. Any other line is rejected as malformed.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "snake_case")]
pub enum Ask {
    /// Starts a session. A retry with the same nonce returns the same session.
    Register { client: String, nonce: String },
    /// Keeps an idle session alive.
    KeepAlive { client: String, incarnation: u64 },
    /// Ends the client's session.
    Unregister { client: String },
    /// A linearizable read.
    Read { key: String },
    /// `"write":"v"`, `"cas":{"from":"v","to":"w"}`, `"add":1` or `"append":"v"`, executed once per
    /// sequence number.
    Update {
        key: String,
        #[serde(flatten)]
        op: Op,
        client: String,
        /// The value returned by `register`. If omitted, request 1 creates an implicit session.
        #[serde(default)]
        incarnation: u64,
        seq: u64,
        /// The client's lowest sequence number without a response.
        #[serde(default)]
        ack: u64,
    },
    /// Reports this node's progress. This is as expensive as taking a snapshot.
    Status,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "snake_case")]
pub enum Answer {
    /// The session has started.
    Registered { incarnation: u64 },
    /// The request was executed once, now or at an earlier attempt.
    Done { value: Option<String> },
    /// The request was executed once and failed. The code is 20 if the key does not exist, and 22
    /// if its value does not match or cannot be added to.
    Failed { code: i32 },
    /// The request had no effect. Retry at `leader`, if it is known.
    NotLeader { leader: Option<u64> },
    /// The outcome is unknown. Retry with the same sequence number at any node.
    Retry { why: String },
    /// This request was rejected, and retrying it has no effect. An earlier attempt may have been
    /// executed, which can no longer be determined after `expired` or `fenced`.
    Refused { kind: Refusal, why: String },
    /// The node's progress.
    Status(Status),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// The session has expired or never existed.
    Expired,
    /// The client has since registered a new session.
    Fenced,
    /// The client has already acknowledged this sequence number.
    SeqStale,
    /// The sequence number is beyond the window. This is the only temporary rejection.
    WindowFull,
    /// The sequence number was used for a different request.
    Conflict,
    /// The request was executed but its response was too large to cache, or a registration's name
    /// or nonce is too long.
    TooLarge,
    /// The line cannot be parsed or contains invalid values.
    Malformed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The latest term known to this node. `leader` is the leader of that term.
    pub term: u64,
    pub leader: Option<u64>,
    /// The index of the last entry in the log, which may be uncommitted.
    pub logged: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// A hash of the values and sessions, which is equal on all nodes at the same `applied`.
    pub state: String,
    /// Number of snapshots installed from a leader since this process started.
    pub installed: u64,
}
