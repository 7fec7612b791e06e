//! Several servers in one URL: the first that will do is used.

use std::fmt;
use std::time::{Duration, Instant};

use crate::error::Error;

/// Where a server is.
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

/// `HOST:PORT`, `[ADDRESS]:PORT`, or without a port.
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

/// Each with an equal part of the time until `deadline`: so a dead one leaves some to the next.
pub(super) fn shares<T>(all: &[T], deadline: Instant) -> impl Iterator<Item = (&T, Instant)> {
    all.iter().zip((1..=all.len()).rev()).map(move |(one, left)| {
        let now = Instant::now();
        let time = deadline.saturating_duration_since(now);
        (one, now + time / u32::try_from(left).unwrap_or(u32::MAX))
    })
}

/// Opens a connection to the first host that will do.
pub(super) fn first_of<T, C>(
    hosts: &[T],
    deadline: Instant,
    mut open: impl FnMut(&T, Instant) -> Result<C, Error>,
) -> Result<C, Error> {
    let mut failed = None;
    for (host, until) in shares(hosts, deadline) {
        match open(host, until) {
            Ok(connection) => return Ok(connection),
            Err(error) => failed = Some(none_of(failed, error)),
        }
    }
    Err(failed.expect("a URL names a host"))
}

/// [`first_of`] for a question that any host can answer. Each but the last one has a second at most.
pub(super) fn any_of<T, A>(
    hosts: &[T],
    deadline: Instant,
    mut ask: impl FnMut(&T, Instant) -> Result<A, Error>,
) -> Result<A, Error> {
    first_of(hosts, deadline, |host, until| {
        let is_last = hosts.last().is_some_and(|last| std::ptr::eq(last, host));
        ask(host, if is_last { until } else { until.min(Instant::now() + Duration::from_secs(1)) })
    })
}

/// Why no host will do, after the last one. If one of them is away, it may be the one that will, such as a primary that is starting beside
/// its standby. So there is no server yet.
pub(super) fn none_of(earlier: Option<Error>, last: Error) -> Error {
    match earlier {
        // That one is there, and may have room in a moment.
        Some(earlier) if earlier.is_full() => earlier,
        Some(_) if last.is_full() => last,
        Some(earlier) if earlier.is_away() != last.is_away() => {
            Error::away(format!("{earlier}. Another server: {last}")).with_source_of(&last)
        }
        _ => last,
    }
}
