//! From the hosts in a URL to a socket.
//!
//! Each host, and each address of a host, has its part of the time: the driver would give the first all of it. A host that
//! used up its part is the last to be tried for a while.

use std::borrow::Cow;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs};
#[cfg(unix)]
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use socket2::{SockRef, TcpKeepalive};
use tokio_postgres::Config;
use tokio_postgres::config::{Host, LoadBalanceHosts};

use super::executor::Executor;
#[cfg(unix)]
use super::parameters::usual_host;
use super::wire::Wire;
use crate::platform::{clock, signals};

const A_WHILE: Duration = Duration::from_secs(60);

/// One of the hosts in a URL.
pub(super) struct PostgresHost {
    /// What its certificate has to be for.
    pub(super) name: String,
    host: Host,
    pub(super) port: u16,
    /// Until when others are tried first.
    silent: AtomicU64,
}

/// Where a connection goes.
pub(super) enum PostgresAddress {
    Tcp(SocketAddr),
    #[cfg(unix)]
    Unix(PathBuf),
}

/// The hosts that a URL names.
pub(super) fn places(config: &Config) -> Vec<PostgresHost> {
    let (hosts, ports) = (config.get_hosts(), config.get_ports());
    let addresses = config.get_hostaddrs();
    let place = |number: usize| PostgresHost {
        name: match hosts.get(number) {
            Some(Host::Tcp(name)) => name.clone(),
            _ => addresses.get(number).map(ToString::to_string).unwrap_or_default(),
        },
        // An address spares the look-up of the name beside it.
        host: match addresses.get(number) {
            Some(address) => Host::Tcp(address.to_string()),
            None => hosts[number].clone(),
        },
        port: ports.get(number).or(ports.first()).copied().unwrap_or(5432),
        silent: AtomicU64::new(0),
    };
    (0..hosts.len().max(addresses.len())).map(place).collect()
}

/// In the order in which they are to be tried.
pub(super) fn in_turn<'a>(config: &Config, places: &'a [PostgresHost]) -> Vec<&'a PostgresHost> {
    let mut all = shuffled(config, places.iter());
    all.sort_by_key(|place| !clock::passed(place.silent.load(Ordering::Relaxed)));
    all
}

/// In that order, unless the URL wants any.
fn shuffled<T>(config: &Config, all: impl Iterator<Item = T>) -> Vec<T> {
    let mut all: Vec<_> = all.collect();
    if config.get_load_balance_hosts() == LoadBalanceHosts::Random {
        all.sort_by_cached_key(|_| RandomState::new().hash_one(()));
    }
    all
}

impl PostgresHost {
    /// In a password file.
    pub(super) fn named(&self) -> Cow<'_, str> {
        match &self.host {
            #[cfg(unix)]
            Host::Unix(directory) if directory != Path::new(usual_host()) => {
                directory.to_string_lossy()
            }
            _ if self.name.is_empty() => "localhost".into(),
            _ => (&*self.name).into(),
        }
    }

    /// It had its time, and nothing came of it.
    pub(super) fn was_silent(&self) {
        self.silent.store(clock::after(clock::span(A_WHILE)), Ordering::Relaxed);
    }

    /// All that its name stands for.
    pub(super) fn addresses(
        &self,
        config: &Config,
        until: Instant,
    ) -> io::Result<Vec<PostgresAddress>> {
        let name = match &self.host {
            Host::Tcp(name) => name,
            #[cfg(unix)]
            Host::Unix(directory) => {
                return Ok(vec![PostgresAddress::Unix(
                    directory.join(format!(".s.PGSQL.{}", self.port)),
                )]);
            }
        };
        if let Ok(address) = name.parse::<IpAddr>() {
            return Ok(vec![PostgresAddress::Tcp((address, self.port).into())]);
        }
        let found = look_up(name, self.port, until)?;
        if found.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, "its name has no address"));
        }
        Ok(shuffled(config, found.into_iter().map(PostgresAddress::Tcp)))
    }
}

/// The system may take longer than there is time. Then it isn't waited for.
fn look_up(name: &str, port: u16, until: Instant) -> io::Result<Vec<SocketAddr>> {
    let (found, taker) = sync_channel(1);
    let name = name.to_owned();
    signals::spawn("onceflight-dns", move || {
        let _ = found.send((&*name, port).to_socket_addrs().map(Iterator::collect));
    })?;
    let left = until.saturating_duration_since(Instant::now());
    let late = || io::Error::new(io::ErrorKind::TimedOut, "its name couldn't be looked up in time");
    taker.recv_timeout(left).unwrap_or_else(|_| Err(late()))
}

impl PostgresAddress {
    /// Then it is this machine, and TLS isn't spoken.
    pub(super) fn is_file(&self) -> bool {
        !matches!(self, Self::Tcp(_))
    }

    pub(super) fn connect(
        &self,
        config: &Config,
        executor: &Executor,
        deadline: Instant,
    ) -> io::Result<Wire> {
        let address = match self {
            Self::Tcp(address) => address,
            #[cfg(unix)]
            Self::Unix(path) => return executor.watch(mio::net::UnixStream::connect(path)?),
        };
        let left = deadline.saturating_duration_since(Instant::now());
        // Nothing would be an error of another kind.
        let socket = TcpStream::connect_timeout(address, left.max(Duration::from_millis(1)))?;
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        let options = SockRef::from(&socket);
        if config.get_keepalives() {
            options.set_tcp_keepalive(&keepalive(config))?;
        }
        #[cfg(target_os = "linux")]
        options.set_tcp_user_timeout(config.get_tcp_user_timeout().copied())?;
        executor.watch(mio::net::TcpStream::from_std(socket))
    }
}

/// What the URL says. Else whoever listens, and hears nothing for hours, learns within half a minute that the server is gone.
fn keepalive(config: &Config) -> TcpKeepalive {
    let idle = config.get_keepalives_idle();
    let unset = idle == Config::new().get_keepalives_idle();
    TcpKeepalive::new()
        .with_time(if unset { Duration::from_secs(10) } else { idle })
        .with_interval(config.get_keepalives_interval().unwrap_or(Duration::from_secs(5)))
        .with_retries(config.get_keepalives_retries().unwrap_or(3))
}
