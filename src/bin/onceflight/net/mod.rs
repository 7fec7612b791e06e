//! Connections, in either direction. Nothing here knows what the proxy does with them.
//!
//! | file | its one idea |
//! |-|-|
//! | `stream.rs` | a connection, with TLS or without |
//! | `tls.rs` | certificates |
//! | `patience.rs`, `writes.rs` | how long the other side may be silent |
//! | `origin.rs`, `addresses.rs` | a server by its URL, and how to reach it |
//! | `http2.rs` | a body that comes over HTTP/2 |

mod addresses;
pub mod http2;
mod origin;
mod patience;
mod stream;
pub mod tls;
mod writes;

pub use origin::Origin;
pub use patience::Patience;
pub use stream::Stream;
pub use writes::TimedWrites;

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// What comes of a body next.
pub type Polled = std::task::Poll<Option<Result<http_body::Frame<bytes::Bytes>, BoxError>>>;
