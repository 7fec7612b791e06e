//! Programs written against the released Rust API. They are compiled but never run: if they stop
//! compiling, so do users' programs.
//!
//! `snapshot.rs` is generated, and covers all of 5f91736 with every feature enabled. The other
//! modules cover the first release, and also check which feature provides each item.

#![allow(dead_code, unused_imports, deprecated, trivial_bounds, clippy::all, clippy::pedantic)]

#[cfg(feature = "ureq")]
mod client;
#[cfg(feature = "capi")]
mod ffi;
#[cfg(feature = "http")]
mod http;
#[cfg(feature = "store")]
mod idempotency;
mod session;
#[cfg(all(
    feature = "capi",
    feature = "cli",
    feature = "rayon",
    feature = "telemetry",
    feature = "ureq"
))]
#[rustfmt::skip]
#[allow(warnings, reason = "generated code")]
mod snapshot;
#[cfg(feature = "store")]
mod store;
mod table;

use std::panic::{RefUnwindSafe, UnwindSafe};

/// What most types are to threads.
trait Shared: Send + Sync + Unpin {}
impl<T: Send + Sync + Unpin> Shared for T {}

/// What plain data is beyond that.
trait Plain: Shared + UnwindSafe + RefUnwindSafe {}
impl<T: Shared + UnwindSafe + RefUnwindSafe> Plain for T {}
