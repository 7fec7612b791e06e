//! The records that a table stores beside a key's own record.
//!
//! | file | responsibility |
//! |-|-|
//! | `keys.rs` | the keys of all auxiliary records |
//! | `record.rs` | writes and reads a record that holds a value |
//! | `stale/` | copies of outdated responses |
//! | `missed_responses.rs` | forwards the responses of a busy key to followers in other processes |
//! | `guard_baselines.rs` | the versions of a key's records when its guard was granted |

pub(super) mod guard_baselines;
pub(super) mod keys;
pub(super) mod missed_responses;
pub(crate) mod record;
pub(super) mod stale;
