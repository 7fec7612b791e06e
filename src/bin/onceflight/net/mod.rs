//! Connections to clients and servers, and message bodies. This module knows nothing about the
//! proxy.

mod addresses;
pub mod body;
mod endpoint;
mod idle_timer;
mod stream;
pub mod tls;

pub use body::{Body, FramePoll, Source};
pub use endpoint::Endpoint;
pub use idle_timer::IdleTimer;
pub use onceflight::layers::BoxError;
pub use stream::Stream;
