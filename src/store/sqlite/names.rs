//! Refuses a file that processes may open by different names.
//!
//! SQLite puts the write-ahead log beside the name by which it opened the file. So a file with two names has two logs, and
//! who uses one doesn't see what the other says: each leads the same keys.

use std::fs::Metadata;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::error::Error;

/// `path` is whole and without symbolic links, which SQLite follows by itself. Without a log, whoever only reads may read the file by
/// any of its names: backups are often links to the one of the day before.
pub(super) fn check(path: &Path, metadata: &Metadata, to_read: bool) -> Result<(), Error> {
    let refused =
        |why| Err(Error::store(format!("{} can't be shared safely: {why}", path.display())));
    if metadata.nlink() > 1 && (!to_read || has_log(path)) {
        return refused(
            "it has another name (a hard link), and who opens it by that one has another write-ahead log; copy the file, and \
             delete the other name",
        );
    }
    // Elsewhere than on Linux there is no such list, and a file can't be mounted.
    let mounts = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
    if is_mounted(path, &mounts) {
        return refused(
            "it is mounted alone, as by `docker run -v keys.db:/data/keys.db`, and its write-ahead log isn't; mount the \
             directory that it is in",
        );
    }
    Ok(())
}

/// Whether there is anything in the file's write-ahead log.
pub(super) fn has_log(path: &Path) -> bool {
    let mut log = path.as_os_str().to_owned();
    log.push("-wal");
    Path::new(&log).metadata().is_ok_and(|log| log.len() > 0)
}

/// Whether something is mounted at the path itself, by the lines of Linux's `mountinfo`.
fn is_mounted(path: &Path, mounts: &[u8]) -> bool {
    let mut name = Vec::new(); // as it stands there
    for &byte in path.as_os_str().as_bytes() {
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
    fn a_mount_is_found_by_its_whole_name() {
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
