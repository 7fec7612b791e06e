//! The C ABI. `include/onceflight.h` is generated from these modules, whose documentation comments
//! are therefore written for Doxygen.
//!
//! Each function zeroes its out-parameters, validates its arguments, calls the same code as Rust
//! programs do, and returns a result code. `code::entry` catches panics.
//!
//! | Modules | Contents | Feature |
//! |-|-|-|
//! | `table`, `begin`, `lead`, `settle`, `stale`, `stored`, `stats` | Blocking calls | `capi-core` |
//! | `cache`, `object` | `get`, `insert` and `clear`; shared objects | `capi-core` |
//! | `queue`, `queue_event`, `settle_async` | Calls for event loops | `capi-core` |
//! | `many`, `sessions`, `key`, `events` | Batches, sessions, keys and the log | `capi-core` |
//! | `operate`, `sql`, `steps` | Operator calls; SQL for the caller's transaction | any store |
//! | `http`, `http_request`, `http_answer`, `http_reply` | `Idempotency-Key` rules | `capi` |
//! | `backend` | One interface for in-memory and store-backed tables | |
//! | `code`, `out`, `request`, `response`, `options`, `http_name` | Shared types | |
//! | `header` | The header's generator and template, which `build.rs` uses | `header` |
//!
//! Functions whose feature is disabled are not exported.
//!
//! - Handles are boxes or counted references. Responses, queues and tables own what they need of
//!   each other, so they may be freed in any order.
//! - A lead is an ID that the library looks up, so using one that has ended is safe.
//! - There are no callbacks other than object destructors, because many languages cannot run code
//!   on a foreign thread. Queues take their place.
//! - Structs begin with their size, so that older and newer headers work. A field that the library
//!   does not know must be 0.
//! - The library stays loaded after `dlclose`, because its threads outlive that.

#![allow(non_camel_case_types)] // cbindgen prints these names unchanged.
#![allow(clippy::missing_safety_doc)] // The header states the contract once, at its top.
#![allow(clippy::doc_markdown)] // Doxygen links C names only without backticks.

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
