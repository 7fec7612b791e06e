//! Requests for another protocol, such as WebSocket: once the backend agrees, bytes go to and fro.

use http::header::{CONNECTION, UPGRADE};
use http::{HeaderValue, Method, Request, Response, Version};
use onceflight::layers::internal::list;

use super::backend::Backend;
use super::download::Download;
use super::headers::key_of;
use crate::server::Upload;

/// The protocol that a client wants to go on with. HTTP/2 isn't one: a client that offers it takes the answer as it is. So does
/// one whose request may be executed: it goes through the layers, without its offer.
pub fn wanted<B>(request: &Request<B>) -> Option<HeaderValue> {
    let headers = request.headers();
    let protocol = headers.get(UPGRADE)?;
    // HTTP/1.0 has no 101 (RFC 9110, 7.8).
    let can_switch = request.method() == Method::GET && request.version() == Version::HTTP_11;
    if !can_switch || key_of(headers).is_some() {
        return None;
    }
    let asks = list(headers, &CONNECTION).iter().any(|it| it.eq_ignore_ascii_case("upgrade"));
    let is_http2 = protocol.as_bytes().eq_ignore_ascii_case(b"h2c");
    (asks && !is_http2).then(|| protocol.clone())
}

/// Passes on the request, with its offer. If the backend says 101, the response has its connection, and the server joins both.
pub async fn pass(
    backend: &Backend,
    mut request: Request<Upload>,
    protocol: HeaderValue,
) -> Response<Download> {
    let headers = request.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, protocol);
    backend.answer(request).await
}
