//! Helpers that onceflight's tests share.

#[cfg(unix)]
pub mod authority;
pub mod example;
pub mod grace;
pub mod polled;
pub mod polling;
pub mod proxy;
pub mod random;
pub mod servers;

pub use tempfile::TempDir;

/// The root of the repository.
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// Creates a directory that is deleted on drop.
pub fn temp_dir() -> TempDir {
    TempDir::with_prefix("onceflight-").expect("a temporary directory")
}
