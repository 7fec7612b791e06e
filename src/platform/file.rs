//! Attributes of files and volumes for which the standard library has no portable function.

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

/// Returns the bytes that this user may still write to a file's volume, if the system knows them.
#[cfg(unix)]
#[allow(unsafe_code, reason = "the standard library lacks these system calls")]
#[allow(clippy::useless_conversion, reason = "the widths of the fields depend on the system")]
pub(crate) fn free_space(path: &Path) -> Option<u64> {
    /// ext4 keeps some reserved blocks even from root: at most this many, and this fraction.
    const MAX_INTERNAL_BLOCKS: u64 = 4096;
    const INTERNAL_DIVISOR: u64 = 25;

    let path = std::ffi::CString::new(path.as_os_str().as_encoded_bytes()).ok()?;
    let mut volume = std::mem::MaybeUninit::<libc::statvfs>::uninit();
    // SAFETY: both pointers are valid during the call. If it succeeds, it has filled `volume`.
    let volume = unsafe {
        (libc::statvfs(path.as_ptr(), volume.as_mut_ptr()) == 0).then(|| volume.assume_init())?
    };
    // Some virtual file systems report no size.
    let total = Some(u64::from(volume.f_blocks)).filter(|blocks| *blocks > 0)?;
    let mut available = u64::from(volume.f_bavail);
    // SAFETY: `geteuid` has no preconditions.
    if unsafe { libc::geteuid() } == 0 {
        let internal = (total / INTERNAL_DIVISOR).min(MAX_INTERNAL_BLOCKS);
        available = available.max(u64::from(volume.f_bfree).saturating_sub(internal));
    }
    Some(available.saturating_mul(u64::from(volume.f_frsize)))
}

/// Returns `None`, because only Unix reports a volume's free space to this crate.
#[cfg(not(unix))]
pub(crate) fn free_space(_path: &Path) -> Option<u64> {
    None
}
