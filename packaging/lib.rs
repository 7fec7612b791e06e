//! The C libraries have no code of their own: they export the library's C ABI.

pub use library::ffi::*;
