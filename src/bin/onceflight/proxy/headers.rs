//! Headers that a proxy takes out, and those that it puts in.

use http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, HOST, UPGRADE, VIA};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Version};
use onceflight::layers::internal::list;

use crate::server::Client;

const FORWARDED: HeaderName = HeaderName::from_static("forwarded");
pub const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// The idempotency key. Many clients say it by the second name.
pub fn key_of(headers: &HeaderMap) -> Option<&HeaderValue> {
    static NAMES: [HeaderName; 2] =
        [HeaderName::from_static("idempotency-key"), HeaderName::from_static("x-idempotency-key")];
    NAMES.iter().find_map(|name| headers.get(name))
}

/// Takes out what concerns one connection only: the headers that are made for that, and those that
/// `Connection` names. The others keep their order, which `HeaderMap::remove` would change.
pub fn end_to_end(headers: &mut HeaderMap) {
    if !headers.keys().any(is_of_one_hop) {
        return;
    }
    let named = list(headers, &CONNECTION);
    // Without Host a request would be another one, and without its length too.
    let is_named = |name: &HeaderName| {
        named.iter().any(|it| it.eq_ignore_ascii_case(name.as_str()))
            && ![HOST, CONTENT_LENGTH].contains(name)
    };
    let others = headers.iter().filter(|(name, _)| !is_of_one_hop(name) && !is_named(name));
    let mut kept = HeaderMap::with_capacity(headers.len());
    for (name, value) in others {
        kept.append(name, value.clone());
    }
    *headers = kept;
}

fn is_of_one_hop(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "connection"
            | "keep-alive"
            | "proxy-authenticate"
            | "proxy-authorization"
            | "proxy-connection"
            | "te"
            | "transfer-encoding"
            | "upgrade"
    )
}

/// The protocol that a client wants to go on with, such as WebSocket. HTTP/2 isn't one: a client that offers it takes the answer as it
/// is. So does one whose request may be executed: it goes through the layers, without its offer.
pub fn upgrade_of<B>(request: &Request<B>) -> Option<HeaderValue> {
    let headers = request.headers();
    let protocol = headers.get(UPGRADE)?;
    // HTTP/1.0 has no 101 (RFC 9110, 7.8).
    let can_switch = request.method() == Method::GET && request.version() == Version::HTTP_11;
    let asks = list(headers, &CONNECTION).iter().any(|it| it.eq_ignore_ascii_case("upgrade"));
    let is_http2 = protocol.as_bytes().eq_ignore_ascii_case(b"h2c");
    (can_switch && key_of(headers).is_none() && asks && !is_http2).then(|| protocol.clone())
}

/// Puts back the two headers of one hop that offer another protocol, or agree to it.
pub fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, protocol);
}

/// HTTP/2 may have each cookie on a line of its own. One line has them all for keys, for scopes and for the backend (RFC 9113,
/// 8.2.3).
pub fn join_cookies(headers: &mut HeaderMap) {
    let lines = headers.get_all(COOKIE);
    let all = || lines.iter().map(HeaderValue::as_bytes);
    if all().nth(1).is_some()
        && let Ok(joined) = HeaderValue::from_bytes(&all().collect::<Vec<_>>().join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}

/// Whether credentials or a challenge are of a kind that signs in a connection, with all that comes on it later.
pub fn signs_in(headers: &HeaderMap, name: &HeaderName) -> bool {
    list(headers, name).iter().any(|member| {
        let scheme = member.split(' ').next().unwrap_or_default();
        ["ntlm", "negotiate"].iter().any(|known| scheme.eq_ignore_ascii_case(known))
    })
}

/// Whether a message is of gRPC itself, which needs HTTP/2. `application/grpc-web` doesn't.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    matches!(kind.strip_prefix(b"application/grpc"), Some([] | [b'+' | b';', ..]))
}

/// Whether the client speaks HTTPS, to this proxy or to one in front of it.
pub fn is_https(headers: &HeaderMap, client: &Client) -> bool {
    let first = |name| headers.get(name)?.to_str().ok()?.split(',').next();
    let is_pair = |pair: &str| pair.trim().eq_ignore_ascii_case("proto=https");
    client.is_secure
        || first(FORWARDED_PROTO).is_some_and(|scheme| scheme.trim().eq_ignore_ascii_case("https"))
        || first(FORWARDED).is_some_and(|hop| hop.split(';').any(is_pair))
}

/// Which headers tell the backend how a request came.
#[derive(Clone, Copy, Debug, Default)]
pub struct HopHeaders {
    /// `Forwarded`, in place of the three `X-Forwarded-…`.
    pub forwarded: bool,
    pub via: bool,
}

impl HopHeaders {
    /// The client is added to what proxies in front have said, on a line of its own. The scheme and the host that clients use
    /// are theirs to say, if there are any.
    pub fn add(self, headers: &mut HeaderMap, client: &Client) {
        let scheme = if client.is_secure { "https" } else { "http" };
        if self.forwarded {
            let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
            let name = match client.address {
                std::net::IpAddr::V4(address) => address.to_string(),
                std::net::IpAddr::V6(address) => format!("\"[{address}]\""),
            };
            let hop = format!("for={name};host=\"{host}\";proto={scheme}");
            if let Ok(hop) = HeaderValue::try_from(hop) {
                headers.append(FORWARDED, hop);
            }
        } else {
            headers.append(FORWARDED_FOR, client.name.clone());
            headers.entry(FORWARDED_PROTO).or_insert(HeaderValue::from_static(scheme));
            if let Some(host) = headers.get(HOST).cloned() {
                headers.entry(FORWARDED_HOST).or_insert(host);
            }
        }
        if self.via {
            headers.append(VIA, HeaderValue::from_static("1.1 onceflight"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_quotes_an_address_of_ipv6() {
        let client = Client::new("2001:db8::1".parse().unwrap(), true);
        let mut headers = HeaderMap::from_iter([(HOST, HeaderValue::from_static("shop.example"))]);
        HopHeaders { forwarded: true, via: false }.add(&mut headers, &client);
        assert_eq!(headers[FORWARDED], "for=\"[2001:db8::1]\";host=\"shop.example\";proto=https");
    }
}
