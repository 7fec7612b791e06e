//! A store whose disk or network can be made slow.
//!
//! A relay delays each reply, and limits the bytes a second of each connection. On servers whose calls
//! could share a round trip, the keys are so long that a claim's time is mostly that of its bytes.
//! Neither batches nor pipelines can then end the overload. Heartbeats and completions don't contain
//! the key, so they take only a round trip.

use std::process::Command;
use std::time::Duration;

use test_support::proxy::Proxy;
use test_support::servers::{Servers, accepting_volatile};
use test_support::{TempDir, temp_dir};

use super::Scenario;
use crate::deployment::Disk;

const SYNC_TIME: Duration = Duration::from_millis(500);
/// This is the default `max_key_len`. The relay needs 400 ms for such a key.
const LONG_KEY_LEN: usize = 64 << 10;
/// At a full server, the pool would open this many connections for each one that it gets.
const FULL_SERVER_FACTOR: usize = 4;

#[derive(Clone, Copy)]
pub enum Store {
    Sqlite,
    Postgres,
    Mysql,
    Redis,
    Memcached,
}

impl Store {
    pub fn min_key_len(self) -> usize {
        match self {
            Self::Postgres | Self::Mysql | Self::Redis => LONG_KEY_LEN,
            Self::Sqlite | Self::Memcached => 0,
        }
    }

    fn server_name(self) -> Option<&'static str> {
        match self {
            Self::Sqlite => None,
            Self::Postgres => Some("postgres"),
            Self::Mysql => Some("mysql"),
            Self::Redis => Some("redis"),
            Self::Memcached => Some("memcached"),
        }
    }
}

pub struct SlowStore {
    pub direct_url: String,
    pub slow_url: String,
    /// SQLite has no relay.
    pub relay: Option<Proxy>,
    pub disk: Disk,
    _servers: Option<Servers>,
    _directory: TempDir,
}

impl SlowStore {
    pub fn start(scenario: &Scenario) -> Self {
        let directory = temp_dir();
        let file_url = format!("sqlite:{}", directory.path().join("store.db").display());
        let servers = scenario.store.server_name().map(|name| Servers::start(name, &[]));
        let (direct_url, slow_url, relay) = match &servers {
            None => (file_url.clone(), file_url, None),
            Some(servers) => {
                // Each Memcached server would have a pool of its own, so only the first is used.
                let url = servers.url.split(',').next().unwrap();
                let (mut relays, slow_url) = Proxy::for_url(&limited_url(url, scenario));
                (accepting_volatile(url), accepting_volatile(&slow_url), Some(relays.remove(0)))
            }
        };
        let disk = Disk::new(SYNC_TIME);
        Self { direct_url, slow_url, relay, disk, _servers: servers, _directory: directory }
    }

    pub fn slow_down(&self, round_trip: Duration) {
        match &self.relay {
            Some(relay) => {
                relay.delay_replies(round_trip);
                relay.slow_down();
            }
            None => self.disk.slow_down(),
        }
    }
}

/// Returns a URL that gets only the scenario's number of connections. A full server must be Postgres.
fn limited_url(url: &str, scenario: &Scenario) -> String {
    let connections = scenario.connections;
    if !scenario.has_full_server {
        return format!("{url}?max_connections={connections}");
    }
    let create =
        format!("CREATE ROLE limited LOGIN CONNECTION LIMIT {connections} IN ROLE postgres");
    let status = Command::new("psql").args(["-X", "-q", "-c", &create, url]).status();
    assert!(status.expect("psql should start").success());
    let url = url.replace("//postgres@", "//limited@");
    format!("{url}?max_connections={}", FULL_SERVER_FACTOR * connections)
}
