//! The connection settings that all connections of a store share.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio_postgres::Config;
use tokio_postgres::config::Host;

use super::dial::{PostgresHost, targets};
use super::parameters::{PostgresSettings, TargetSessionAttrs};
use super::security::{SecurityPolicy, invalid};
use super::table_lock::TableLock;
use super::url::split_login;
use crate::error::Error;
use crate::store::common::durability::Durability;
use crate::store::common::redact::MisplacedPasswords;

pub(super) struct PostgresServer {
    pub(super) config: Config,
    /// The server's name for error messages, without the password.
    pub(super) name: String,
    pub(super) security: SecurityPolicy,
    /// The path of the password file.
    pub(super) passfile: Option<PathBuf>,
    pub(super) required_attrs: TargetSessionAttrs,
    pub(super) targets: Vec<PostgresHost>,
    /// Whether the most recent connection went through a pooler.
    pub(super) pooled: AtomicBool,
    pub(super) table_lock: TableLock,
    pub(super) allow_volatile: bool,
    pub(super) durability: Durability,
}

impl PostgresServer {
    /// Parses a URL into the server settings and the maximum number of connections.
    pub(super) fn from_url(url: &str) -> Result<(Self, usize), Error> {
        let PostgresSettings {
            config,
            max_connections,
            required_attrs,
            security,
            passfile,
            allow_volatile,
        } = PostgresSettings::parse(url).map_err(|why| invalid(&why))?;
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
        let location = format!("{}{port}", hosts.join(","));
        let name = MisplacedPasswords::find(url, split_login).server_name("postgres", &location);
        let security = SecurityPolicy::new(security)?;
        let targets = targets(&config);
        let pooled = AtomicBool::new(false);
        let table_lock = TableLock::default();
        let durability = Durability::default();
        let server = Self {
            config,
            name,
            security,
            passfile,
            required_attrs,
            targets,
            pooled,
            table_lock,
            allow_volatile,
            durability,
        };
        Ok((server, max_connections))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::common::redact::tests::{
        check_mistyped_urls, check_working_urls, has_secret,
    };

    #[test]
    fn mistyped_urls_show_no_password() {
        check_mistyped_urls("postgres", split_login, |url| {
            let (PostgresServer { config, name, .. }, _) = PostgresServer::from_url(url)?;
            assert!(!has_secret(&name), "{url}: {name}");
            let names = [config.get_user(), config.get_dbname()].into_iter().flatten();
            Ok(names.map(String::from).chain(config.get_hosts().iter().map(host)).collect())
        });
    }

    #[test]
    fn working_urls_keep_their_messages() {
        check_working_urls(
            split_login,
            &[
                "postgres://me:Zk3v/db+T7b=@db/shop",
                "postgres://postgres:postgres#1%21@db/shop",
                "postgres://me%40cloud@db/shop?options=-c search_path=public",
                "postgres://db:5432/shop?user=me@cloud&password=p@ss",
                "postgres://me:wh?t@db/shop?application_name=http://shop:80",
                "postgres://IAM%3Ame:secret@%2Fcloudsql%2Fshop%3Aeu%3Adb/shop",
                "host=db password=secret dbname=shop",
            ],
        );
    }
}
