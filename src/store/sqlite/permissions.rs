//! Sets the owner and permissions of a new file.
//!
//! All users who can write to the directory get access, since they could replace the file anyway. A
//! web server can thus use a file that a root job created. SQLite gives its auxiliary files the
//! same permissions, but copies the owner and group only when it runs as root.

use std::fs::{self, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

/// By default only the owner has access, regardless of the umask, because the file holds responses.
const OWNER_ONLY: u32 = 0o600;
const GROUP_ACCESS: u32 = 0o060;
const OTHER_ACCESS: u32 = 0o006;
const WRITE: u32 = 0o222;
/// In a sticky directory, only a file's owner may replace it.
const STICKY: u32 = 0o1000;
/// In a setgid directory, new files inherit the directory's group. Outside Linux, new files inherit
/// the group in every directory.
const SET_GROUP: u32 = 0o2000;

/// Creates an empty file. The owner and permissions are set through the file descriptor, because
/// another process could replace the file at `path` in the meantime.
pub(super) fn create(path: &Path) -> io::Result<()> {
    let directory = fs::metadata(path.parent().unwrap_or(path))?;
    let file = OpenOptions::new().write(true).create_new(true).mode(OWNER_ONLY).open(path)?;
    let is_root = file.metadata()?.uid() == 0;
    if is_root {
        // If this fails, root remains the owner.
        let _ = fchown(&file, Some(directory.uid()), Some(directory.gid()));
    }
    let found = file.metadata()?;
    let mut mode = found.mode();
    let is_shared = is_root || directory.mode() & SET_GROUP != 0 || cfg!(not(target_os = "linux"));
    if is_shared && directory.mode() & GROUP_ACCESS & WRITE != 0 && found.gid() == directory.gid() {
        mode |= GROUP_ACCESS;
    }
    if directory.mode() & OTHER_ACCESS & WRITE != 0 && directory.mode() & STICKY == 0 {
        mode |= OTHER_ACCESS;
    }
    file.set_permissions(Permissions::from_mode(mode))
}
