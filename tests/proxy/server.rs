//! The test backend. It uses hyper over blocking sockets, with a thread per connection, so that its
//! HTTP implementation is independent of the proxy's. It is never stopped.

use std::convert::Infallible;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread;

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::rt::ReadBufCursor;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};

/// A trait object avoids compiling hyper again for each test.
type Handler = dyn Fn(Request<Bytes>) -> Response<Bytes> + Send + Sync;

/// Serves `handler`, and returns the address.
pub fn serve(handler: Arc<Handler>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let handler = Arc::clone(&handler);
            thread::spawn(move || serve_connection(stream.unwrap(), &*handler));
        }
    });
    address
}

fn serve_connection(stream: TcpStream, handler: &Handler) {
    let service = service_fn(async |request: Request<Incoming>| {
        let (head, body) = request.into_parts();
        let body = body.collect().await.expect("the proxy sends whole requests").to_bytes();
        Ok::<_, Infallible>(handler(Request::from_parts(head, body)).map(Full::new))
    });
    // Without `half_close`, hyper would keep reading during a request, which blocks on this socket.
    let connection =
        http1::Builder::new().half_close(true).serve_connection(Blocking(stream), service);
    // Connection errors do not matter to the tests.
    let _ = pollster::block_on(connection);
}

/// Returns a response with one line of text.
pub fn text(status: StatusCode, line: impl Into<String>) -> Response<Bytes> {
    let mut response = Response::new((line.into() + "\n").into());
    *response.status_mut() = status;
    response.headers_mut().insert("content-type", "text/plain; charset=utf-8".parse().unwrap());
    response
}

/// A blocking socket for hyper, whose calls never return `Pending`.
struct Blocking(TcpStream);

impl hyper::rt::Read for Blocking {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        mut into: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let mut buffer = [0; 16 * 1024];
        let len = buffer.len().min(into.remaining());
        let read = self.0.read(&mut buffer[..len])?;
        into.put_slice(&buffer[..read]);
        Poll::Ready(Ok(()))
    }
}

impl hyper::rt::Write for Blocking {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(self.0.write(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.shutdown(Shutdown::Write))
    }
}
