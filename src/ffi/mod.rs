//! The C ABI: `include/onceflight.h`, generated from these files.
//!
//! Each C function resets its out-parameters, checks its arguments, calls what Rust programs call, and returns the result as an
//! `int32_t`. `code::entry` catches panics.
//!
//! | files | what they have |
//! |-|-|
//! | `table`, `begin`, `lead`, `settle`, `stale`, `stored`, `stats` | the calls of a table, on threads that may block |
//! | `queue`, `queue_event`, `settle_async` | the same for event loops |
//! | `cache`, `object` | `get`, `insert` and `clear`; responses that carry an object |
//! | `many` | many keys in one call |
//! | `sessions` | the sessions of a replicated state machine |
//! | `http`, `http_request`, `http_name`, `http_answer`, `http_reply` | the rules for `Idempotency-Key` |
//! | `key`, `sql`, `steps`, `events` | keys and fingerprints, SQL statements and steps, the log |
//! | `operate` | what operators do with records |
//! | `backend` | a table in memory and one over a store, behind the same functions |
//! | `code`, `out`, `request`, `response`, `options` | what all of them share: errors, out-parameters, structs, responses, options |
//!
//! The feature `capi-core` exports the in-memory table, batches, queues, keys, the log and
//! sessions. Any store's feature adds that store, `operate`, `sql` and `steps`, and `capi` adds the
//! HTTP functions. Functions that are left out are not exported.
//!
//! Handles are pointers to boxes and to counted references. Responses, queues and tables keep alive what they need of each
//! other, so callers may free them in any order. A lead is a number: the library looks it up, and refuses one that is over.
//!
//! - Nothing calls back, since many languages can't run code on a foreign thread. There are queues instead.
//! - Structs begin with their size, so that older and newer headers work. A field that the library doesn't know must be 0.
//! - The library stays loaded after a `dlclose`, because its threads outlive that.

#![allow(non_camel_case_types)] // C's names, as cbindgen prints them
#![allow(clippy::missing_safety_doc)] // it would be copied into the header; the rules stand there once
#![allow(clippy::doc_markdown)] // the docs become the header's, where backticks would be noise

mod backend;
mod begin;
mod cache;
mod code;
mod events;
#[cfg(all(feature = "sqlite", target_os = "linux", target_pointer_width = "64"))]
mod file_locks;
#[cfg(feature = "capi")]
mod http;
#[cfg(feature = "capi")]
mod http_answer;
mod http_name;
#[cfg(feature = "capi")]
mod http_reply;
#[cfg(feature = "capi")]
mod http_request;
mod key;
mod lead;
mod many;
mod object;
#[cfg(feature = "store")]
mod operate;
mod options;
mod out;
mod queue;
mod queue_event;
mod request;
mod response;
mod sessions;
mod settle;
mod settle_async;
#[cfg(feature = "store")]
mod sql;
mod stale;
mod stats;
#[cfg(feature = "store")]
mod steps;
mod stored;
mod table;
mod turn;

pub use self::http_name::*;
#[cfg(feature = "capi")]
pub use self::{http::*, http_answer::*, http_reply::*, http_request::*};
#[cfg(feature = "store")]
pub use self::{operate::*, sql::*, steps::*};
pub use begin::*;
pub use cache::*;
pub use code::*;
pub use events::*;
pub use key::*;
pub use lead::*;
pub use many::*;
pub use object::*;
pub use options::*;
pub use queue::*;
pub use queue_event::*;
pub use request::*;
pub use response::*;
pub use sessions::*;
pub use settle::*;
pub use settle_async::*;
pub use stale::*;
pub use stats::*;
pub use stored::*;
pub use table::*;
pub use turn::*;
