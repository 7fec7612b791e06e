//! SQLite with forked and killed processes. Each case runs in its own child process, so that no
//! thread of another test is inside SQLite at the fork.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Instant;
use std::{env, fs};

use onceflight::store::{Claim, Claimed, RecordKey, Response, SqliteStore, Store};
use onceflight::{ErrorKind, IdempotencyTable};

use crate::harness::*;
use crate::sqlite_file::{connect, path};

const CHILD_URL: &str = "ONCEFLIGHT_TEST_SQLITE_PART";

/// Runs this case in a child process, on the given file.
fn start(path: &Path, case: &str) -> Child {
    Command::new(env::current_exe().expect("this program"))
        .args([&*format!("sqlite_processes::{case}"), "--exact", "--nocapture", "--test-threads=1"])
        .env(CHILD_URL, path)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("a process")
}

/// In the child process, returns the parent's store.
fn child_world() -> Option<World> {
    let path = env::var(CHILD_URL).ok()?;
    Some(World::of(&SQLITE, format!("sqlite:{path}"), b"scope".to_vec()))
}

/// Runs `case` in a process of its own, which must succeed.
fn run_in_child(case: &str) {
    let world = World::new(&SQLITE);
    let mut child = start(path(&world).as_ref(), case);
    let mut report = String::new();
    child.stdout.take().expect("a pipe").read_to_string(&mut report).expect("text");
    assert!(child.wait().expect("its end").success(), "{report}");
}

fn send_report(what: &str) {
    // The test harness captures `println`.
    writeln!(std::io::stdout(), "\nreport: {what}").expect("a pipe");
}

/// Reads the report of a child process, and returns it with the child's output stream.
fn read_report(child: &mut Child) -> (String, impl BufRead + use<>) {
    let mut output = BufReader::new(child.stdout.take().expect("a pipe"));
    let mut lines = output.by_ref().lines().map(|line| line.expect("text"));
    let report = lines.find_map(|line| line.strip_prefix("report: ").map(String::from));
    (report.expect("a report from the child"), output)
}

/// Forks and asserts that the child succeeds. The child exits without running the parent's
/// destructors.
pub fn fork(child: impl FnOnce() -> bool) {
    assert!(run_in_fork(child), "the child failed");
}

/// Runs `child` in a forked process and returns its result, or `false` if it panics.
fn run_in_fork(child: impl FnOnce() -> bool) -> bool {
    // SAFETY: The child only calls the library under test, and `_exit`.
    let pid = unsafe { libc::fork() };
    if pid == 0 {
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(child));
        // SAFETY: This ends the child without running the parent's destructors.
        unsafe { libc::_exit(if matches!(outcome, Ok(true)) { 42 } else { 1 }) };
    }
    assert!(pid > 0);
    let mut status = -1;
    // SAFETY: `pid` is the child that was just forked.
    assert_eq!(pid, unsafe { libc::waitpid(pid, &raw mut status, 0) });
    assert!(libc::WIFEXITED(status), "it died: {status}");
    libc::WEXITSTATUS(status) == 42
}

/// Counts this process's open files, since a child must not close inherited ones.
fn open_files() -> usize {
    // Without /proc, the count is always zero.
    fs::read_dir("/proc/self/fd").map_or(0, Iterator::count)
}

pub fn forked<T>(result: Result<T, onceflight::Error>) -> bool {
    result.is_err_and(|error| error.kind() == ErrorKind::Forked)
}

#[test]
fn forked_child_cannot_use_open_file() {
    let Some(world) = child_world() else {
        return run_in_child("forked_child_cannot_use_open_file");
    };
    let mut listener = world.store().listen();
    let key = world.key("k");
    let held = world.store().lead(&key, &claim()).held;
    let elsewhere = format!("{}.2", world.url);
    fork(|| {
        let store = &world.store().0;
        let message = SqliteStore::open(&world.url).expect_err("it was open").to_string();
        let response = Response::new(200, b"");
        let refused = [
            forked(store.claim(&key, &claim(), soon())),
            forked(store.complete(&key, held, &response, LONG, soon())),
            forked(store.release(&key, held, CANCEL, soon())),
            forked(store.read(&key, soon())),
            forked(store.purge(1, soon())),
            forked(store.listen(soon())),
            forked(listener.wait(soon(), &mut |_| ())),
            forked(SqliteStore::open(&world.url)),
            message.contains("was open when the parent process forked"),
        ];
        // The child can open another file, which its own child then cannot use.
        let own = SqliteStore::open(&elsewhere).expect("another file");
        let leads = own.claim(&key, &claim(), soon()).is_ok();
        fork(|| forked(SqliteStore::open(&elsewhere)) && forked(SqliteStore::open(&world.url)));
        drop(own);
        let again = SqliteStore::open(&elsewhere).is_ok();
        refused == [true; 9] && leads && again
    });
    // Dropping an inherited store in the child does not affect the parent.
    let second = SqliteStore::open(&elsewhere).expect("another file");
    let mut inherited = Some((second.listen(soon()).expect("a notification"), second));
    fork(|| {
        let before = open_files();
        drop(inherited.take());
        before == open_files() && forked(SqliteStore::open(&world.url))
    });
    drop(inherited);
    let _ = world.store().complete(&key, held, b"response", LONG);
    completed(world.store().claim(&key, &claim()));
}

/// A daemon with a zero umask must not create a world-writable file.
#[test]
fn new_file_is_private_regardless_of_umask() {
    use std::os::unix::fs::PermissionsExt;
    let Ok(path) = env::var(CHILD_URL) else {
        return run_in_child("new_file_is_private_regardless_of_umask");
    };
    let folder = format!("{path}.folder");
    fs::create_dir(&folder).expect("a folder");
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o755)).expect("it is ours");
    // SAFETY: The umask is process-wide, and this process runs no other test.
    unsafe { libc::umask(0) };
    let store = SqliteStore::open(&format!("sqlite:{folder}/keys.db")).expect("a store");
    store.claim(&RecordKey::new("", "k").expect("short"), &claim(), soon()).expect("a claim");
    for name in ["keys.db", "keys.db-wal", "keys.db-shm"] {
        let mode = fs::metadata(format!("{folder}/{name}")).expect("it is there").permissions();
        assert_eq!(mode.mode() & 0o777, 0o600, "{name}");
    }
    drop(store);
    fs::remove_dir_all(&folder).expect("it is there");
}

/// Dropping the table closes the file synchronously, so a child can open it and no WAL remains.
#[test]
fn dropped_table_has_closed_its_file() {
    let Ok(path) = env::var(CHILD_URL) else {
        return run_in_child("dropped_table_has_closed_its_file");
    };
    let url = format!("sqlite:{path}.3");
    let elsewhere = SqliteStore::open(&url).expect("a store");
    let key = RecordKey::new("", "led elsewhere").expect("a key");
    let led = elsewhere.claim(&key, &Claim { fingerprint: None, ..claim() }, soon());
    assert!(matches!(led, Ok(Claimed::Lead(_))), "{led:?}");
    drop(elsewhere);
    let table = IdempotencyTable::open(&url).expect("a table");
    drop(table.request("k").begin().expect("a lead"));
    // Waiting starts the listener thread too.
    let late = table.request("led elsewhere").timeout(SHORT).begin().expect_err("it is led");
    assert_eq!(late.kind(), ErrorKind::Timeout);
    drop(table);
    assert!(!fs::exists(format!("{path}.3-wal")).expect("a directory"), "the log is left");
    fork(|| SqliteStore::open(&url).is_ok());
}

/// A fork while another thread is inside SQLite cannot be recovered from.
#[test]
fn fork_during_sqlite_call_prevents_opening() {
    let Some(world) = child_world() else {
        return run_in_child("fork_during_sqlite_call_prevents_opening");
    };
    let other = connect(&world);
    other.execute_batch("BEGIN IMMEDIATE").expect("the lock");
    let elsewhere = format!("{}.2", world.url);
    thread::scope(|scope| {
        let waits = scope.spawn(|| world.store().lead(&world.key("k"), &claim()));
        eventually("a child that is refused", || {
            // A child can still open the file until the thread has entered SQLite.
            run_in_fork(|| forked(SqliteStore::open(&elsewhere))).then_some(())
        });
        other.execute_batch("COMMIT").expect("done");
        waits.join().expect("a lead");
    });
    fork(|| SqliteStore::open(&elsewhere).is_ok());
}

/// Processes open a missing file concurrently. All can use it, and one leads.
#[test]
fn concurrent_processes_create_the_tables() {
    const CASE: &str = "concurrent_processes_create_the_tables";
    if let Ok(path) = env::var(CHILD_URL) {
        let _ = std::io::stdin().read_exact(&mut [0]); // Wait until all have started.
        let store = SqliteStore::open(&format!("sqlite:{path}")).expect("a store");
        let key = RecordKey::new("scope", "key").expect("a key");
        let claimed = store.claim(&key, &claim(), soon()).expect("a reply");
        return send_report(if matches!(claimed, Claimed::Lead(_)) { "leads" } else { "follows" });
    }
    for _ in 0..4 {
        let path = env::temp_dir().join(unique());
        let mut children: Vec<_> = (0..6).map(|_| start(&path, CASE)).collect();
        for child in &mut children {
            child.stdin.take().expect("a pipe").write_all(b"!").expect("it listens");
        }
        let (mut report, _outputs): (Vec<_>, Vec<_>) = children.iter_mut().map(read_report).unzip();
        report.sort();
        assert_eq!(report, ["follows", "follows", "follows", "follows", "follows", "leads"]);
        assert!(children.iter_mut().all(|child| child.wait().expect("its end").success()));
        fs::remove_file(path).expect("it is there");
    }
}

/// LXC and systemd-nspawn give each container its own boot ID.
#[cfg(target_os = "linux")]
#[test]
fn container_respects_the_leases_of_another() {
    const CASE: &str = "container_respects_the_leases_of_another";
    const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
    let boot_id = || fs::read_to_string(BOOT_ID).expect("the id of the boot");
    if let Some(world) = child_world() {
        let claimed = world.store().claim(&world.key("k"), &claim());
        let what = if matches!(claimed, Claimed::InProgress { .. }) { "waits" } else { "leads" };
        return send_report(&format!("{what} {}", boot_id().trim()));
    }
    let world = World::new(&SQLITE);
    let own = format!("{}.boot", path(&world));
    fs::write(&own, "00000000-1111-4222-8333-444444444444\n").expect("a file");
    let in_container = |program: &Path| {
        let mount = format!("mount --bind '{own}' {BOOT_ID} && exec \"$0\" \"$@\"");
        let mut command = Command::new("unshare");
        command.args(["--user", "--map-root-user", "--mount", "sh", "-c", &*mount]).arg(program);
        command
    };
    if !in_container("true".as_ref()).status().is_ok_and(|status| status.success()) {
        // The test harness captures `eprintln`.
        return writeln!(std::io::stderr(), "{CASE} SKIPPED: nothing can be mounted here")
            .expect("stderr");
    }
    let inside = World::of(&SQLITE, world.url.clone(), b"scope".to_vec());
    inside.store().lead(&inside.key("k"), &claim());
    let output = in_container(&env::current_exe().expect("this program"))
        .args([&*format!("sqlite_processes::{CASE}"), "--exact", "--nocapture", "--test-threads=1"])
        .env(CHILD_URL, path(&world))
        .output()
        .expect("a process");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("report: waits 00000000-1111"), "{report}");
}

/// With `docker run -v keys.db:/data/keys.db`, each container would have its own WAL.
#[cfg(target_os = "linux")]
#[test]
fn bind_mounted_file_is_rejected() {
    const CASE: &str = "bind_mounted_file_is_rejected";
    if let Some(world) = child_world() {
        let opened = SqliteStore::open(&world.url);
        return send_report(&opened.map_or_else(|error| error.to_string(), |_| "opened".into()));
    }
    let world = World::new(&SQLITE);
    let folder = format!("{}.folder", path(&world));
    fs::create_dir(&folder).expect("a folder");
    let place = format!("{folder}/keys.db");
    fs::write(&place, "").expect("a file to mount over");
    let report = |source: &str, target: &str| {
        let mut command = Command::new("unshare");
        let script = format!("mount --bind '{source}' '{target}' && exec \"$0\" \"$@\"");
        command.args(["--user", "--map-root-user", "--mount", "sh", "-c", &*script]);
        command.arg(env::current_exe().expect("this program"));
        command.args([
            &*format!("sqlite_processes::{CASE}"),
            "--exact",
            "--nocapture",
            "--test-threads=1",
        ]);
        let output = command.env(CHILD_URL, &place).output().expect("a process");
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let Some(alone) = report(path(&world), &place) else {
        return writeln!(std::io::stderr(), "{CASE} SKIPPED: nothing can be mounted here")
            .expect("stderr");
    };
    assert!(alone.contains("mount the directory"), "{alone}");
    let whole = report(&folder, &folder).expect("what could be mounted");
    assert!(whole.contains("report: opened"), "{whole}");
    fs::remove_dir_all(folder).expect("it is there");
}

/// A process that is killed during a transaction leaves no changes and no lock.
#[test]
fn killed_writer_leaves_no_trace() {
    const CASE: &str = "killed_writer_leaves_no_trace";
    if let Some(world) = child_world() {
        let other = connect(&world);
        other
            .execute_batch("BEGIN IMMEDIATE; UPDATE onceflight_records SET scope = x'00'")
            .expect("the lock");
        send_report("holds");
        let _ = std::io::stdin().read_exact(&mut [0]); // Block until the parent kills this process.
        return;
    }
    let world = World::new(&SQLITE);
    let (key, other) = (world.key("k"), world.key("l"));
    let held = world.store().lead(&key, &claim()).held;
    let mut child = start(path(&world).as_ref(), CASE);
    let (report, _output) = read_report(&mut child);
    assert_eq!(report, "holds");
    // SAFETY: The signal goes to the child that was just started.
    assert_eq!(0, unsafe { libc::kill(child.id().cast_signed(), libc::SIGSTOP) });
    let deadline = Instant::now() + SHORT;
    failed(world.store().0.claim(&other, &claim(), deadline));
    assert!(deadline.elapsed() < MAX_WAIT / 4, "{:?} late", deadline.elapsed());
    in_progress(world.store().claim(&key, &claim()));
    child.kill().expect("it lives");
    child.wait().expect("its end");
    world.store().lead(&other, &claim());
    let _ = world.store().complete(&key, held, b"response", LONG);
    completed(world.store().claim(&key, &claim()));
}
