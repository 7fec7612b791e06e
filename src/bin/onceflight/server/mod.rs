//! An HTTP server: a runtime with a single thread for each core, and hyper on it.
//!
//! | file | its one idea |
//! |-|-|
//! | `listen.rs` | a listening socket for each core |
//! | `connections.rs` | who is connected: room, and an end |
//! | `converse.rs` | one connection, from its first byte to its last |
//! | `client.rs`, `socket.rs`, `patience.rs` | the client, its socket, its time |
//! | `quotes.rs` | URLs as programs write them |
//! | `stream.rs`, `tls.rs` | with TLS or without |
//!
//! A connection stays on the thread that accepted it, and so do the connections to the backend that its requests use.

mod client;
mod connections;
mod converse;
mod listen;
mod patience;
mod quotes;
mod socket;
mod stream;
pub mod tls;

use std::error::Error;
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
pub use converse::{MAX_HEAD, Upload};
pub use listen::{check_address, inherited, listen};
pub use patience::Patience;
pub use stream::ClientStream;

pub type BoxError = Box<dyn Error + Send + Sync>;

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
        H: Fn(Arc<Client>, Request<Upload>) -> F + Clone + Send + 'static,
        F: Future<Output = Response<B>> + Send + 'static,
        B: Body<Data = Bytes, Error: Into<BoxError> + Send + Unpin> + Send + Unpin + 'static,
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
                    converse::accept(listener, settings, &connections, handler).await;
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
