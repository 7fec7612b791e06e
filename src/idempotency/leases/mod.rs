//! The leads that this process holds, from the store's grant until they are settled.
//!
//! | file | type | responsibility |
//! |-|-|-|
//! | `state.rs` | `LeadState` | decides every transition of a lead; pure |
//! | `registry.rs` | `LeaseRegistry` | stores the leads, and applies an event to one of them atomically |
//! | `driver.rs` | [`LeadDriver`] | turns calls into events, and makes the store calls that they require |
//! | `handovers.rs` | `Handovers` | remembers the failed settlements that the table finishes for their leaders |
//! | `heartbeat.rs` | [`Heartbeat`] | hands leads whose timer has fired to the driver, on worker threads |
//! | `forwarder.rs` | `Forwarder` | forwards the responses of busy keys to followers in other processes |
//! | `housekeeper.rs` | [`Housekeeper`] | purges expired records, and retries releases that have no owner any more |
//! | `cleanup.rs` | [`Cleanup`] | releases a claim or a lead that has no owner |
//! | `hook.rs` | [`LeadHook`] | lets a protocol take part in settling a lead |
//! | `failure.rs`, `notes.rs` | | the auxiliary records with a failure message and an operator note |
//!
//! Start at `state.rs`.

mod cleanup;
mod counters;
mod driver;
mod failure;
mod forwarder;
mod handovers;
mod heartbeat;
mod hook;
mod housekeeper;
mod notes;
mod registry;
mod state;

pub(super) use cleanup::Cleanup;
pub(crate) use driver::{GrantedLead, LeadDriver};
pub(super) use driver::{check_lease, check_len};
pub(super) use heartbeat::Heartbeat;
pub(crate) use hook::{HookFuture, LeadHook, SettledLead, Settlement};
pub(super) use housekeeper::Housekeeper;
pub(crate) use notes::{Notes, Timing};
pub(super) use registry::{ActiveLead, Reservation};
pub(super) use state::{LeadState, Lease};
