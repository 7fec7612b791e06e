//! Accepts connections, and detects their protocol.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use http::StatusCode;
use tokio::net::{TcpListener as Listener, TcpStream};
use tokio::time::{sleep, timeout};

use super::connections::{ConnectionSlot, Connections};
use super::http1::Http1Connection;
use super::{Handler, ServerSettings, http2};
use crate::http1::RawConnection;
use crate::net::Stream;

/// Accepts connections until the server is stopped.
pub async fn accept(
    listener: TcpListener,
    settings: &ServerSettings,
    connections: &Arc<Connections>,
    handler: Arc<dyn Handler>,
) {
    let listener = match Listener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return log::error!("cannot accept connections: {error}"),
    };
    let mut stopped = pin!(connections.stopped());
    while let Either::Right(((stream, address), _)) =
        select(stopped.as_mut(), pin!(next(&listener))).await
    {
        // An accepted client is served even if the server stops in the meantime.
        let slot = Arc::new(connections.enter(address.ip(), settings.tls.is_some()).await);
        let tls = settings.tls.clone();
        let idle_timeout = settings.idle_timeout;
        let handler = Arc::clone(&handler);
        tokio::spawn(async move {
            // Nagle's algorithm would delay the small writes of a streamed response.
            let _ = stream.set_nodelay(true);
            let (stream, is_http2) = if let Some(tls) = tls {
                let handshaking = Box::pin(handshake(stream, &tls, &slot, idle_timeout));
                let Either::Left((Some(established), _)) =
                    select(handshaking, pin!(slot.client.closable())).await
                else {
                    return;
                };
                established
            } else {
                (stream.into(), false)
            };
            let http2 = if is_http2 {
                Some(RawConnection { stream, read: Bytes::new() })
            } else {
                Http1Connection::new(stream, &slot, idle_timeout).serve(&handler).await
            };
            // The HTTP/2 future is boxed, so that idle HTTP/1 connections do not pay for its size.
            if let Some(connection) = http2 {
                Box::pin(http2::serve(connection, &slot, idle_timeout, handler)).await;
            }
        });
    }
}

async fn next(listener: &Listener) -> (TcpStream, SocketAddr) {
    let mut has_warned = false;
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                if !has_warned {
                    log::warn!("cannot accept connections: {error}");
                    has_warned = true;
                }
                // The process is probably out of file descriptors. There is no notification when
                // one becomes free, so the loop retries after a delay.
                sleep(Duration::from_millis(20)).await;
            }
        }
    }
}

/// Performs the TLS handshake. Returns the connection, and whether it uses HTTP/2.
async fn handshake(
    stream: TcpStream,
    tls: &tokio_rustls::TlsAcceptor,
    slot: &ConnectionSlot,
    idle_timeout: Duration,
) -> Option<(Stream, bool)> {
    let client = &slot.client;
    let mut first = [0];
    if let Ok(Ok(1)) = timeout(idle_timeout, stream.peek(&mut first)).await
        && first[0].is_ascii_uppercase()
    {
        log::warn!("{} sent plain HTTP to this HTTPS port", client.address);
        let why = "this port requires HTTPS; use https://".into();
        Http1Connection::new(stream.into(), slot, idle_timeout)
            .reject(StatusCode::BAD_REQUEST, why)
            .await;
        return None;
    }
    match timeout(idle_timeout, tls.accept(stream)).await {
        Ok(Ok(stream)) => {
            let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
            Some((Stream::tls(stream), is_http2))
        }
        Ok(Err(error)) => {
            log::debug!("{}: TLS handshake failed: {error}", client.address);
            None
        }
        Err(_) => None,
    }
}
