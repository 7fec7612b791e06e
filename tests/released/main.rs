//! Checks that released programs and stored data keep working. See README.md for the checks, and
//! for how to handle a failure.

mod api;
mod features;

// These need gcc, Python and the stores' servers. The `cli` feature enables all stores.
#[cfg(feature = "cli")]
mod dump;
#[cfg(feature = "cli")]
mod flags;
#[cfg(feature = "cli")]
mod languages;
#[cfg(feature = "cli")]
mod missed;
#[cfg(feature = "cli")]
mod program;
#[cfg(feature = "cli")]
mod stored;
#[cfg(feature = "cli")]
mod versions;
#[cfg(feature = "cli")]
mod worker;
