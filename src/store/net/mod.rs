//! The hosts, name lookups, sockets and TLS of the network stores.

pub(super) mod hosts;
pub(super) mod resolver;
pub(super) mod stream;
#[cfg(feature = "tls")]
pub(super) mod tls;
pub(super) mod trust;
