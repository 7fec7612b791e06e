//! A minimal HTTP/1.1 server that runs hyper over blocking sockets, with one thread per connection.
//!
//! hyper's I/O traits are poll-based. [`Blocking`] implements them by blocking instead of returning
//! `Pending`, so each connection runs to completion on its own thread and a handler may block
//! indefinitely. A panicking handler closes only its own connection.

use std::convert::Infallible;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread;
use std::time::Duration;

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::rt::ReadBufCursor;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};

/// Maximum size of a request body, in bytes.
const MAX_BODY: usize = 32 << 20;

/// A connection that makes no progress for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Delay before accepting again after an error such as running out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Serves until the process exits.
pub fn serve<H>(listener: &TcpListener, handler: H) -> !
where
    H: Fn(Request<Bytes>) -> Response<Vec<u8>> + Send + Sync + 'static,
{
    let handler = Arc::new(handler);
    loop {
        let stream = match listener.accept() {
            Ok((stream, _)) => stream,
            // The client has already disconnected.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
            // The process is probably out of file descriptors or memory. Closing connections will
            // free some.
            Err(error) => {
                eprintln!("cannot accept a connection: {error}");
                thread::sleep(ACCEPT_BACKOFF);
                continue;
            }
        };
        let handler = Arc::clone(&handler);
        // If no thread can be spawned, the connection is dropped and the client retries.
        if let Err(error) =
            thread::Builder::new().spawn(move || handle_connection(&stream, &*handler))
        {
            eprintln!("cannot start a thread: {error}");
        }
    }
}

/// Serves one connection. Errors are ignored because they are the client's: it disconnected, timed
/// out or sent invalid HTTP, to which hyper has responded with 400.
fn handle_connection(stream: &TcpStream, handler: &impl Fn(Request<Bytes>) -> Response<Vec<u8>>) {
    let timeouts =
        [stream.set_read_timeout(Some(IDLE_TIMEOUT)), stream.set_write_timeout(Some(IDLE_TIMEOUT))];
    if timeouts.iter().any(Result::is_err) || stream.set_nodelay(true).is_err() {
        return;
    }
    let service =
        service_fn(async |request| Ok::<_, Infallible>(handle_request(request, handler).await));
    // Without `half_close`, hyper keeps reading during a request to detect a disconnect, which
    // would block the handler's thread.
    let connection =
        http1::Builder::new().half_close(true).serve_connection(Blocking(stream), service);
    let _ = pollster::block_on(connection);
    linger(stream);
}

/// Drains a bounded amount of remaining input. Closing a socket with unread input resets the
/// connection, and the reset can overtake the response.
fn linger(stream: &TcpStream) {
    let closed = stream.shutdown(Shutdown::Write);
    if closed.and(stream.set_read_timeout(Some(Duration::from_secs(1)))).is_ok() {
        let _ = io::copy(&mut stream.take(MAX_BODY as u64), &mut io::sink());
    }
}

async fn handle_request(
    request: Request<Incoming>,
    handler: &impl Fn(Request<Bytes>) -> Response<Vec<u8>>,
) -> Response<Full<Bytes>> {
    let (head, body) = request.into_parts();
    let response = match Limited::new(body, MAX_BODY).collect().await {
        Ok(body) => handler(Request::from_parts(head, body.to_bytes())),
        Err(error) => {
            let mut response =
                Response::new(format!("cannot read the request body: {error}\n").into_bytes());
            *response.status_mut() = StatusCode::BAD_REQUEST;
            response
        }
    };
    response.map(|body| Full::new(body.into()))
}

/// Adapts a blocking socket to hyper's I/O traits.
struct Blocking<'s>(&'s TcpStream);

impl hyper::rt::Read for Blocking<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        mut into: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let mut buffer = [0; 16 * 1024];
        let len = buffer.len().min(into.remaining());
        let read = retry_on_interrupt(|| self.0.read(&mut buffer[..len]))?;
        into.put_slice(&buffer[..read]);
        Poll::Ready(Ok(()))
    }
}

impl hyper::rt::Write for Blocking<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(retry_on_interrupt(|| self.0.write(bytes)))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.shutdown(Shutdown::Write))
    }
}

/// Retries a call that is interrupted by a signal.
fn retry_on_interrupt(mut call: impl FnMut() -> io::Result<usize>) -> io::Result<usize> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}
