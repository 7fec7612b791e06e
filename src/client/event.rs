//! Events that the middleware reports for each request.

use std::time::Duration;

use crate::fingerprint::Fingerprint;

/// The way in which a request finished. See [`Event`] for an example.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum EventKind {
    /// The request was sent, and its response was shared with all waiting requests.
    Led,
    /// The request was sent and failed, and its error was shared with all waiting requests.
    Failed,
    /// The request was sent, but its response was too large to share. Waiting requests are sent
    /// separately if that is safe.
    Declined,
    /// The request waited and received the response or error of an identical request.
    Shared,
    /// The request received a cached response.
    Replayed,
    /// The request timed out while waiting for an identical request.
    TimedOut,
}

/// A finished request, as passed to [`Builder::on_event`](super::Builder::on_event).
///
/// ```
/// use onceflight::client::{Coalesce, EventKind};
///
/// let coalesce = Coalesce::builder()
///     .on_event(|event| {
///         if event.kind == EventKind::Led {
///             println!("one request for {} that waited", event.waiters);
///         }
///     })
///     .build();
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Event {
    /// A hash shared by identical requests. The request itself is omitted because it may contain
    /// secrets.
    pub key: Fingerprint,
    /// How the request finished.
    pub kind: EventKind,
    /// How long the request took.
    pub took: Duration,
    /// For a request that was sent, the number of requests waiting for it when it finished.
    pub waiters: usize,
}
