//! What was released keeps working: README.md says what is checked, and what to do when a check fails.

mod api;
mod features;

// These need gcc, Python and the stores' servers. With the program come all stores.
#[cfg(feature = "cli")]
mod flags;
#[cfg(feature = "cli")]
mod languages;
#[cfg(feature = "cli")]
mod program;
#[cfg(feature = "cli")]
mod stored;
#[cfg(feature = "cli")]
mod told;
#[cfg(feature = "cli")]
mod versions;
#[cfg(feature = "cli")]
mod worker;
