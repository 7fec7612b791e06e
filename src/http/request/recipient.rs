//! The properties of a client that affect the format of a reply.

use http::header::{ACCEPT, CONTENT_TYPE, ORIGIN};
use http::{HeaderMap, HeaderName, HeaderValue};

use super::accept::Format;
use crate::http::headers::{ATTEMPT, KEEP, is_grpc};
use crate::http::rules::Requirement;

/// The parts of a request that decide how its reply is formatted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recipient {
    pub format: Format,
    /// Whether the `onceflight` proxy sent the request. No other client gets `Onceflight-Keep`.
    pub is_proxy: bool,
    /// The origin of the page that sent the request.
    pub origin: Option<Vec<u8>>,
    /// The `Content-Type` of a gRPC call.
    pub grpc: Option<Vec<u8>>,
}

impl Recipient {
    pub fn of(request: &HeaderMap) -> Self {
        let header = |name: HeaderName| request.get(name).map(HeaderValue::as_bytes);
        Self::new(is_from_proxy(request), [ACCEPT, ORIGIN, CONTENT_TYPE].map(header))
    }

    pub fn new(is_proxy: bool, [accept, origin, content_type]: [Option<&[u8]>; 3]) -> Self {
        Self {
            format: accept.map_or(Format::Document, Format::preferred),
            is_proxy,
            origin: origin.map(Into::into),
            grpc: content_type.filter(|kind| is_grpc(kind)).map(Into::into),
        }
    }

    /// Makes the key optional for a gRPC call, because gRPC health checks send no key.
    pub fn requirement(&self, usual: Requirement) -> Requirement {
        let is_exempt = usual == Requirement::Required && self.grpc.is_some();
        if is_exempt { Requirement::Optional } else { usual }
    }
}

/// Returns whether the `onceflight` proxy sent this request.
pub(crate) fn is_from_proxy(request: &HeaderMap) -> bool {
    request.contains_key(ATTEMPT)
}

/// Removes `Onceflight-Keep` from a response whose request had no key. The header is retained for
/// the `onceflight` proxy, which may need it to settle a key of its own.
pub(crate) fn remove_keep_header(is_from_proxy: bool, response: &mut HeaderMap) {
    if !is_from_proxy {
        response.remove(KEEP);
    }
}
