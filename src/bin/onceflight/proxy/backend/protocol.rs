//! Sends a request and receives its response over HTTP/1 or HTTP/2.
//!
//! With HTTP/1, the task that waits for the response also drives the connection. A backend may
//! respond before it has read the whole request body. Only in that case does a separate task send
//! the rest of the body.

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
use tokio::time::Instant;

use super::activity::{Activity, RequestBody, TrackedBody};
use super::failure::Failure;
use crate::http1::{Framing, Reader, ResponseHead, SendError, Writer};
use crate::net::body::poll_http2;
use crate::net::{Endpoint, FramePoll, Stream};

/// The maximum size of an HTTP/1 response head in bytes.
const MAX_HEAD: usize = 512 << 10;

/// The maximum number of interim responses. Each interim response restarts the idle timeout, so
/// without a limit the backend could delay the timeout forever.
const MAX_INTERIM: u32 = 64;

#[allow(
    clippy::large_enum_variant,
    reason = "the enum is boxed, and the larger variant is the common one"
)]
pub enum Protocol {
    Http1(Http1),
    /// The last field is the body of the current response.
    Http2(SendRequest<TrackedBody>, Scheme, Option<Incoming>),
}

pub struct Http1 {
    stream: Stream,
    reader: Reader,
    /// This is `None` if the connection cannot be reused.
    writer: Option<Writer>,
    /// The write timeout that applies if the upload continues after the response has started.
    /// Before the response starts, `Activity` tracks the timeout instead.
    idle_timeout: Duration,
    /// An upload that the backend has rejected. It is aborted when the response ends.
    rejected_upload: Option<AbortHandle>,
}

impl Protocol {
    pub async fn new(
        endpoint: &Endpoint,
        is_http2: bool,
        idle_timeout: Duration,
        resolve_by: Instant,
    ) -> io::Result<Self> {
        if is_http2 {
            let sender = endpoint.connect_http2(resolve_by).await?;
            return Ok(Self::Http2(sender, endpoint.scheme(), None));
        }
        let stream = endpoint.dial(false, resolve_by).await?;
        let reader = Reader::new(stream.clone(), MAX_HEAD);
        let writer = Some(Writer::new(stream.clone()));
        Ok(Self::Http1(Http1 { stream, reader, writer, idle_timeout, rejected_upload: None }))
    }

    /// Sends a request, and returns the response head. If this fails with `NeverSent`, `body` is
    /// still intact.
    pub async fn send(
        &mut self,
        head: &Parts,
        body: &mut Option<RequestBody>,
        activity: &Arc<Activity>,
        on_interim: impl Fn(response::Parts),
    ) -> Result<ResponseHead, Failure> {
        let (sender, scheme, incoming) = match self {
            Self::Http1(http1) => return http1.send(head, body, activity, on_interim).await,
            Self::Http2(sender, scheme, incoming) => (sender, scheme, incoming),
        };
        let sending = TrackedBody { body: body.take(), activity: Arc::clone(activity) };
        let request = for_http2(head, scheme, sending);
        match Box::pin(sender.try_send_request(request)).await {
            Ok(response) => {
                let (parts, body) = response.into_parts();
                *incoming = Some(body);
                let framing = Framing::UntilClose;
                Ok(ResponseHead { parts, framing, is_reusable: true, declares_keep_alive: false })
            }
            Err(mut lost) => match lost.take_message() {
                Some(unsent) => {
                    *body = unsent.into_body().body;
                    Err(Failure::NeverSent)
                }
                None => Err(Failure::from_http2_error(&lost.into_error())),
            },
        }
    }

    /// Polls the next frame of the response body.
    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> FramePoll {
        match self {
            Self::Http1(http1) => http1.reader.poll_frame(cx).map_err(Into::into),
            Self::Http2(.., Some(body)) => poll_http2(body, cx),
            Self::Http2(.., None) => Poll::Ready(None),
        }
    }

    /// Takes the whole response body if it is already buffered.
    pub fn take_body(&mut self) -> Option<Bytes> {
        match self {
            Self::Http1(http1) => http1.reader.take_body(),
            Self::Http2(..) => self.has_ended().then(Bytes::new),
        }
    }

    /// Returns whether the response body has been read completely.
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

    /// Resets the connection after a response. Returns whether it can be reused.
    pub fn reset(&mut self) -> bool {
        match self {
            Self::Http1(http1) => {
                http1.reader.shrink_buffer();
                http1.writer.is_some() && http1.reader.has_ended()
            }
            Self::Http2(.., body) => {
                *body = None;
                true
            }
        }
    }

    /// Returns whether an idle connection is usable. A connection that has received unexpected data
    /// is not usable, because the data would be parsed as the next response.
    pub fn is_open(&mut self) -> bool {
        match self {
            Self::Http1(http1) => http1.reader.is_idle(),
            Self::Http2(sender, ..) => !sender.is_closed(),
        }
    }
}

impl Http1 {
    async fn send(
        &mut self,
        head: &Parts,
        body: &mut Option<RequestBody>,
        activity: &Arc<Activity>,
        on_interim: impl Fn(response::Parts),
    ) -> Result<ResponseHead, Failure> {
        let Some(writer) = &mut self.writer else { return Err(Failure::NeverSent) };
        let mut body =
            body.take().map(|it| TrackedBody { body: Some(it), activity: Arc::clone(activity) });
        writer.request(head, body.as_ref());
        let mut is_sent = None;
        let mut interim = 0;
        let mut response = poll_fn(|cx| {
            if is_sent.is_none() {
                match writer.poll_message(cx, &mut body) {
                    Poll::Ready(Err(SendError::Body(error))) => {
                        return Poll::Ready(Err(Failure::from_body_error(&*error)));
                    }
                    // A server may respond and close before it has read the whole request, so a
                    // write error does not prevent reading the response.
                    Poll::Ready(sent) => {
                        (is_sent, body) = (Some(sent.is_ok()), None);
                        if sent.is_err() {
                            // The proxy has stopped reading the client's body, so the backend's
                            // idle timeout resumes.
                            activity.restart();
                        }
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
                if interim > MAX_INTERIM {
                    let why = "too many interim responses";
                    return Poll::Ready(Err(Failure::Broken(why.into())));
                }
                on_interim(response.parts);
            }
        })
        .await?;
        let switches = response.parts.status == StatusCode::SWITCHING_PROTOCOLS;
        if switches && is_sent == Some(true) {
            response.parts.extensions.insert(self.reader.raw_connection());
        }
        if is_sent.is_none() {
            let is_rejected = !response.is_reusable && response.parts.status.as_u16() >= 400;
            self.rejected_upload = self.upload(body).filter(|_| is_rejected);
        } else if switches || !response.is_reusable || is_sent == Some(false) {
            self.writer = None;
        }
        Ok(response)
    }

    /// Spawns a task that sends the rest of the request, independently of the response.
    fn upload(&mut self, mut body: Option<TrackedBody>) -> Option<AbortHandle> {
        let mut writer = self.writer.take()?;
        let stream = self.stream.clone();
        stream.set_write_timeout(self.idle_timeout);
        let task = tokio::spawn(async move {
            if let Err(SendError::Body(_)) = poll_fn(|cx| writer.poll_message(cx, &mut body)).await
            {
                stream.abort();
            }
        });
        Some(task.abort_handle())
    }
}

impl Drop for Http1 {
    /// Aborts a rejected upload, and closes the connection if the response was not read to its end.
    /// In all other cases, the connection stays open until any upload task has finished.
    fn drop(&mut self) {
        if let Some(upload) = &self.rejected_upload {
            upload.abort();
        }
        if !self.reader.has_ended() {
            self.stream.abort();
        }
    }
}

/// Moves `Host` into the URI, as HTTP/2 requires.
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
