//! Cloneable forms of a response head and of ureq's errors.

use std::io::{self, Cursor, Read};

use parking_lot::Mutex;
use ureq::http::Response;
use ureq::http::response::Parts;
use ureq::{Body, BodyBuilder, Timeout};

/// A response without its body.
#[derive(Clone)]
pub(super) struct ResponseHead {
    /// Includes the extensions, where ureq stores the final URI.
    pub parts: Box<Parts>,
    mime: Option<String>,
    charset: Option<String>,
}

impl ResponseHead {
    pub fn of(parts: Parts, body: &Body) -> Self {
        let mime = body.mime_type().map(str::to_owned);
        // ureq converts a text body to UTF-8 when the body is first read. The charset is dropped
        // here, so that the body isn't converted a second time.
        let is_text = mime.as_deref().is_some_and(|mime| mime.starts_with("text/"));
        let charset = body.charset().filter(|_| !is_text).map(str::to_owned);
        Self { parts: Box::new(parts), mime, charset }
    }

    pub fn respond(self, reader: impl Read + Send + Sync + 'static) -> Response<Body> {
        self.with(|body| body.reader(reader))
    }

    /// Builds a response from a buffered body, which may be truncated.
    pub fn respond_with(self, bytes: Vec<u8>, body_error: Option<&BodyError>) -> Response<Body> {
        match body_error {
            None => self.with(|body| body.data(bytes)),
            Some(body_error) => {
                self.respond(Cursor::new(bytes).chain(FailingReader(Some(body_error.take()))))
            }
        }
    }

    /// Builds a response whose body is not decompressed or decoded a second time.
    fn with(self, content: impl FnOnce(BodyBuilder) -> Body) -> Response<Body> {
        let body = self.mime.into_iter().fold(Body::builder(), BodyBuilder::mime_type);
        let body = self.charset.into_iter().fold(body, BodyBuilder::charset);
        Response::from_parts(*self.parts, content(body))
    }
}

/// The reason that a body is truncated.
pub(super) struct BodyError {
    /// The original error, which goes to the first reader. It is retained because `failure` can't
    /// reproduce all of ureq's errors.
    error: Mutex<Option<ureq::Error>>,
    pub failure: SharedFailure,
    /// Whether the body is truncated because the leader stopped reading it, rather than because of
    /// a failure.
    pub is_abandoned: bool,
}

impl BodyError {
    pub fn of(error: &ureq::Error) -> Self {
        Self { error: Mutex::new(None), failure: SharedFailure::of(error), is_abandoned: false }
    }

    /// Like `of`, but retains the original error.
    pub fn with_original(error: ureq::Error) -> Self {
        Self {
            failure: SharedFailure::of(&error),
            error: Mutex::new(Some(error)),
            is_abandoned: false,
        }
    }

    pub fn abandoned() -> Self {
        let message = "the caller that sent the request stopped reading the response";
        Self {
            error: Mutex::new(None),
            failure: SharedFailure::Other(message.into()),
            is_abandoned: true,
        }
    }

    pub fn take(&self) -> ureq::Error {
        let error = self.error.lock().take();
        error.unwrap_or_else(|| self.failure.to_error())
    }
}

/// A reader that always fails. It is appended to a truncated body.
struct FailingReader(Option<ureq::Error>);

impl Read for FailingReader {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(self.0.take().map_or_else(|| io::ErrorKind::UnexpectedEof.into(), io::Error::other))
    }
}

/// An error that can be returned to several callers.
pub(super) enum SharedFailure {
    Status(u16),
    Timeout(Timeout),
    Io(io::ErrorKind, String),
    HostNotFound,
    ConnectionFailed,
    TooManyRedirects,
    Other(String),
}

impl SharedFailure {
    pub fn of(error: &ureq::Error) -> Self {
        match error {
            ureq::Error::StatusCode(status) => Self::Status(*status),
            ureq::Error::Timeout(which) => Self::Timeout(*which),
            ureq::Error::Io(error) => Self::Io(error.kind(), error.to_string()),
            // A protocol error can't be cloned or rebuilt, so it becomes an I/O error, which is
            // also retryable.
            ureq::Error::Protocol(error) => Self::Io(io::ErrorKind::InvalidData, error.to_string()),
            ureq::Error::HostNotFound => Self::HostNotFound,
            ureq::Error::ConnectionFailed => Self::ConnectionFailed,
            ureq::Error::TooManyRedirects => Self::TooManyRedirects,
            other => Self::Other(other.to_string()),
        }
    }

    pub fn to_error(&self) -> ureq::Error {
        match self {
            Self::Status(status) => ureq::Error::StatusCode(*status),
            Self::Timeout(which) => ureq::Error::Timeout(*which),
            Self::Io(kind, text) => ureq::Error::Io(io::Error::new(*kind, text.clone())),
            Self::HostNotFound => ureq::Error::HostNotFound,
            Self::ConnectionFailed => ureq::Error::ConnectionFailed,
            Self::TooManyRedirects => ureq::Error::TooManyRedirects,
            Self::Other(text) => ureq::Error::Other(text.clone().into()),
        }
    }
}
