//! Parses the URL of a redirect into its components (RFC 3986, 3).
//!
//! `http::Uri` doesn't fit: it takes `//host/path` for a path, and rejects characters such as
//! spaces, which a decoded return address may contain.

use percent_encoding::percent_decode;

use crate::header_fields::split_once;

/// A URL with an absolute path. It inherits a missing scheme or host from the request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Location<'l> {
    /// Whether the URL itself names the scheme `https`.
    pub is_https: bool,
    /// The host, with its port.
    pub host: Option<&'l [u8]>,
    /// The percent-decoded path.
    pub path: Vec<u8>,
    pub query: &'l [u8],
}

impl<'l> Location<'l> {
    /// Returns `None` if the URL has neither a host nor an absolute path.
    pub fn parse(url: &'l [u8]) -> Option<Self> {
        let (url, _fragment) = split_once(url.trim_ascii(), b'#');
        let (url, query) = split_once(url, b'?');
        let (scheme, url) = split_before_slash(url);
        let (host, path) = match url.strip_prefix(b"//") {
            Some(rest) if scheme.is_empty() || scheme.ends_with(b":") => {
                let (host, path) = split_before_slash(rest);
                (Some(host), if path.is_empty() { b"/" } else { path })
            }
            None if scheme.is_empty() && !url.is_empty() => (None, url),
            _ => return None,
        };
        Some(Self {
            is_https: scheme.eq_ignore_ascii_case(b"https:"),
            host,
            path: percent_decode(path).collect(),
            query: query.unwrap_or_default(),
        })
    }

    /// Returns the value of each query parameter, still percent-encoded.
    pub fn query_values(&self) -> impl Iterator<Item = &'l [u8]> + use<'l> {
        let parameters = self.query.split(|&byte| byte == b'&');
        parameters.filter_map(|parameter| split_once(parameter, b'=').1)
    }
}

fn split_before_slash(text: &[u8]) -> (&[u8], &[u8]) {
    text.split_at(memchr::memchr(b'/', text).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_url_with_a_host_or_an_absolute_path_is_parsed() {
        for (url, is_https, host, path, query) in [
            ("HTTPS://shop:8/a%20b?c=%2F#d?e", true, Some("shop:8"), "/a b", "c=%2F"),
            ("http://shop?a=/b", false, Some("shop"), "/", "a=/b"),
            ("//shop/a", false, Some("shop"), "/a", ""),
            (" /a b//c ", false, None, "/a b//c", ""),
            ("/https://shop", false, None, "/https://shop", ""),
        ] {
            let host = host.map(str::as_bytes);
            let expected = Location { is_https, host, path: path.into(), query: query.as_bytes() };
            assert_eq!(Location::parse(url.as_bytes()), Some(expected), "{url}");
        }
        for url in ["", "?a=/b", "#/a", "a", "a/b", "a//b", "../a", "https:/a"] {
            assert_eq!(Location::parse(url.as_bytes()), None, "{url}");
        }
    }
}
