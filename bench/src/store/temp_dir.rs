//! A temporary directory next to the executable, which must be on a real disk.

use std::fs;
use std::path::PathBuf;

pub struct TempDir {
    directory: PathBuf,
}

impl TempDir {
    pub fn new() -> Self {
        let program = std::env::current_exe().expect("the path of this program");
        let directory = program.with_file_name(format!("stores-{}", std::process::id()));
        fs::create_dir_all(&directory)
            .expect("failed to create a directory next to the executable");
        let disk = Self { directory };
        // On tmpfs, syncs are free and the results would be meaningless.
        assert_ne!(disk.file_system(), "tmpfs", "the target directory isn't on a disk");
        disk
    }

    /// Returns the URL of a SQLite file in the directory.
    pub fn url(&self, name: &str) -> String {
        format!("sqlite:{}", self.directory.join(name).display())
    }

    /// Returns the type of the directory's file system.
    fn file_system(&self) -> String {
        let text = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        let mounts = text.lines().filter_map(|line| {
            let mut fields = line.split(' ').skip(1);
            Some((fields.next()?, fields.next()?))
        });
        // Choose the innermost mount, and the last one if several share a mount point.
        let under = mounts.filter(|(mount_point, _)| self.directory.starts_with(mount_point));
        under
            .max_by_key(|(mount_point, _)| mount_point.len())
            .map_or("unknown", |(_, file_system)| file_system)
            .to_owned()
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        // Any leftovers are in the target directory, where `cargo clean` removes them.
        let _ = fs::remove_dir_all(&self.directory);
    }
}
