//! The principal under which the proxy of 31359f1 and 0fa65cf stored a caller's records. It
//! consists of the host and the caller, or of the caller alone if keys weren't scoped by host.

/// Returns a caller's principal. The host is in lowercase, and without its default port.
pub fn legacy_principal(host: Option<&[u8]>, is_https: bool, caller: &[u8]) -> Vec<u8> {
    let Some(host) = host else { return caller.into() };
    let default_port: &[u8] = if is_https { b":443" } else { b":80" };
    let host = host.to_ascii_lowercase();
    [host.strip_suffix(default_port).unwrap_or(&host), caller].join(&b'\n')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The records are found only if this format stays the same.
    #[test]
    fn principal_has_the_normalized_host() {
        let ada = |host: &str, is_https| legacy_principal(Some(host.as_bytes()), is_https, b"ada");
        for (host, is_https) in [
            ("shop.example", false),
            ("Shop.Example", false),
            ("shop.example:80", false),
            ("shop.example:443", true),
        ] {
            assert_eq!(ada(host, is_https), b"shop.example\nada");
        }
        for host in ["shop.example:8080", "shop.example:443", "shop.example:8", ""] {
            assert_eq!(ada(host, false), format!("{host}\nada").as_bytes());
        }
        assert_eq!(legacy_principal(None, false, b"ada"), b"ada");
    }
}
