//! Sends each request on a new connection, and reads the response or disconnects early.

use std::fmt;
use std::future::poll_fn;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, HOST, RETRY_AFTER};
use http::{HeaderValue, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use tokio::runtime;
use tokio::time::{Instant, timeout_at};

use super::options::{CheckOptions, KEY};
use crate::http1::Writer;
use crate::net::BoxError;

/// Only this many bytes of a body are compared.
const MAX_BODY: usize = 1 << 20;

/// A longer timeout could overflow the deadline.
const MAX_TIMEOUT: Duration = Duration::from_hours(365 * 24);

pub struct CheckClient<'o>(pub &'o CheckOptions);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckResponse {
    pub status: StatusCode,
    pub body: Vec<u8>,
    /// The delay from the `Retry-After` header.
    pub retry_after: Option<Duration>,
}

/// A description of why there is no response.
pub type RequestError = String;

impl CheckClient<'_> {
    pub fn send(&self, key: Option<&str>, body: &[u8]) -> Result<CheckResponse, RequestError> {
        self.with_timeout(async |deadline| {
            let (head, mut incoming) =
                self.0.server.send(self.request(key, body), deadline).await?.into_parts();
            let mut body = Vec::new();
            while body.len() < MAX_BODY
                && let Some(frame) = incoming.frame().await
            {
                body.extend_from_slice(frame?.data_ref().map_or(b"", |data| data));
            }
            let retry_after = head.headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok());
            let retry_after = retry_after.and_then(|seconds| seconds.parse().ok());
            let retry_after = retry_after.map(Duration::from_secs);
            Ok(CheckResponse { status: head.status, body, retry_after })
        })
    }

    /// Closes the connection as soon as the request is sent, to simulate a network failure.
    pub fn send_and_disconnect(&self, key: &str, body: &[u8]) -> Result<(), RequestError> {
        self.with_timeout(async |deadline| {
            let (head, body) = self.request(Some(key), body).into_parts();
            let mut writer = Writer::new(self.0.server.dial(false, deadline).await?);
            let mut body = Some(body);
            writer.request(&head, body.as_ref());
            let sent = poll_fn(|cx| writer.poll_message(cx, &mut body)).await;
            sent.map_err(|_| "the connection was closed")?;
            writer.close().await;
            Ok(())
        })
    }

    /// Runs a request on its own runtime, with the configured timeout.
    fn with_timeout<T>(
        &self,
        work: impl AsyncFnOnce(Instant) -> Result<T, BoxError>,
    ) -> Result<T, RequestError> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        let deadline = Instant::now() + self.0.timeout.min(MAX_TIMEOUT);
        let result = runtime.block_on(async { timeout_at(deadline, work(deadline)).await });
        // Dropping the runtime would wait for an unfinished lookup of the server's name.
        runtime.shutdown_background();
        match result {
            Ok(done) => done.map_err(|error| {
                let why = error.source().map_or(String::new(), |source| format!(": {source}"));
                format!("{error}{why}")
            }),
            Err(_) => Err("the request timed out".into()),
        }
    }

    fn request(&self, key: Option<&str>, body: &[u8]) -> Request<Full<Bytes>> {
        let mut request = Request::new(Full::new(Bytes::copy_from_slice(body)));
        *request.method_mut() = self.0.method.clone();
        *request.uri_mut() = self.0.server.target.clone().into();
        let headers = request.headers_mut();
        headers.clone_from(&self.0.headers);
        headers.entry(HOST).or_insert_with(|| self.0.server.authority.clone());
        headers.insert(CONTENT_LENGTH, body.len().into());
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
        if let Some(Ok(key)) = key.map(|key| HeaderValue::try_from(format!("\"{key}\""))) {
            headers.insert(KEY, key);
        }
        request
    }
}

/// Formats the status and the start of the body.
impl fmt::Display for CheckResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN: usize = 60;
        write!(f, "{}", self.status)?;
        let body = self.body.trim_ascii();
        if !body.is_empty() {
            let more = if body.len() > SHOWN { "..." } else { "" };
            write!(f, ": {}{more}", body[..body.len().min(SHOWN)].escape_ascii())?;
        }
        Ok(())
    }
}
