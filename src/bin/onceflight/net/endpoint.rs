//! Parses a server's URL, and connects to the server.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::HeaderValue;
use http::uri::{PathAndQuery, Scheme};
use http::{Request, Response, Uri};
use http_body::Body;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::ServerName;
use socket2::{SockAddr, SockRef, TcpKeepalive};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsConnector;

use super::addresses::Addresses;
use super::tls::{self, Certificate};
use super::{BoxError, Stream};

/// The maximum number of response headers, which exceeds what nginx accepts.
const MAX_HEADERS: usize = 512;

/// The maximum size of an HTTP/2 response head in bytes.
const MAX_HEAD: u32 = 256 << 10;

/// The retry interval when the backlog of a Unix socket is full.
const BACKLOG_RETRY: Duration = Duration::from_millis(10);

/// A server: `http://HOST[:PORT][/PATH]`, `https://`, or `unix:SOCKET[:/PATH]`.
pub struct Endpoint {
    address: Address,
    /// The value of the `Host` header.
    pub authority: HeaderValue,
    pub target: PathAndQuery,
    /// The connectors for HTTP/1.1 and HTTP/2, and the name to verify.
    tls: Option<([TlsConnector; 2], ServerName<'static>)>,
}

enum Address {
    Network(Addresses),
    Socket(PathBuf),
}

impl Endpoint {
    /// Parses a URL. `client_certificate` is the client certificate for mutual TLS.
    ///
    /// # Errors
    /// Fails if the URL is invalid, or if no trusted CA is found.
    pub fn new(url: &str, client_certificate: Option<Arc<Certificate>>) -> Result<Self, String> {
        if client_certificate.is_some() && !url.to_ascii_lowercase().starts_with("https://") {
            return Err("a client certificate requires an https:// URL".into());
        }
        // nginx writes `http://unix:/run/site.sock`. In contrast, `http://unix:80` refers to port
        // 80 of a host named `unix`.
        let rest = url.split_once("://unix:").filter(|(_, rest)| rest.starts_with(['/', '.']));
        match rest.or_else(|| Some(("http", url.strip_prefix("unix:")?))) {
            Some(("http", socket)) => Self::from_unix_socket(socket),
            Some(_) => Err("TLS is not supported on a Unix socket; write unix:/PATH".into()),
            None => Self::from_network_url(url, client_certificate),
        }
    }

    fn from_unix_socket(socket: &str) -> Result<Self, String> {
        let (path, target) = socket.split_once(':').unwrap_or((socket, ""));
        let target = if target.is_empty() { "/" } else { target };
        let target = target.parse().ok().filter(|_| target.starts_with('/') && !path.is_empty());
        let target = target.ok_or("expected unix:/PATH or unix:/PATH:/PREFIX")?;
        SockAddr::unix(path).map_err(|error| format!("{path}: {error}"))?;
        let authority = HeaderValue::from_static("localhost");
        Ok(Self { address: Address::Socket(path.into()), authority, target, tls: None })
    }

    fn from_network_url(
        url: &str,
        client_certificate: Option<Arc<Certificate>>,
    ) -> Result<Self, String> {
        let url: Uri = url.parse().map_err(|error| format!("{error}"))?;
        let authority = url.authority().filter(|authority| !authority.host().is_empty());
        let (Some(scheme @ ("http" | "https")), Some(authority)) = (url.scheme_str(), authority)
        else {
            return Err("expected http://HOST[:PORT][/PATH], https://, or unix:/PATH".into());
        };
        if authority.as_str().contains('@') {
            return Err("the URL must not contain a user name".into());
        }
        let port = authority.as_str()[authority.host().len()..].trim_start_matches(':');
        if !port.is_empty() && authority.port_u16().is_none_or(|port| port == 0) {
            return Err(format!("{port} is not a port; expected 1 to 65535"));
        }
        let host = authority.host().trim_start_matches('[').trim_end_matches(']').to_owned();
        let tls = if scheme == "https" {
            let name = ServerName::try_from(host.clone()).map_err(|error| error.to_string())?;
            Some((tls::connectors(client_certificate)?, name))
        } else {
            None
        };
        let port = authority.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 });
        Ok(Self {
            address: Address::Network(Addresses::new(host, port)),
            authority: HeaderValue::from_str(authority.as_str()).map_err(|e| e.to_string())?,
            target: url.path_and_query().cloned().unwrap_or(PathAndQuery::from_static("/")),
            tls,
        })
    }

    /// Opens a connection. `is_http2` selects the protocol that ALPN offers.
    ///
    /// `resolve_by` limits only the lookup of the name. A caller passes its own deadline, so that the
    /// error can name a lookup that has used up the time.
    pub async fn dial(&self, is_http2: bool, resolve_by: Instant) -> io::Result<Stream> {
        let stream = match &self.address {
            Address::Network(addresses) => addresses.connect(resolve_by).await?,
            Address::Socket(path) => loop {
                match UnixStream::connect(path).await {
                    // The backlog is full, and there is no notification when it drains.
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        sleep(BACKLOG_RETRY).await;
                    }
                    connected => return connected.map(Stream::from),
                }
            },
        };
        stream.set_nodelay(true)?;
        // Responses have no overall timeout, so keepalive probes must detect a dead host.
        let probes = TcpKeepalive::new().with_time(Duration::from_secs(60));
        SockRef::from(&stream).set_tcp_keepalive(&probes)?;
        let Some((connectors, name)) = &self.tls else { return Ok(stream.into()) };
        let stream = connectors[usize::from(is_http2)].connect(name.clone(), stream).await;
        Ok(Stream::tls(stream.map_err(tls::with_advice)?))
    }

    /// Sends one request on a new connection, which the current runtime drives.
    pub async fn send(
        &self,
        request: Request<Full<Bytes>>,
        resolve_by: Instant,
    ) -> Result<Response<Incoming>, BoxError> {
        // Like nginx, the parser accepts malformed headers that are unambiguous.
        let mut http1 = http1::Builder::new();
        http1
            .max_headers(MAX_HEADERS)
            .allow_obsolete_multiline_headers_in_responses(true)
            .allow_spaces_after_header_name_in_responses(true)
            .ignore_invalid_headers_in_responses(true);
        let (mut sender, connection) =
            http1.handshake(TokioIo::new(self.dial(false, resolve_by).await?)).await?;
        tokio::spawn(connection);
        Ok(sender.send_request(request).await?)
    }

    /// Opens an HTTP/2 connection with prior knowledge.
    pub async fn connect_http2<B>(&self, resolve_by: Instant) -> io::Result<http2::SendRequest<B>>
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + Unpin + 'static,
    {
        let stream = TokioIo::new(self.dial(true, resolve_by).await?);
        let mut http2 = http2::Builder::new(TokioExecutor::new());
        let handshake = http2.max_header_list_size(MAX_HEAD).handshake(stream);
        let (http2, connection) = handshake.await.map_err(io::Error::other)?;
        tokio::spawn(connection);
        Ok(http2)
    }

    pub fn scheme(&self) -> Scheme {
        if self.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP }
    }
}
