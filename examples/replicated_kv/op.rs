//! The operations that update a key's value.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Op {
    Write(String),
    /// Writes `to` if the value is `from`.
    Cas {
        from: String,
        to: String,
    },
    /// Adds to an integer and returns the sum. A missing key counts as 0.
    Add(i64),
    /// Appends to a string and returns the result. A missing key counts as empty.
    Append(String),
}

/// Response statuses: 0 for success, or a Maelstrom error code.
pub mod status {
    pub const OK: i32 = 0;
    pub const NO_SUCH_KEY: i32 = 20;
    /// The current value does not allow the operation.
    pub const PRECONDITION_FAILED: i32 = 22;
}
