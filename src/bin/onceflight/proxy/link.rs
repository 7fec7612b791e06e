//! One connection to the backend, in either protocol.
//!
//! With HTTP/1, it is read and written by the task that waits for the response. Only an upload that outlasts the response's head
//! gets a task: a backend may answer while it reads.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use http::request::Parts;
use http::uri::Scheme;
use http::{Method, Request, StatusCode, Uri, response};
use http_body::{Body, SizeHint};
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use tokio::task::AbortHandle;

use super::failure::BackendFailure;
use super::sending::{RequestBody, Sending, Signs};
use crate::http1::{Framing, NoHead, Reader, ResponseHead, Unsent, Writer};
use crate::net::{Origin, Polled, Stream, http2};

/// The longest head of a response over HTTP/1, in bytes.
const MAX_HEAD: usize = 512 << 10;

/// Interim responses ahead of one response. Each says that there is more to come, and there has to be an end.
const MOST_INTERIM: u32 = 64;

#[allow(clippy::large_enum_variant, reason = "it lies in a box, and most are of the larger kind")]
pub enum Link {
    Http1(Http1),
    /// With the body of the latest response.
    Http2(SendRequest<Sending>, Scheme, Option<Incoming>),
}

pub struct Http1 {
    stream: Stream,
    reader: Reader,
    /// `None`: no other request may follow.
    writer: Option<Writer>,
    /// How long the backend may take nothing of an upload once it has answered.
    patience: Duration,
    /// An upload that the backend has refused. It ends with the response.
    refused: Option<AbortHandle>,
}

impl Link {
    pub async fn new(origin: &Origin, is_http2: bool, patience: Duration) -> io::Result<Self> {
        if is_http2 {
            return Ok(Self::Http2(origin.connect_http2().await?, origin.scheme(), None));
        }
        let stream = origin.dial().await?;
        let reader = Reader::new(stream.clone(), MAX_HEAD);
        // Until the head has come, the caller keeps the time.
        let writer = Some(Writer::new(stream.clone(), Duration::MAX));
        Ok(Self::Http1(Http1 { stream, reader, writer, patience, refused: None }))
    }

    /// Sends a request, and returns the head of its response. `Unreachable`: nothing was sent, and the body is still there.
    pub async fn send(
        &mut self,
        head: &Parts,
        body: &mut Option<RequestBody>,
        signs: &Arc<Signs>,
        hint: impl Fn(response::Parts),
    ) -> Result<ResponseHead, BackendFailure> {
        let (sender, scheme, incoming) = match self {
            Self::Http1(http1) => return http1.send(head, body, signs, hint).await,
            Self::Http2(sender, scheme, incoming) => (sender, scheme, incoming),
        };
        let request = for_http2(head, scheme, Sending::new(body.take(), signs));
        match Box::pin(sender.try_send_request(request)).await {
            Ok(response) => {
                let (parts, body) = response.into_parts();
                *incoming = Some(body);
                let framing = Framing::UntilClose;
                Ok(ResponseHead { parts, framing, keeps: true, says_keep_alive: false })
            }
            Err(mut lost) => match lost.take_message() {
                Some(unsent) => {
                    *body = unsent.into_body().into_inner();
                    Err(BackendFailure::unsent())
                }
                None => Err(BackendFailure::of(&lost.into_error())),
            },
        }
    }

    /// The next frame of the response's body.
    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> Polled {
        match self {
            Self::Http1(http1) => http1.reader.poll_frame(cx).map_err(Into::into),
            Self::Http2(.., Some(body)) => http2::poll_frame(body, cx),
            Self::Http2(.., None) => Poll::Ready(None),
        }
    }

    /// All of that body, if it is there.
    pub fn take_body(&mut self) -> Option<Bytes> {
        match self {
            Self::Http1(http1) => http1.reader.take_body(),
            Self::Http2(..) => self.has_ended().then(Bytes::new),
        }
    }

    /// Whether that body was read to its end.
    pub fn has_ended(&self) -> bool {
        match self {
            Self::Http1(http1) => http1.reader.has_ended(),
            Self::Http2(.., body) => body.as_ref().is_none_or(Body::is_end_stream),
        }
    }

    pub fn size_hint(&self) -> SizeHint {
        match self {
            Self::Http1(http1) => http1.reader.size_hint(),
            Self::Http2(.., body) => body.as_ref().map_or_else(SizeHint::new, Body::size_hint),
        }
    }

    /// Its response is over. Whether another request may follow.
    pub fn rest(&mut self) -> bool {
        match self {
            Self::Http1(http1) => {
                http1.reader.rest();
                http1.writer.is_some() && http1.reader.has_ended()
            }
            Self::Http2(.., body) => {
                *body = None;
                true
            }
        }
    }

    /// Of an idle one. What a backend says between two responses would be taken for the next one.
    pub fn is_open(&mut self) -> bool {
        match self {
            Self::Http1(http1) => http1.reader.is_silent(),
            Self::Http2(sender, ..) => !sender.is_closed(),
        }
    }
}

impl Http1 {
    async fn send(
        &mut self,
        head: &Parts,
        body: &mut Option<RequestBody>,
        signs: &Arc<Signs>,
        hint: impl Fn(response::Parts),
    ) -> Result<ResponseHead, BackendFailure> {
        let Some(writer) = &mut self.writer else { return Err(BackendFailure::unsent()) };
        let mut body = body.take().map(|body| Sending::new(Some(body), signs));
        writer.request(head, body.as_ref());
        let (mut is_sent, mut interim) = (None, 0);
        let mut response = poll_fn(|cx| {
            if is_sent.is_none() {
                match writer.poll_message(cx, &mut body) {
                    Poll::Ready(Err(Unsent::Body(error))) => {
                        return Poll::Ready(Err(BackendFailure::cut(&*error)));
                    }
                    // A server may answer and close before it has read all. What can still be read is the answer.
                    Poll::Ready(sent) => {
                        (is_sent, body) = (Some(sent.is_ok()), None);
                        signs.await_client(false);
                    }
                    Poll::Pending => {}
                }
            }
            loop {
                let response = ready!(self.reader.poll_response(cx, head.method == Method::HEAD))?;
                let status = response.parts.status;
                if !status.is_informational() || status == StatusCode::SWITCHING_PROTOCOLS {
                    return Poll::Ready(Ok(response));
                }
                interim += 1;
                if interim > MOST_INTERIM {
                    let why = "its interim responses have no end";
                    return Poll::Ready(Err(BackendFailure::Broken(why.into())));
                }
                hint(response.parts);
            }
        })
        .await?;
        let switches = response.parts.status == StatusCode::SWITCHING_PROTOCOLS;
        if switches && is_sent == Some(true) {
            response.parts.extensions.insert(self.reader.tunnel());
        }
        if is_sent.is_none() {
            let is_refused = !response.keeps && response.parts.status.as_u16() >= 400;
            self.refused = self.upload(body).filter(|_| is_refused);
        } else if switches || !response.keeps || is_sent == Some(false) {
            self.writer = None;
        }
        Ok(response)
    }

    /// Has the rest of a request sent, however fast its response is read.
    fn upload(&mut self, mut body: Option<Sending>) -> Option<AbortHandle> {
        let (mut writer, stream) = (self.writer.take()?, self.stream.clone());
        writer.set_limit(self.patience);
        let task = tokio::spawn(async move {
            if let Err(Unsent::Body(_)) = poll_fn(|cx| writer.poll_message(cx, &mut body)).await {
                stream.cut();
            }
        });
        Some(task.abort_handle())
    }
}

impl Drop for Http1 {
    /// An upload may keep the connection open, but not for a response that nobody reads.
    fn drop(&mut self) {
        if let Some(upload) = &self.refused {
            upload.abort();
        }
        if !self.reader.has_ended() {
            self.stream.cut();
        }
    }
}

impl From<NoHead> for BackendFailure {
    fn from(why: NoHead) -> Self {
        match why {
            NoHead::Closed(error) => Self::Closed(error.to_string()),
            NoHead::Unreadable(why) => Self::Broken(why.to_string()),
        }
    }
}

/// HTTP/2 says the host in the URL.
fn for_http2<B>(head: &Parts, scheme: &Scheme, body: B) -> Request<B> {
    let whole_url = || {
        let url =
            Uri::builder().scheme(scheme.clone()).authority(head.headers.get(HOST)?.as_bytes());
        url.path_and_query(head.uri.path_and_query()?.clone()).build().ok()
    };
    let mut request = Request::from_parts(head.clone(), body);
    if let Some(url) = whole_url() {
        *request.uri_mut() = url;
        request.headers_mut().remove(HOST);
    }
    request
}
