//! File attributes that the standard library provides only on Unix.

use std::io;
use std::path::Path;

/// Returns the number of names (hard links) that a file has.
#[cfg(unix)]
pub(crate) fn link_count(path: &Path) -> io::Result<u64> {
    use std::os::unix::fs::MetadataExt;
    // The file is not opened, because closing it would release the process's POSIX locks on it.
    Ok(std::fs::metadata(path)?.nlink())
}

/// Returns the number of names (hard links) that a file has.
#[cfg(windows)]
pub(crate) fn link_count(path: &Path) -> io::Result<u64> {
    let file = std::fs::File::open(path)?;
    Ok(winapi_util::file::information(&file)?.number_of_links())
}
