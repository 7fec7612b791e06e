//! Encodes the *principal* of a request, which is the value of its `--scope-header`. The proxy and
//! the operator commands must use the same encoding. `proxy/cookies/mod.rs` describes how keys are
//! scoped.

/// The default ports, which a host may omit.
pub const HTTP: &[u8] = b":80";
pub const HTTPS: &[u8] = b":443";

/// Returns the proxy's principal for a caller. The result starts with a prefix that contains line
/// feeds. No header can contain a line feed, so the result never equals a principal that the
/// backend derives. Without the prefix, a backend that shares the store would wait for the record
/// that the proxy holds, and the two would deadlock.
pub fn encode(caller: &[u8]) -> Vec<u8> {
    [b"\nproxy\n", caller].concat()
}

/// Returns the principal in the legacy format, which includes the host in lowercase and without its
/// default port.
pub fn encode_legacy(host: &[u8], default_port: &[u8], caller: &[u8]) -> Vec<u8> {
    let host = host.to_ascii_lowercase();
    [host.strip_suffix(default_port).unwrap_or(&host), caller].join(&b'\n')
}

#[cfg(test)]
mod tests {
    use super::{HTTP, HTTPS, encode, encode_legacy};

    /// Legacy records are found only if this format stays the same.
    #[test]
    fn legacy_principal_normalizes_the_host() {
        let ada = encode_legacy(b"shop.example", HTTP, b"ada");
        assert_eq!(ada, b"shop.example\nada");
        for same in ["Shop.Example", "shop.example:80"] {
            assert_eq!(encode_legacy(same.as_bytes(), HTTP, b"ada"), ada);
        }
        assert_eq!(encode_legacy(b"shop.example:443", HTTPS, b"ada"), ada);
        for other in ["shop.example:8080", "shop.example:443", "shop.example:8", "hop.example", ""]
        {
            assert_ne!(encode_legacy(other.as_bytes(), HTTP, b"ada"), ada);
            assert_ne!(encode_legacy(other.as_bytes(), HTTP, b"ada"), encode(b"ada"));
        }
    }
}
