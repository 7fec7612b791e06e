//! Uninterrupted traffic on stores that are healthy, but slow and busy.
//!
//! Worker processes call the same keys and record a history, which is then checked. `README.md` has
//! the commands and variables.

#![cfg(target_os = "linux")]

mod checks;
mod condition;
mod controls;
mod deployment;
mod history;
mod keys;
#[path = "../crash/log.rs"]
mod log;
mod operations;
mod overload;
mod protocol;
mod traffic;
mod worker;
