//! The connection settings that all connections of a store share.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio_postgres::Config;
use tokio_postgres::config::Host;

use super::dial::{PostgresHost, targets};
use super::parameters::{PostgresSettings, TargetSessionAttrs};
use super::security::{Security, invalid};
use super::table_lock::TableLock;
use crate::error::Error;

pub(super) struct PostgresServer {
    pub(super) config: Config,
    /// The server's name for error messages, without the password.
    pub(super) name: String,
    pub(super) security: Security,
    /// The path of the password file.
    pub(super) passfile: Option<PathBuf>,
    pub(super) required_attrs: TargetSessionAttrs,
    pub(super) targets: Vec<PostgresHost>,
    /// Whether the most recent connection went through a pooler.
    pub(super) pooled: AtomicBool,
    pub(super) table_lock: TableLock,
}

impl PostgresServer {
    /// Parses a URL into the server settings and the maximum number of connections.
    pub(super) fn from_url(url: &str) -> Result<(Self, usize), Error> {
        let PostgresSettings { config, max_connections, required_attrs, security, passfile } =
            PostgresSettings::parse(url).map_err(|why| invalid(&why))?;
        let mut hosts: Vec<String> = config.get_hosts().iter().map(host).collect();
        if hosts.is_empty() {
            hosts = config.get_hostaddrs().iter().map(ToString::to_string).collect();
        }
        let names = config.get_hosts().len();
        let addresses = config.get_hostaddrs().len();
        let is_one_each = |count: usize| count <= 1 || count == names.max(addresses);
        if !is_one_each(config.get_ports().len()) || names.min(addresses) > 0 && names != addresses
        {
            return Err(invalid(
                "the numbers of hosts, ports and hostaddrs differ; give each host one port, and one hostaddr or none",
            ));
        }
        let port = match config.get_ports() {
            [one] => format!(":{one}"),
            _ => String::new(),
        };
        let name = format!("postgres at {}{port}", hosts.join(","));
        let security = Security::new(&security)?;
        let targets = targets(&config);
        let pooled = AtomicBool::new(false);
        let table_lock = TableLock::default();
        Ok((
            Self { config, name, security, passfile, required_attrs, targets, pooled, table_lock },
            max_connections,
        ))
    }

    /// Returns whether the most recent connection went through a pooler.
    pub(super) fn is_pooled(&self) -> bool {
        self.pooled.load(Ordering::Relaxed)
    }
}

fn host(host: &Host) -> String {
    match host {
        Host::Tcp(name) => name.clone(),
        #[cfg(unix)]
        Host::Unix(path) => path.display().to_string(),
    }
}
