//! The headers that the proxy removes and adds.

use http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, HOST, UPGRADE, VIA};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Version};
use onceflight::header_fields::list;

use crate::server::Client;

const FORWARDED: HeaderName = HeaderName::from_static("forwarded");
pub const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Returns the idempotency key. `X-Idempotency-Key` is accepted too, because many clients use that
/// name.
pub fn key_of(headers: &HeaderMap) -> Option<&HeaderValue> {
    static NAMES: [HeaderName; 2] =
        [HeaderName::from_static("idempotency-key"), HeaderName::from_static("x-idempotency-key")];
    NAMES.iter().find_map(|name| headers.get(name))
}

/// Removes the hop-by-hop headers, including those that `Connection` names. The map is rebuilt,
/// because `HeaderMap::remove` would change the order of the remaining headers.
pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    if !headers.keys().any(is_hop_by_hop) {
        return;
    }
    let named: Vec<_> = list::of(headers, &CONNECTION).collect();
    // Removing `Host` or `Content-Length` would change the meaning of the request.
    let is_named = |name: &HeaderName| {
        named.iter().any(|member| member.eq_ignore_ascii_case(name.as_ref()))
            && ![HOST, CONTENT_LENGTH].contains(name)
    };
    let others = headers.iter().filter(|(name, _)| !is_hop_by_hop(name) && !is_named(name));
    let mut kept = HeaderMap::with_capacity(headers.len());
    for (name, value) in others {
        kept.append(name, value.clone());
    }
    *headers = kept;
}

fn is_hop_by_hop(name: &HeaderName) -> bool {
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

/// Returns the protocol that a client wants to upgrade to, such as WebSocket. An `h2c` offer is
/// ignored, since such clients accept a normal response. An offer is also ignored if the request
/// needs deduplication, because such a request must pass through the layers.
pub fn upgrade_of<B>(request: &Request<B>) -> Option<HeaderValue> {
    let headers = request.headers();
    let protocol = headers.get(UPGRADE)?;
    // HTTP/1.0 has no 101 (RFC 9110, 7.8).
    let can_switch = request.method() == Method::GET && request.version() == Version::HTTP_11;
    let requests_upgrade = list::has(headers, &CONNECTION, "upgrade");
    let is_http2 = protocol.as_bytes().eq_ignore_ascii_case(b"h2c");
    (can_switch && key_of(headers).is_none() && requests_upgrade && !is_http2)
        .then(|| protocol.clone())
}

/// Restores the two hop-by-hop headers that request or confirm an upgrade.
pub fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, protocol);
}

/// Joins all `Cookie` fields into one. HTTP/2 allows a client to send them separately (RFC 9113,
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

/// Returns whether credentials or a challenge use a scheme that authenticates the whole connection.
pub fn authenticates_connection(headers: &HeaderMap, name: &HeaderName) -> bool {
    list::of(headers, name).any(|member| {
        let scheme = member.split(|&byte| byte == b' ').next().unwrap_or_default();
        ["ntlm", "negotiate"].iter().any(|known| scheme.eq_ignore_ascii_case(known.as_bytes()))
    })
}

/// Returns whether a message is gRPC, which requires HTTP/2. gRPC-Web is excluded, because it also
/// works over HTTP/1.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).map_or_default(HeaderValue::as_bytes);
    matches!(kind.strip_prefix(b"application/grpc"), Some([] | [b'+' | b';', ..]))
}

/// Returns whether the client connected with HTTPS, either to this proxy or to another proxy in
/// front of it.
pub fn is_https(headers: &HeaderMap, client: &Client) -> bool {
    let is_pair = |pair: &str| pair.trim().eq_ignore_ascii_case("proto=https");
    client.is_secure
        || has_forwarded_proto_https(headers)
        || first_hop(headers, &FORWARDED).is_some_and(|hop| hop.split(';').any(is_pair))
}

/// Returns whether `X-Forwarded-Proto` says `https`. That header also carries the `https` scheme of
/// a request that arrived over cleartext HTTP/2.
fn has_forwarded_proto_https(headers: &HeaderMap) -> bool {
    let scheme = first_hop(headers, &FORWARDED_PROTO);
    scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case("https"))
}

/// Returns the member of a forwarding header that the proxy nearest to the client has added.
fn first_hop<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Option<&'h str> {
    str::from_utf8(list::first_value(headers.get(name)?.as_bytes())).ok()
}

/// Selects the forwarding headers that are sent to the backend.
#[derive(Clone, Copy, Debug, Default)]
pub struct HopHeaders {
    /// Sends `Forwarded` instead of the three `X-Forwarded-*` headers.
    pub forwarded: bool,
    pub via: bool,
}

impl HopHeaders {
    /// Appends the client's address as a new header line. If a proxy in front of this one has
    /// already reported a scheme or a host, that value is preserved.
    pub fn add(self, headers: &mut HeaderMap, client: &Client) {
        let is_secure = client.is_secure || has_forwarded_proto_https(headers);
        let scheme = if is_secure { "https" } else { "http" };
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
    fn forwarded_header_quotes_ipv6_address() {
        let client = Client::new("2001:db8::1".parse().unwrap(), true);
        let mut headers = HeaderMap::from_iter([(HOST, HeaderValue::from_static("shop.example"))]);
        HopHeaders { forwarded: true, via: false }.add(&mut headers, &client);
        assert_eq!(headers[FORWARDED], "for=\"[2001:db8::1]\";host=\"shop.example\";proto=https");
    }
}
