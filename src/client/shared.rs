//! What a leader passes on: a response read to its end, or why there is none.

use std::io::{self, Cursor, Read};
use std::sync::Arc;

use parking_lot::Mutex;
use ureq::http::Response;
use ureq::http::header::CONTENT_LENGTH;
use ureq::http::response::Parts;
use ureq::{Body, BodyReader, Timeout};

use super::policy;
use super::settings::CallSettings;
use super::stream::SharedStream;

/// What the table keeps.
pub(super) struct GivenOutcome {
    /// Which changes the request came after.
    pub turn: u64,
    pub outcome: SentOutcome,
}

/// What everybody has who waited.
#[allow(clippy::large_enum_variant, reason = "each is behind a pointer, and most are responses")]
pub(super) enum SentOutcome {
    Response {
        /// Its extensions too: the URI that it came from is one.
        parts: Box<Parts>,
        mime: Option<String>,
        charset: Option<String>,
        body: Vec<u8>,
        /// Why the body ends there, if it isn't whole. Whoever reads it finds out, as without a middleware.
        broken: Option<Broken>,
    },
    Stream(Arc<SharedStream>),
    Failure(SharedFailure),
}

/// An error, as it can be given more than once.
pub(super) enum SharedFailure {
    Status(u16),
    Timeout(Timeout),
    Io(io::ErrorKind, String),
    HostNotFound,
    ConnectionFailed,
    TooManyRedirects,
    Other(String),
}

/// What came back, as far as it can be passed on.
pub(super) enum TakenResponse {
    Whole(SentOutcome),
    /// The leader has the error itself, the others what can be told of it.
    Failed(SentOutcome, ureq::Error),
    /// Only the leader has it, whole: what was read of it, and then the rest.
    TooLong(Response<Body>),
    /// It comes piece by piece, and the leader reads it so.
    Live(ResponseHead, BodyReader<'static>),
    /// The same, and all others read along.
    Stream(ResponseHead, BodyReader<'static>),
}

/// A response without its body.
#[derive(Clone)]
pub(super) struct ResponseHead {
    parts: Box<Parts>,
    mime: Option<String>,
    charset: Option<String>,
}

impl ResponseHead {
    pub fn respond(self, reader: impl Read + Send + Sync + 'static) -> Response<Body> {
        Response::from_parts(*self.parts, of_kind(self.mime, self.charset).reader(reader))
    }

    pub fn with(self, body: Vec<u8>, broken: Option<Broken>) -> SentOutcome {
        let Self { parts, mime, charset } = self;
        SentOutcome::Response { parts, mime, charset, body, broken }
    }
}

/// Who a response is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum For {
    /// One who may have to repeat the request.
    Operation,
    /// All callers with the same request.
    Followers { is_get: bool },
}

/// Reads a response to its end, if it is short or a document. Of any other, the leader gets each piece as it comes.
pub(super) fn take(
    answer: Result<Response<Body>, ureq::Error>,
    longest: usize,
    purpose: For,
) -> TakenResponse {
    let response = match answer {
        Ok(response) => response,
        Err(error) => {
            return TakenResponse::Failed(SentOutcome::Failure(SharedFailure::of(&error)), error);
        }
    };
    let (parts, body) = response.into_parts();
    let is_events = body.mime_type() == Some("text/event-stream");
    let is_lines = matches!(body.mime_type(), Some("application/x-ndjson" | "application/jsonl"));
    // The stream of a GET may be a session or a feed, of which each caller needs its own.
    let directives =
        parts.headers.get_all("cache-control").iter().filter_map(|it| it.to_str().ok());
    let is_public =
        directives.flat_map(|it| it.split(',')).any(|it| it.trim().eq_ignore_ascii_case("public"));
    let is_for_all = matches!(purpose, For::Followers { is_get } if !is_get || is_public);
    let is_stream = (is_events || is_lines) && is_for_all && parts.status.is_success();
    let is_long = body.content_length().is_some_and(|len| len > longest as u64);
    if !is_stream && (is_long || is_events) {
        return TakenResponse::TooLong(Response::from_parts(parts, body));
    }
    let comes_whole = purpose == For::Operation || comes_whole(&parts, body.mime_type());
    let mime = body.mime_type().map(str::to_owned);
    // Text has been decoded once it is read here, if it is at all: it mustn't be decoded again.
    let is_text = mime.as_deref().is_some_and(|mime| mime.starts_with("text/"));
    let charset = body.charset().filter(|_| !is_text).map(str::to_owned);
    let mut reader = body.into_reader();
    if is_stream || !comes_whole {
        let head = ResponseHead { parts: Box::new(parts), mime, charset };
        let taken = if is_stream { TakenResponse::Stream } else { TakenResponse::Live };
        return taken(head, reader);
    }
    let mut body = Vec::new();
    let read = reader.by_ref().take((longest as u64).saturating_add(1)).read_to_end(&mut body);
    let broken = read.err().map(|error| Broken::by(error.into()));
    if body.len() > longest {
        let whole = of_kind(mime, charset).reader(Cursor::new(body).chain(reader));
        return TakenResponse::TooLong(Response::from_parts(parts, whole));
    }
    TakenResponse::Whole(SentOutcome::Response {
        parts: Box::new(parts),
        mime,
        charset,
        body,
        broken,
    })
}

/// Whether nobody misses a stream: the response is short, has no body, is an error, or is of no use before its end.
fn comes_whole(parts: &Parts, mime: Option<&str>) -> bool {
    const SHORT: u64 = 1 << 20;
    let length = parts.headers.get(CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse().ok());
    let has_none = matches!(parts.status.as_u16(), 204 | 304);
    has_none
        || !parts.status.is_success()
        || length.is_some_and(|length: u64| length <= SHORT)
        || mime.is_some_and(|mime| mime == "application/json" || mime.ends_with("+json"))
}

/// What the reader has done to the bytes (decompression, decoding of text) is done.
fn of_kind(mime: Option<String>, charset: Option<String>) -> ureq::BodyBuilder {
    let mut body = Body::builder();
    if let Some(mime) = mime {
        body = body.mime_type(mime);
    }
    if let Some(charset) = charset {
        body = body.charset(charset);
    }
    body
}

impl SentOutcome {
    /// What followers get after a timeout of the leader, if the server may have executed the request.
    pub fn lost() -> Self {
        let why = "an identical request timed out, and may have been executed: look for its effect, or send an Idempotency-Key";
        Self::Failure(SharedFailure::Other(why.into()))
    }

    pub fn is_failure(&self) -> bool {
        match self {
            Self::Response { parts, .. } => parts.status.is_server_error(),
            Self::Stream(_) => false,
            Self::Failure(_) => true,
        }
    }

    /// Whether the leader's own timeout ended it.
    pub fn is_timeout(&self) -> bool {
        let (Self::Response { broken: Some(Broken { failure, .. }), .. } | Self::Failure(failure)) =
            self
        else {
            return false;
        };
        matches!(failure, SharedFailure::Timeout(_))
    }

    /// Whether it fails or refuses in a way that may pass, so that a later request needs its own.
    pub fn is_passing(&self) -> bool {
        let Self::Response { parts, broken, .. } = self else { return true };
        let status = parts.status.as_u16();
        broken.as_ref().is_some_and(|it| !it.is_left)
            || self.is_failure()
            || policy::is_passing(status)
            || matches!(status, 401 | 403 | 409)
    }

    /// Whether it is a 409 that no other attempt can mend.
    pub fn is_conflict(&self) -> bool {
        let Self::Response { parts, body, .. } = self else { return false };
        parts.status.as_u16() == 409 && !policy::is_in_progress(&parts.headers, body)
    }

    /// Whether the server forbids caches to store it.
    pub fn is_no_store(&self) -> bool {
        let Self::Response { parts, .. } = self else { return false };
        let says = |line: &[u8]| {
            line.split(|&byte| byte == b',')
                .any(|it| it.trim_ascii().eq_ignore_ascii_case(b"no-store"))
        };
        let mut lines = parts.headers.get_all("cache-control").iter();
        lines.any(|line| says(line.as_bytes()))
    }

    /// In bytes, roughly.
    pub fn len(&self) -> usize {
        match self {
            Self::Response { parts, body, .. } => {
                let headers = parts.headers.iter();
                body.len() + headers.map(|(name, it)| name.as_str().len() + it.len()).sum::<usize>()
            }
            Self::Stream(_) | Self::Failure(_) => 0,
        }
    }

    /// The response, unless it breaks off: then the error.
    pub fn whole(&self, settings: &CallSettings) -> Result<Response<Body>, ureq::Error> {
        match self {
            Self::Response { broken: Some(broken), .. } => Err(broken.take()),
            _ => self.give(settings),
        }
    }

    /// One more of the same, as this caller wants it.
    pub fn give(&self, settings: &CallSettings) -> Result<Response<Body>, ureq::Error> {
        match self {
            Self::Response { parts, mime, charset, body, broken } => {
                let (kind, body) = (of_kind(mime.clone(), charset.clone()), body.clone());
                let body = match broken {
                    None => kind.data(body),
                    Some(broken) => kind.reader(Cursor::new(body).chain(broken.end())),
                };
                settings.apply(Response::from_parts(Parts::clone(parts), body))
            }
            Self::Stream(stream) => settings.apply(stream.respond()),
            Self::Failure(failure) => Err(failure.give()),
        }
    }
}

/// Why a body breaks off.
pub(super) struct Broken {
    /// The error itself, for the first who reads the body. ureq has some that nobody else can make.
    error: Mutex<Option<ureq::Error>>,
    failure: SharedFailure,
    /// Whether all is well but that its reader has left.
    is_left: bool,
}

impl Broken {
    pub fn of(error: &ureq::Error) -> Self {
        Self { error: Mutex::new(None), failure: SharedFailure::of(error), is_left: false }
    }

    /// With the error itself.
    pub fn by(error: ureq::Error) -> Self {
        Self { failure: SharedFailure::of(&error), error: Mutex::new(Some(error)), is_left: false }
    }

    pub fn left() -> Self {
        let why = "who has sent the request didn't read the rest of its response";
        Self { error: Mutex::new(None), failure: SharedFailure::Other(why.into()), is_left: true }
    }

    pub fn take(&self) -> ureq::Error {
        let error = self.error.lock().take();
        error.unwrap_or_else(|| self.failure.give())
    }

    fn end(&self) -> End {
        End(Some(self.take()))
    }
}

/// The end of such a body.
struct End(Option<ureq::Error>);

impl Read for End {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(self.0.take().map_or_else(|| io::ErrorKind::UnexpectedEof.into(), io::Error::other))
    }
}

impl SharedFailure {
    fn of(error: &ureq::Error) -> Self {
        match error {
            ureq::Error::StatusCode(status) => Self::Status(*status),
            ureq::Error::Timeout(which) => Self::Timeout(*which),
            ureq::Error::Io(error) => Self::Io(error.kind(), error.to_string()),
            // It can't be made again; as this it is as passing as it was.
            ureq::Error::Protocol(error) => Self::Io(io::ErrorKind::InvalidData, error.to_string()),
            ureq::Error::HostNotFound => Self::HostNotFound,
            ureq::Error::ConnectionFailed => Self::ConnectionFailed,
            ureq::Error::TooManyRedirects => Self::TooManyRedirects,
            other => Self::Other(other.to_string()),
        }
    }

    fn give(&self) -> ureq::Error {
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
