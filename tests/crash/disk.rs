//! A small file system that a test can fill.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use crate::harness::Fixture;
use crate::worker::{self, Worker};

/// The user that the worker runs as in its namespace.
#[derive(Clone, Copy)]
pub enum User {
    /// Root can mount file systems.
    Root,
    /// An unprivileged user can run servers, which are killed when the worker exits.
    #[cfg(any(feature = "mysql", feature = "postgres"))]
    Nobody,
}

/// In a worker, returns a file system of the given size. In the test process, runs that worker to
/// success and returns `None`. If mounting is not permitted, prints a notice and skips the worker.
pub fn small(fixture: &Fixture, size: &str, user: User) -> Option<PathBuf> {
    let disk = fixture.dir.join("disk");
    if worker::task::<()>().is_some() {
        return Some(disk);
    }
    fs::create_dir(&disk).expect("a directory");
    let may_mount = mounted(&disk, size, user).arg("true").status();
    if !may_mount.is_ok_and(|status| status.success()) {
        let notice = format!("{} SKIPPED: a file system can't be mounted here", fixture.test);
        writeln!(io::stderr(), "{notice}").expect("stderr"); // The test harness captures `eprintln`.
        return None;
    }
    let mut command = mounted(&disk, size, user);
    command.arg(env::current_exe().expect("this program"));
    Worker::start_with(command, fixture, ()).expect_success();
    None
}

/// Returns a command that runs its trailing arguments in new namespaces, where the file system is
/// mounted without privileges and is invisible to other processes.
fn mounted(disk: &Path, size: &str, user: User) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--user", "--map-root-user", "--mount"]);
    let script = match user {
        User::Root => r#"mount -t tmpfs -o "size=$1" none "$0" && shift && exec "$@""#,
        #[cfg(any(feature = "mysql", feature = "postgres"))]
        User::Nobody => {
            command.args(["--pid", "--mount-proc", "--fork", "--kill-child"]);
            r#"mount -t tmpfs -o "size=$1" none "$0" && shift &&
                exec unshare --user --map-user=65534 --map-group=65534 "$@""#
        }
    };
    command.args(["sh", "-c", script]).arg(disk).arg(size);
    command
}
