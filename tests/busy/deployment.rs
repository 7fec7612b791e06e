//! The store of a history: its server, its disk, and each process's connection to it.

use std::env;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use test_support::proxy::Proxy;
use test_support::servers::Servers;
use test_support::{TempDir, temp_dir};

use crate::condition::Condition;

const SQLITE_FILE: &str = "store.db";
const SYNC_TIME: Duration = Duration::from_millis(20);

pub struct Deployment {
    /// The server's URL, or `None` for SQLite.
    url: Option<String>,
    _own_servers: Option<Servers>,
    pub disk: Disk,
}

impl Deployment {
    /// Uses a server of `scripts/servers.sh run` if the condition allows it, and otherwise starts
    /// one.
    pub fn start(store: &str, condition: &Condition) -> Self {
        let disk = Disk::new(SYNC_TIME);
        let (url, own_servers) = match env::var(format!("ONCEFLIGHT_TEST_{}", store.to_uppercase()))
        {
            _ if store == "sqlite" => (None, None),
            Ok(url) if !condition.needs_own_server() => (Some(url), None),
            _ => {
                let servers = Servers::start(store, &[("LD_PRELOAD", disk.library().as_os_str())]);
                (Some(servers.url.clone()), Some(servers))
            }
        };
        // Each Memcached server would have a pool of its own, so only the first is used.
        let url = url.and_then(|url| url.split(',').next().map(String::from));
        Self { url, _own_servers: own_servers, disk }
    }

    /// Returns the URL for one process, and the proxy that it leads to.
    pub fn connect(
        &self,
        dir: &Path,
        round_trip: Duration,
        max_connections: usize,
    ) -> (String, Option<Proxy>) {
        let Some(url) = &self.url else {
            return (format!("sqlite:{}", dir.join(SQLITE_FILE).display()), None);
        };
        let (mut proxies, url) = Proxy::for_url(url);
        let proxy = proxies.remove(0);
        proxy.delay_replies(round_trip);
        proxy.hide_disconnects();
        (format!("{url}?max_connections={max_connections}"), Some(proxy))
    }

    pub fn start_script(&self, dir: &Path, script: &str) -> Child {
        let mut shell = Command::new("sh");
        // With `exec`, killing the child ends the command itself.
        shell.arg("-c").arg(format!("exec {script}")).stdin(Stdio::null()).stdout(Stdio::null());
        match &self.url {
            Some(url) => shell.env("PORT", port(url).expect("the URL should have a port")),
            None => shell.env("FILE", dir.join(SQLITE_FILE)),
        };
        shell.spawn().expect("sh should start")
    }
}

fn port(url: &str) -> Option<&str> {
    url.rsplit_once(':')?.1.split('/').next()
}

/// Controls the syncs of processes that preload `slow_disk.c`.
pub struct Disk(TempDir);

impl Disk {
    /// Creates a disk whose syncs take `sync_time` while it is slow.
    pub fn new(sync_time: Duration) -> Self {
        let disk = Self(temp_dir());
        let mut gcc = Command::new("gcc");
        gcc.args(["-shared", "-fPIC", "-o"]).arg(disk.library());
        gcc.arg(format!("-DSLOW=\"{}\"", disk.counter().display()));
        gcc.arg(format!("-DSYNC_MICROSECONDS={}", sync_time.as_micros()));
        gcc.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/busy/slow_disk.c"));
        assert!(gcc.status().expect("gcc should start").success());
        disk
    }

    /// Returns the path to put in `LD_PRELOAD`.
    pub fn library(&self) -> PathBuf {
        self.0.path().join("slow_disk.so")
    }

    pub fn slow_down(&self) {
        fs::write(self.counter(), "").unwrap();
        // If the tests run as root, the servers run as another user.
        fs::set_permissions(self.counter(), Permissions::from_mode(0o666)).unwrap();
    }

    /// Makes the disk fast again, and returns the number of slow syncs.
    pub fn reset(&self) -> u64 {
        let Ok(counter) = fs::metadata(self.counter()) else { return 0 };
        fs::remove_file(self.counter()).unwrap();
        counter.len()
    }

    fn counter(&self) -> PathBuf {
        self.0.path().join("slow")
    }
}
