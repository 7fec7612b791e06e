//! Why the backend gave no response, and whether it may have executed the request.

use std::error::Error;
use std::{fmt, io};

use bytes::Bytes;
use http::header::{CONNECTION, RETRY_AFTER};
use http::{HeaderValue, Response, StatusCode};
use onceflight::http::Problem;
use onceflight::layers::Executed;

use super::problem;

/// In the extensions of a line of text that stands for the backend's response.
#[derive(Clone, Copy)]
pub struct NoBackend;

#[derive(Debug)]
pub enum BackendFailure {
    /// This process may open no more files.
    NoFiles(io::Error),
    /// It was never connected: nothing was executed.
    Unreachable(io::Error),
    /// It was silent for too long.
    Slow,
    /// It closed before its response.
    Closed(String),
    /// What it said isn't HTTP.
    Broken(String),
    /// The client didn't send all of its request.
    Cut { is_slow: bool },
}

impl BackendFailure {
    pub fn unreachable(error: io::Error) -> Self {
        /// `EMFILE` and `ENFILE`.
        const NO_FILES: [i32; 2] = [24, 23];
        match error.raw_os_error() {
            Some(code) if NO_FILES.contains(&code) => Self::NoFiles(error),
            _ => Self::Unreachable(error),
        }
    }

    pub fn of(error: &hyper::Error) -> Self {
        if error.is_user() {
            return Self::cut(error);
        }
        let why = error.source().map_or(String::new(), |source| format!(": {source}"));
        let why = format!("{error}{why}");
        if error.is_parse() { Self::Broken(why) } else { Self::Closed(why) }
    }

    /// The backend has closed first, as a port does whose server is just starting behind a load balancer.
    pub fn unsent() -> Self {
        Self::Unreachable(io::ErrorKind::ConnectionAborted.into())
    }

    /// The body of the request broke off with this.
    pub fn cut(error: &(dyn Error + 'static)) -> Self {
        Self::Cut { is_slow: is_late(error) }
    }

    /// What the client and the layers get in place of the backend's response.
    pub fn response<B: From<Bytes>>(&self, is_keyed: bool) -> Response<B> {
        let (status, executed) = match self {
            Self::NoFiles(_) => (StatusCode::SERVICE_UNAVAILABLE, Executed::No),
            Self::Unreachable(_) => (StatusCode::BAD_GATEWAY, Executed::No),
            Self::Closed(_) | Self::Broken(_) => (StatusCode::BAD_GATEWAY, Executed::Unknown),
            Self::Slow => (StatusCode::GATEWAY_TIMEOUT, Executed::Unknown),
            // Where the next request begins can't be told.
            Self::Cut { is_slow: true } => (StatusCode::REQUEST_TIMEOUT, Executed::Unknown),
            Self::Cut { is_slow: false } => (StatusCode::BAD_REQUEST, Executed::Unknown),
        };
        let mut response: Response<B> = if is_keyed {
            let (name, title, like) = match self {
                Self::NoFiles(_) => {
                    ("overloaded", "Too many requests are in progress", Problem::Overloaded)
                }
                Self::Unreachable(_) => {
                    ("backend-unreachable", "The backend can't be reached", Problem::Unavailable)
                }
                _ => (
                    "no-response",
                    "There is no response to the request",
                    Problem::NoResponse(status),
                ),
            };
            let advice = match executed {
                Executed::No => {
                    "This request didn't reach the backend. Send it again later, with the same key."
                }
                _ => {
                    "The request may have been executed. Send it again with the same key to find out."
                }
            };
            let detail = format!("{advice} For the proxy's operator: {self}.");
            problem::response(status, name, title, &detail, like)
        } else {
            crate::server::text(status, self.to_string())
        };
        response.extensions_mut().insert(executed);
        if !is_keyed && status.is_server_error() {
            response.extensions_mut().insert(NoBackend);
        }
        match self {
            Self::NoFiles(_) => {
                response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
            }
            Self::Cut { .. } => {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            _ => {}
        }
        response
    }
}

/// Whether a timeout is behind it.
fn is_late(error: &(dyn Error + 'static)) -> bool {
    let mut next = Some(error);
    while let Some(error) = next {
        if error.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == io::ErrorKind::TimedOut)
        {
            return true;
        }
        next = error.source();
    }
    false
}

impl fmt::Display for BackendFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoFiles(error) => write!(
                f,
                "there is no file descriptor for a connection to the backend ({error}): raise the limit (ulimit -n, or \
                 LimitNOFILE of systemd)"
            ),
            Self::Unreachable(error) => write!(f, "the backend can't be reached: {error}"),
            Self::Slow => f.write_str("the backend is too slow"),
            Self::Closed(why) | Self::Broken(why) => {
                write!(f, "the backend gave no response: {why}")
            }
            Self::Cut { is_slow: true } => f.write_str("the request came too slowly"),
            Self::Cut { is_slow: false } => f.write_str("the request ended too early"),
        }
    }
}
