//! Exports the C ABI of the `onceflight` crate from a shared and a static library.

pub use library::ffi::*;
