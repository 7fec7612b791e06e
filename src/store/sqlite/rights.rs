//! A new file is for all who may write to its directory: they could replace it anyway. So the web server's user can use what root's job has
//! made. The files that SQLite puts beside it get the same rights, and their owner and group as any new file does. Only root gives them the
//! file's own.

use std::fs::{self, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

/// Without the directory's leave, only its owner may read a file, whatever the umask: it has customers' responses.
const USUAL: u32 = 0o600;
const OF_GROUP: u32 = 0o060;
const OF_ALL: u32 = 0o006;
const WRITE: u32 = 0o222;
/// In such a directory, only its owner may replace a file.
const STICKY: u32 = 0o1000;
/// In such a directory, new files belong to its group. On other systems than Linux they do in any.
const SET_GROUP: u32 = 0o2000;

/// Makes an empty file. All is done to the file itself and not to its name, by which somebody may have put another one there.
pub(super) fn make(path: &Path) -> io::Result<()> {
    let directory = fs::metadata(path.parent().unwrap_or(path))?;
    let file = OpenOptions::new().write(true).create_new(true).mode(USUAL).open(path)?;
    let is_root = file.metadata()?.uid() == 0;
    if is_root {
        // If that doesn't work, it stays root's.
        let _ = fchown(&file, Some(directory.uid()), Some(directory.gid()));
    }
    let found = file.metadata()?;
    let mut mode = found.mode();
    let is_shared = is_root || directory.mode() & SET_GROUP != 0 || cfg!(not(target_os = "linux"));
    if is_shared && directory.mode() & OF_GROUP & WRITE != 0 && found.gid() == directory.gid() {
        mode |= OF_GROUP;
    }
    if directory.mode() & OF_ALL & WRITE != 0 && directory.mode() & STICKY == 0 {
        mode |= OF_ALL;
    }
    file.set_permissions(Permissions::from_mode(mode))
}
