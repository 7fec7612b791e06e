//! Failover between the hosts of a URL.

use std::fmt;
use std::time::{Duration, Instant};

use crate::error::Error;

/// The host and port of a server.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(in crate::store) struct Address {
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
pub(in crate::store) fn split_port(host: &str) -> Option<(&str, &str)> {
    match host.strip_prefix('[') {
        Some(address) => {
            let (address, after) = address.split_once(']')?;
            let port = if after.is_empty() { "" } else { after.strip_prefix(':')? };
            Some((address, port))
        }
        None => Some(host.split_once(':').unwrap_or((host, ""))),
    }
}

/// Pairs each item with its own deadline. Each item gets an equal share of the remaining time, so
/// that an unresponsive host leaves time for the next.
pub(in crate::store) fn with_deadlines<T>(
    all: &[T],
    deadline: Instant,
) -> impl Iterator<Item = (&T, Instant)> {
    all.iter().zip((1..=all.len()).rev()).map(move |(one, left)| {
        let now = Instant::now();
        let time = deadline.saturating_duration_since(now);
        (one, now + time / u32::try_from(left).unwrap_or(u32::MAX))
    })
}

/// Calls `open` for each host in order, and returns the first success.
pub(in crate::store) fn first_success<T, C>(
    hosts: &[T],
    deadline: Instant,
    mut open: impl FnMut(&T, Instant) -> Result<C, Error>,
) -> Result<C, Error> {
    let mut failed = None;
    for (host, until) in with_deadlines(hosts, deadline) {
        match open(host, until) {
            Ok(connection) => return Ok(connection),
            Err(error) => failed = Some(combine_errors(failed, error)),
        }
    }
    Err(failed.expect("a URL names a host"))
}

/// Like [`first_success`], for a request that any host can serve. Each host except the last gets at most
/// one second to respond.
pub(in crate::store) fn any_of<T, A>(
    hosts: &[T],
    deadline: Instant,
    mut request: impl FnMut(&T, Instant) -> Result<A, Error>,
) -> Result<A, Error> {
    first_success(hosts, deadline, |host, until| {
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
pub(in crate::store) fn combine_errors(earlier: Option<Error>, last: Error) -> Error {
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
