//! Backend failures, and whether the request may have been executed.

use std::error::Error;
use std::{fmt, io, iter};

use http::header::{CONNECTION, RETRY_AFTER};
use http::{HeaderValue, Response, StatusCode};
use onceflight::layers::Executed;

use crate::http1::HeadError;
use crate::net::Body;
use crate::proxy::error_page::NoBackend;
use crate::proxy::metrics::CoreCounts;
use crate::proxy::problem::ProxyProblem;

#[derive(Debug)]
pub enum Failure {
    /// The process is out of file descriptors.
    NoFileDescriptors(io::Error),
    /// Connecting failed.
    Unreachable(io::Error),
    /// The connection closed before any of the request was sent, as happens while a server starts
    /// behind a load balancer.
    NeverSent,
    /// The backend timed out.
    Timeout,
    /// The backend closed the connection before responding.
    Closed(String),
    /// The response is not valid HTTP.
    Broken(String),
    /// The client's request body is incomplete.
    Truncated { is_timeout: bool },
}

impl Failure {
    pub fn unreachable(error: io::Error) -> Self {
        /// `EMFILE` and `ENFILE`.
        const FD_LIMIT_ERRORS: [i32; 2] = [24, 23];
        match error.raw_os_error() {
            Some(code) if FD_LIMIT_ERRORS.contains(&code) => Self::NoFileDescriptors(error),
            _ => Self::Unreachable(error),
        }
    }

    pub fn from_http2_error(error: &hyper::Error) -> Self {
        if error.is_user() {
            return Self::from_body_error(error);
        }
        let why = error.source().map_or(String::new(), |source| format!(": {source}"));
        let why = format!("{error}{why}");
        if error.is_parse() { Self::Broken(why) } else { Self::Closed(why) }
    }

    /// Classifies an error from the request body.
    pub fn from_body_error(error: &(dyn Error + 'static)) -> Self {
        let causes = iter::successors(Some(error), |&error| error.source());
        let mut causes = causes.filter_map(|error| error.downcast_ref::<io::Error>());
        Self::Truncated { is_timeout: causes.any(|error| error.kind() == io::ErrorKind::TimedOut) }
    }

    /// Counts and logs the failure, unless the client caused it.
    pub fn count(&self, counts: &CoreCounts) {
        match self {
            Self::Truncated { .. } => return,
            Self::NoFileDescriptors(_) | Self::Unreachable(_) | Self::NeverSent => {
                counts.unreachable.add();
            }
            Self::Timeout => counts.slow.add(),
            Self::Closed(_) | Self::Broken(_) => counts.broken.add(),
        }
        log::warn!("{self}");
    }

    /// Builds the error response. The response's `Executed` extension tells the idempotency layer
    /// whether the request's key can be released.
    pub fn response(&self, is_execution: bool) -> Response<Body> {
        let (status, executed) = match self {
            Self::NoFileDescriptors(_) => (StatusCode::SERVICE_UNAVAILABLE, Executed::No),
            Self::Unreachable(_) | Self::NeverSent => (StatusCode::BAD_GATEWAY, Executed::No),
            Self::Closed(_) | Self::Broken(_) => (StatusCode::BAD_GATEWAY, Executed::Unknown),
            Self::Timeout => (StatusCode::GATEWAY_TIMEOUT, Executed::Unknown),
            Self::Truncated { is_timeout: true } => {
                (StatusCode::REQUEST_TIMEOUT, Executed::Unknown)
            }
            Self::Truncated { is_timeout: false } => (StatusCode::BAD_REQUEST, Executed::Unknown),
        };
        let mut response = if is_execution {
            let own = match self {
                Self::NoFileDescriptors(_) => ProxyProblem::Overloaded,
                Self::Unreachable(_) | Self::NeverSent => ProxyProblem::BackendUnreachable,
                _ => ProxyProblem::NoResponse,
            };
            own.response(status, &self.to_string())
        } else {
            crate::server::text(status, self.to_string())
        };
        response.extensions_mut().insert(executed);
        if !is_execution && status.is_server_error() {
            response.extensions_mut().insert(NoBackend);
        }
        let headers = response.headers_mut();
        match self {
            Self::NoFileDescriptors(_) => {
                headers.insert(RETRY_AFTER, HeaderValue::from_static("1"))
            }
            // The connection must close, because an incomplete body leaves the start of the next
            // request unknown.
            Self::Truncated { .. } => headers.insert(CONNECTION, HeaderValue::from_static("close")),
            _ => None,
        };
        response
    }
}

impl From<HeadError> for Failure {
    fn from(why: HeadError) -> Self {
        match why {
            HeadError::Closed(error) => Self::Closed(error.to_string()),
            HeadError::ParseError(why) => Self::Broken(why.to_string()),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoFileDescriptors(error) => write!(
                f,
                "no file descriptor is available for a backend connection ({error}); raise the \
                 limit with ulimit -n, or LimitNOFILE in systemd"
            ),
            Self::Unreachable(error) => write!(f, "the backend can't be reached: {error}"),
            Self::NeverSent => f.write_str("the backend can't be reached: connection aborted"),
            Self::Timeout => f.write_str("the backend timed out"),
            Self::Closed(why) | Self::Broken(why) => {
                write!(f, "the backend gave no response: {why}")
            }
            Self::Truncated { is_timeout: true } => f.write_str("timed out reading the request"),
            Self::Truncated { is_timeout: false } => f.write_str("the request was truncated"),
        }
    }
}
