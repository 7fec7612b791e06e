//! Failover between the hosts of a URL.

use std::fmt;
use std::time::{Duration, Instant};

use crate::error::Error;

/// The host and port of a server.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Address {
    pub host: String,
    pub port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// Splits `HOST:PORT` or `[ADDRESS]:PORT`. The port is empty if it is missing.
pub(super) fn split_port(host: &str) -> Option<(&str, &str)> {
    match host.strip_prefix('[') {
        Some(address) => {
            let (address, after) = address.split_once(']')?;
            let port = if after.is_empty() { "" } else { after.strip_prefix(':')? };
            Some((address, port))
        }
        None => Some(host.split_once(':').unwrap_or((host, ""))),
    }
}

/// The deadlines for connecting to one of several hosts or addresses.
#[derive(Clone, Copy)]
pub(super) struct ConnectDeadlines {
    /// The server must accept the socket by this time.
    pub dial: Instant,
    /// The login must finish by this time, which is never before `dial`.
    pub login: Instant,
}

/// Pairs each item with its own deadlines. Each item gets an equal share of the remaining time to
/// accept the socket, so that an unreachable host leaves time for the next. A login takes about
/// eight round trips, so it may use half of the remaining time, however many items follow.
pub(super) fn with_deadlines<T>(
    all: &[T],
    overall: ConnectDeadlines,
) -> impl Iterator<Item = (&T, ConnectDeadlines)> {
    all.iter().zip((1..=all.len()).rev()).map(move |(one, left)| {
        if left == 1 {
            return (one, overall);
        }
        let now = Instant::now();
        let time = overall.dial.saturating_duration_since(now);
        let dial = now + time / u32::try_from(left).unwrap_or(u32::MAX);
        (one, ConnectDeadlines { dial, login: now + time / 2 })
    })
}

/// Calls `open` for each host in order, and returns the first success.
pub(super) fn first_success<T, C>(
    hosts: &[T],
    deadline: Instant,
    mut open: impl FnMut(&T, ConnectDeadlines) -> Result<C, Error>,
) -> Result<C, Error> {
    let mut failed = None;
    let overall = ConnectDeadlines { dial: deadline, login: deadline };
    for (host, deadlines) in with_deadlines(hosts, overall) {
        match open(host, deadlines) {
            Ok(connection) => return Ok(connection),
            Err(error) => failed = Some(combine_errors(failed, error)),
        }
    }
    Err(failed.expect("a URL names a host"))
}

/// Like [`first_success`], for a request that any host can serve. Each host except the last gets at most
/// one second to respond.
pub(super) fn any_of<T, A>(
    hosts: &[T],
    deadline: Instant,
    mut request: impl FnMut(&T, Instant) -> Result<A, Error>,
) -> Result<A, Error> {
    first_success(hosts, deadline, |host, deadlines| {
        let until = deadlines.dial;
        let is_last = hosts.last().is_some_and(|last| std::ptr::eq(last, host));
        request(
            host,
            if is_last { until } else { until.min(Instant::now() + Duration::from_secs(1)) },
        )
    })
}

/// Combines the errors of several hosts. If any host is unavailable, the combined error also counts
/// as "unavailable", so that the caller retries. That host may be the right one: for example, a
/// primary may still be starting while its standby is already up.
pub(super) fn combine_errors(earlier: Option<Error>, last: Error) -> Error {
    match earlier {
        // Prefer the error of a server at its connection limit, because that server may soon accept
        // a connection.
        Some(earlier) if earlier.is_full() => earlier,
        Some(_) if last.is_full() => last,
        Some(earlier) if earlier.is_unavailable() != last.is_unavailable() => {
            Error::unavailable(format!("{earlier}. Another server: {last}"))
                .with_login_rejected(earlier.is_login_rejected() || last.is_login_rejected())
                .with_source_of(&last)
        }
        Some(earlier) if earlier.is_login_rejected() => earlier,
        _ => last,
    }
}
