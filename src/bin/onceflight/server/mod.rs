//! An HTTP server: a runtime with a single thread for each core.
//!
//! | file | its one idea |
//! |-|-|
//! | `listen.rs` | a listening socket for each core |
//! | `connections.rs` | who is connected: room, and an end |
//! | `accept.rs` | a new connection |
//! | `http1.rs`, `http2.rs` | a connection, from its first request to its last |
//! | `client.rs`, `upload.rs` | the client, and the body of its request |
//!
//! A connection stays on the thread that accepted it, and so do the connections to the backend that its requests use.

mod accept;
mod client;
mod connections;
mod http1;
mod http2;
mod listen;
mod upload;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body::Body;
use tokio::runtime;
use tokio_rustls::TlsAcceptor;

pub use client::Client;
pub use connections::{ConnectionRoom, Connections};
pub use listen::{check_address, inherited, listen};
pub use upload::Upload;

use crate::net::BoxError;

/// The longest head, in bytes.
pub const MAX_HEAD: usize = 64 << 10;

/// For how long a body is still read that nobody wants, so that its client gets the refusal.
const LINGER: Duration = Duration::from_secs(30);

/// How long a connection stays open on which nothing is asked. Cloudflare keeps its own for 900 s, load balancers for less, and
/// a request that one of them sends on a connection that is just being closed fails.
const IDLE: Duration = Duration::from_secs(920);

/// The body of a response.
pub trait ReplyBody:
    Body<Data = Bytes, Error: Into<BoxError> + Send + Unpin> + Send + Unpin + 'static
{
}

impl<B: Body<Data = Bytes, Error: Into<BoxError> + Send + Unpin> + Send + Unpin + 'static> ReplyBody
    for B
{
}

/// Answers requests.
trait Handler: Clone + Send + Sync + 'static {
    type Reply: ReplyBody;
    type Answer: Future<Output = Response<Self::Reply>> + Send + 'static;

    fn answer(&self, client: &Arc<Client>, request: Request<Upload>) -> Self::Answer;
}

impl<H, F, B: ReplyBody> Handler for H
where
    H: Fn(Arc<Client>, Request<Upload>) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = Response<B>> + Send + 'static,
{
    type Reply = B;
    type Answer = F;

    fn answer(&self, client: &Arc<Client>, request: Request<Upload>) -> F {
        self(Arc::clone(client), request)
    }
}

/// What a server allows.
pub struct ServerSettings {
    /// A client may be silent for so long, and may take as long for a head.
    pub patience: Duration,
    pub tls: Option<TlsAcceptor>,
}

/// Accepts until it is told to stop. Dropping it changes nothing.
pub struct Server {
    address: SocketAddr,
    connections: Arc<Connections>,
}

impl Server {
    /// Serves what `make` makes, once for each listener. `connections` is told of as many.
    pub fn start<M, H, F, B>(
        listeners: Vec<TcpListener>,
        connections: Arc<Connections>,
        settings: ServerSettings,
        make: M,
    ) -> io::Result<Self>
    where
        M: Fn() -> H + Send + Sync + 'static,
        H: Fn(Arc<Client>, Request<Upload>) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = Response<B>> + Send + 'static,
        B: ReplyBody,
    {
        let address = listeners[0].local_addr()?;
        let shared = Arc::new((settings, make));
        for (number, listener) in listeners.into_iter().enumerate() {
            let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
            let (shared, connections) = (Arc::clone(&shared), Arc::clone(&connections));
            thread::Builder::new().name("server".into()).spawn(move || {
                runtime.block_on(async {
                    let (settings, make) = &*shared;
                    if number == 0 {
                        let connections = Arc::clone(&connections);
                        tokio::spawn(async move { connections.look_after().await });
                    }
                    let handler = make();
                    accept::accept(listener, settings, &connections, handler).await;
                    connections.close();
                    // What has begun goes on until the process ends.
                    std::future::pending::<()>().await;
                });
            })?;
        }
        Ok(Self { address, connections })
    }

    /// Where it listens; the port is the real one when port 0 was asked for.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn connections(&self) -> &Arc<Connections> {
        &self.connections
    }
}

/// A response of one line of text.
pub fn text<B: From<Bytes>>(status: StatusCode, line: impl Into<String>) -> Response<B> {
    let mut response = Response::new(Bytes::from(line.into() + "\n").into());
    *response.status_mut() = status;
    let plain = http::HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(http::header::CONTENT_TYPE, plain);
    response
}
