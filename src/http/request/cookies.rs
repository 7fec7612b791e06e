//! Identifies a client by its cookies, so that a stored `Set-Cookie` is replayed only to that
//! client. The principal, which by default is the `Authorization` header, doesn't identify a client
//! well enough. Guests have no principal, and a late retry must not log a caller in again.

use crate::fingerprint::Fingerprint;

/// Analytics and advertising cookies, which carry neither a session nor consent. A trailing `*`
/// matches any suffix.
const ANALYTICS: [&str; 25] = [
    "_ga", "_ga_*", "_gid", "_gat", "_gat_*", "_gcl_*", "_gac_*", "__utm*", "_fbp", "_fbc",
    "_pk_*", "_hj*", "_clck", "_clsk", "_uet*", "_tt_*", "_ttp", "_pin_*", "_scid*", "_rdt_*",
    "_li_*", "__hstc", "__hssc", "__hssrc", "ajs_*",
];

/// Returns whether a cookie is only for analytics. `_ga_session` doesn't count, because it is the
/// session of a Rails application named `ga`.
pub(crate) fn is_analytics(name: &str) -> bool {
    is_one_of(name, &ANALYTICS) && !name.ends_with("_session")
}

/// Returns whether a name matches one of `names`, in which a trailing `*` matches any suffix.
pub(crate) fn is_one_of(name: &str, names: &[impl AsRef<str>]) -> bool {
    names.iter().any(|known| match known.as_ref().strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == known.as_ref(),
    })
}

/// Identifies a client by its `Cookie` header. Returns `None` if the client sent no cookies other
/// than analytics cookies.
pub(crate) fn client(secret: &[u8; 16], cookies: &[u8]) -> Option<Fingerprint> {
    let pairs = cookies.split(|&byte| byte == b';').map(<[u8]>::trim_ascii);
    let mut identifying: Vec<&[u8]> = pairs.filter(|pair| identifies_client(pair)).collect();
    identifying.sort_unstable();
    identifying.dedup();
    (!identifying.is_empty())
        .then(|| Fingerprint::keyed(secret, [&b"client"[..]].into_iter().chain(identifying)))
}

fn identifies_client(pair: &[u8]) -> bool {
    let name = pair.split(|&byte| byte == b'=').next().unwrap_or_default();
    !pair.is_empty() && !str::from_utf8(name).is_ok_and(is_analytics)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_identity_ignores_cookie_order_and_analytics() {
        let of = |cookies: &str| client(&Fingerprint::PUBLIC_KEY, cookies.as_bytes());
        let ada = of("session=ada; theme=dark");
        assert!(ada.is_some());
        for same in [
            "theme=dark; session=ada",
            "session=ada;theme=dark;",
            "_ga=GA1.1.7; session=ada; theme=dark; _ga_X1=2; _pk_id.1.ab=3",
        ] {
            assert_eq!(of(same), ada, "{same}");
        }
        for other in ["session=bob; theme=dark", "session=ada", "session=ada; theme=dark; cart=1"] {
            assert_ne!(of(other), ada, "{other}");
        }
        for anonymous in ["", ";", "_ga=1; _gid=2; _fbp=3"] {
            assert_eq!(of(anonymous), None, "{anonymous}");
        }
        assert!(!["_gauge", "session", "_li_session"].into_iter().any(is_analytics));
    }
}
