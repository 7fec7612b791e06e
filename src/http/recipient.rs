//! How a client wants to be answered: by a document, a page or a status of gRPC, and whether it is a proxy of ours.

use http::header::{ACCEPT, CONTENT_TYPE, ORIGIN};
use http::{HeaderMap, HeaderName, HeaderValue};

use super::head::is_grpc;
use super::page::Format;

/// What a proxy of ours sends with each execution of a key.
pub(crate) const ATTEMPT: &str = "onceflight-attempt";

/// The parts of a request that say how its client wants to be answered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recipient {
    pub format: Format,
    /// A proxy of ours sent the request. No other client gets the header `Onceflight-Keep`.
    pub is_proxy: bool,
    /// Of the page that sent the request.
    pub origin: Option<Vec<u8>>,
    /// The `Content-Type`, if it is a call of gRPC.
    pub grpc: Option<Vec<u8>>,
}

impl Recipient {
    pub fn of(request: &HeaderMap) -> Self {
        let header = |name: HeaderName| request.get(name).map(HeaderValue::as_bytes);
        Self::new(is_for_proxy(request), [ACCEPT, ORIGIN, CONTENT_TYPE].map(header))
    }

    pub fn new(is_proxy: bool, [accept, origin, content_type]: [Option<&[u8]>; 3]) -> Self {
        Self {
            format: accept.map_or(Format::Document, Format::preferred),
            is_proxy,
            origin: origin.map(Into::into),
            grpc: content_type.filter(|kind| is_grpc(kind)).map(Into::into),
        }
    }
}

/// Whether a proxy of ours sent this request.
pub(crate) fn is_for_proxy(request: &HeaderMap) -> bool {
    request.contains_key(ATTEMPT)
}
