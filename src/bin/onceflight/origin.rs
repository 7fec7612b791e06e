//! A server by its URL, and connections to it.

use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::Either;
use http::header::{HOST, HeaderValue};
use http::uri::{PathAndQuery, Scheme};
use http::{Request, Response, Uri};
use http_body::Body;
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::ServerName;
use socket2::{SockAddr, SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::time::sleep;
use tokio_rustls::TlsConnector;

use crate::addresses::Addresses;
use crate::heads::{Due, Heads};
use crate::server::tls::{self, Certificate};
use crate::server::{BoxError, ClientStream};

/// As many headers as nginx takes from a server, and more.
const MAX_HEADERS: usize = 512;

/// The longest head of a response over HTTP/2, in bytes.
const MAX_HEAD: u32 = 256 << 10;

/// Between two tries to get into the queue of a Unix socket.
const QUEUE: Duration = Duration::from_millis(10);

/// A server: `http://HOST[:PORT][/PATH]`, `https://`, or `unix:SOCKET[:/PATH]`.
pub struct Origin {
    place: Place,
    /// What `Host` says.
    pub authority: HeaderValue,
    pub target: PathAndQuery,
    /// For HTTP/1.1, and for HTTP/2.
    tls: Option<([TlsConnector; 2], ServerName<'static>)>,
}

enum Place {
    Network(Addresses),
    Socket(PathBuf),
}

impl Origin {
    /// # Errors
    /// The URL is none of these, or there is nobody to trust.
    pub fn new(url: &str) -> Result<Self, String> {
        Self::with_certificate(url, None)
    }

    /// The same for a server that asks its clients for a certificate.
    pub fn with_certificate(url: &str, ours: Option<Arc<Certificate>>) -> Result<Self, String> {
        if ours.is_some() && !url.to_ascii_lowercase().starts_with("https://") {
            return Err("it has to be https:// to be shown a certificate".into());
        }
        // nginx writes `http://unix:/run/site.sock`. `http://unix:80` is a host of that name.
        let rest = url.split_once("://unix:").filter(|(_, rest)| rest.starts_with(['/', '.']));
        match rest.or_else(|| Some(("http", url.strip_prefix("unix:")?))) {
            Some(("http", socket)) => Self::at_socket(socket),
            Some(_) => Err("a Unix socket speaks plain HTTP: write unix:/PATH".into()),
            None => Self::in_network(url, ours),
        }
    }

    fn at_socket(socket: &str) -> Result<Self, String> {
        let (path, target) = socket.split_once(':').unwrap_or((socket, ""));
        let target = if target.is_empty() { "/" } else { target };
        let target = target.parse().ok().filter(|_| target.starts_with('/') && !path.is_empty());
        let target = target.ok_or("it has to be unix:/PATH, or unix:/PATH:/PREFIX")?;
        SockAddr::unix(path).map_err(|error| format!("{path}: {error}"))?;
        let authority = HeaderValue::from_static("localhost");
        Ok(Self { place: Place::Socket(path.into()), authority, target, tls: None })
    }

    fn in_network(url: &str, ours: Option<Arc<Certificate>>) -> Result<Self, String> {
        let url: Uri = url.parse().map_err(|error| format!("{error}"))?;
        let authority = url.authority().filter(|authority| !authority.host().is_empty());
        let (Some(scheme @ ("http" | "https")), Some(authority)) = (url.scheme_str(), authority)
        else {
            return Err("it has to be http://HOST[:PORT][/PATH], https://, or unix:/PATH".into());
        };
        if authority.as_str().contains('@') {
            return Err("it can't have a user".into());
        }
        let port = authority.as_str()[authority.host().len()..].trim_start_matches(':');
        if !port.is_empty() && authority.port_u16().is_none_or(|port| port == 0) {
            return Err(format!("{port} is no port: ports are 1 to 65535"));
        }
        let host = authority.host().trim_start_matches('[').trim_end_matches(']').to_owned();
        let tls = if scheme == "https" {
            let name = ServerName::try_from(host.clone()).map_err(|error| error.to_string())?;
            Some((tls::connectors(ours)?, name))
        } else {
            None
        };
        let port = authority.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 });
        Ok(Self {
            place: Place::Network(Addresses::new(host, port)),
            authority: HeaderValue::from_str(authority.as_str()).map_err(|e| e.to_string())?,
            target: url.path_and_query().cloned().unwrap_or(PathAndQuery::from_static("/")),
            tls,
        })
    }

    /// A new connection, without anything said on it.
    pub async fn dial(&self) -> io::Result<ClientStream> {
        self.dial_for(false).await
    }

    async fn dial_for(&self, is_http2: bool) -> io::Result<ClientStream> {
        let stream = match &self.place {
            Place::Network(addresses) => addresses.connect().await?,
            Place::Socket(path) => loop {
                match UnixStream::connect(path).await {
                    // Its queue is full, and nothing tells when there is room.
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => sleep(QUEUE).await,
                    connected => return connected.map(ClientStream::Unix),
                }
            },
        };
        stream.set_nodelay(true)?;
        // A response may be waited for as long as it takes, but not from a machine that is gone.
        let probes = TcpKeepalive::new().with_time(Duration::from_secs(60));
        SockRef::from(&stream).set_tcp_keepalive(&probes)?;
        let Some((connectors, name)) = &self.tls else { return Ok(ClientStream::Plain(stream)) };
        let stream = connectors[usize::from(is_http2)].connect(name.clone(), stream).await?;
        Ok(ClientStream::Tls(Box::new(stream.into())))
    }

    /// A new connection for requests, which the current runtime drives.
    pub async fn connect<B>(&self) -> io::Result<Sender<B>>
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let due = Due::default();
        let heads = Heads::new(due.clone());
        let link = Link { stream: self.dial().await?, is_deaf: false, heads };
        // What can be read in one way only is read, as nginx does.
        let mut http1 = http1::Builder::new();
        http1
            .max_headers(MAX_HEADERS)
            .preserve_header_case(true)
            .allow_obsolete_multiline_headers_in_responses(true)
            .allow_spaces_after_header_name_in_responses(true)
            .ignore_invalid_headers_in_responses(true);
        let (http1, connection) =
            http1.handshake(TokioIo::new(link)).await.map_err(io::Error::other)?;
        tokio::spawn(async move {
            let _ = connection.with_upgrades().await;
        });
        Ok(Sender::Http1(http1, due))
    }

    /// The same by HTTP/2, which the server is taken to speak.
    pub async fn connect_http2<B>(&self) -> io::Result<Sender<B>>
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Send + Unpin + 'static,
    {
        let stream = TokioIo::new(self.dial_for(true).await?);
        let mut http2 = http2::Builder::new(TokioExecutor::new());
        let handshake = http2.max_header_list_size(MAX_HEAD).handshake(stream);
        let (http2, connection) = handshake.await.map_err(io::Error::other)?;
        tokio::spawn(async move {
            let _ = connection.await;
        });
        Ok(Sender::Http2(http2, if self.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP }))
    }
}

/// Sends requests on one connection.
pub enum Sender<B> {
    Http1(http1::SendRequest<B>, Due),
    Http2(http2::SendRequest<B>, Scheme),
}

impl<B: Body + 'static> Sender<B> {
    /// An error has the request if it wasn't sent.
    pub fn send(
        &mut self,
        mut request: Request<B>,
    ) -> impl Future<Output = Result<Response<Incoming>, TrySendError<Request<B>>>> + use<B> {
        match self {
            Self::Http1(http1, due) => {
                due.expect();
                Either::Left(http1.try_send_request(request))
            }
            Self::Http2(http2, scheme) => {
                // HTTP/2 says the host in the URL.
                if let Some(url) = whole_url(scheme, &request) {
                    *request.uri_mut() = url;
                    request.headers_mut().remove(HOST);
                }
                Either::Right(Box::pin(http2.try_send_request(request)))
            }
        }
    }
}

fn whole_url<B>(scheme: &Scheme, request: &Request<B>) -> Option<Uri> {
    let url = Uri::builder().scheme(scheme.clone());
    let url = url.authority(request.headers().get(HOST)?.as_bytes());
    url.path_and_query(request.uri().path_and_query()?.clone()).build().ok()
}

impl<B> Sender<B> {
    pub fn is_ready(&self) -> bool {
        match self {
            Self::Http1(http1, _) => http1.is_ready(),
            Self::Http2(http2, _) => http2.is_ready(),
        }
    }

    /// Whether the latest response had a cookie, and hasn't.
    pub fn lost_cookie(&self) -> bool {
        matches!(self, Self::Http1(_, due) if due.lost_cookie())
    }

    pub fn is_closed(&self) -> bool {
        match self {
            Self::Http1(http1, _) => http1.is_closed(),
            Self::Http2(http2, _) => http2.is_closed(),
        }
    }
}

/// A server may answer and close before it has read all of a request. What can't be written any more is dropped then,
/// and what can still be read is the answer.
struct Link {
    stream: ClientStream,
    is_deaf: bool,
    heads: Heads,
}

impl Link {
    fn wrote(&mut self, written: Poll<io::Result<usize>>, len: usize) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Err(_)) = written {
            self.is_deaf = true;
            return Poll::Ready(Ok(len));
        }
        written
    }
}

impl AsyncRead for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, into))?;
        Poll::Ready(self.heads.check(&into.filled()[before..]))
    }
}

impl AsyncWrite for Link {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_deaf {
            return Poll::Ready(Ok(bytes.len()));
        }
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.wrote(written, bytes.len())
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let len = slices.iter().map(|slice| slice.len()).sum();
        if self.is_deaf {
            return Poll::Ready(Ok(len));
        }
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.wrote(written, len)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_deaf {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
