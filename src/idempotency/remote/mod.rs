//! What a table knows about other processes.
//!
//! | file | responsibility |
//! |-|-|
//! | `listener.rs` | notifications about records that other processes settle |
//! | `long_waits.rs` | since when callers have waited for other processes |
//! | `recent_records.rs` | remembers a value for each recent record, in bounded memory |

pub(super) mod listener;
pub(super) mod long_waits;
pub(super) mod recent_records;
