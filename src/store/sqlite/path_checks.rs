//! Rejects a file that processes could open under different paths.
//!
//! SQLite puts the WAL next to the path by which it opened the file. A file with two paths has two
//! WALs, so processes would miss each other's commits and could lead the same key.

use std::path::Path;

use super::connection::has_wal;
use crate::error::Error;

/// Checks for hard links and bind mounts. `path` must be absolute and free of symbolic links, which
/// SQLite resolves itself. Hard links are accepted if the file is opened read-only and has no WAL,
/// because incremental backups often link to the previous day's file.
pub(super) fn check(path: &Path, link_count: u64, read_only: bool) -> Result<(), Error> {
    let refused =
        |why| Err(Error::store(format!("{} can't be shared safely: {why}", path.display())));
    if link_count > 1 && (!read_only || has_wal(path)) {
        return refused(
            "it has another name (a hard link), and a process that opens it by that name uses another write-ahead log; copy the file, and \
             delete the other name",
        );
    }
    // Systems other than Linux have no `mountinfo`, and cannot mount a single file.
    let mounts = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
    if is_mounted(path, &mounts) {
        return refused(
            "it is mounted alone, as with `docker run -v keys.db:/data/keys.db`, so its write-ahead log is not shared; mount the \
             directory that it is in",
        );
    }
    Ok(())
}

/// Returns whether `path` itself is a mount point, given the contents of Linux's `mountinfo`.
fn is_mounted(path: &Path, mounts: &[u8]) -> bool {
    let mut name = Vec::new(); // The path with mountinfo's escapes.
    for &byte in path.as_os_str().as_encoded_bytes() {
        match byte {
            b' ' | b'\t' | b'\n' | b'\\' => name.extend(format!("\\{byte:03o}").bytes()),
            _ => name.push(byte),
        }
    }
    mounts
        .split(|&byte| byte == b'\n')
        .any(|line| line.split(|&byte| byte == b' ').nth(4) == Some(&name))
}

#[cfg(test)]
mod tests {
    use super::is_mounted;

    #[test]
    fn mount_point_matches_whole_path_only() {
        let mounts = b"22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
            36 22 8:1 /srv/keys.db /data/keys.db rw - ext4 /dev/sda1 rw\n\
            37 22 8:1 /srv/b /my\\040keys\\134.db rw - ext4 /dev/sda1 rw\n";
        for (path, expected) in [
            ("/data/keys.db", true),
            ("/my keys\\.db", true),
            ("/srv/keys.db", false),
            ("/data/keys.db2", false),
            ("/data", false),
        ] {
            assert_eq!(is_mounted(path.as_ref(), mounts), expected, "{path}");
        }
    }
}
