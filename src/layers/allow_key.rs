//! Adds `Idempotency-Key` to the allowed headers of a CORS preflight response, if the application
//! allows the rest of the request.
//!
//! The application may not know the header, and might reject the whole request because of it. The
//! header is therefore removed from the preflight request, and added to the response.

use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_REQUEST_HEADERS,
};
use http::{HeaderMap, HeaderValue, Method, StatusCode};

use crate::header_fields::list;
use crate::http::request::key;

/// Removes `Idempotency-Key` from the headers for which a preflight request asks permission.
/// Returns the header's name as the web page spelled it, or `None` if the page didn't ask to send
/// that header.
pub(super) fn take_key(method: &Method, request: &mut HeaderMap) -> Option<HeaderValue> {
    let requested =
        request.get(ACCESS_CONTROL_REQUEST_HEADERS).filter(|_| method == Method::OPTIONS)?;
    let names = list::members(requested.to_str().ok()?.as_bytes()).flat_map(str::from_utf8);
    let (keys, others): (Vec<_>, Vec<_>) = names.partition(|name| key::is_header(name));
    if keys.is_empty() {
        return None;
    }
    let keys = HeaderValue::try_from(keys.join(", ")).ok()?;
    match HeaderValue::try_from(others.join(",")) {
        Ok(others) if !others.is_empty() => request.insert(ACCESS_CONTROL_REQUEST_HEADERS, others),
        _ => request.remove(ACCESS_CONTROL_REQUEST_HEADERS),
    };
    Some(keys)
}

/// Adds the header `name` to the response's allowed headers if the application allows the request.
pub(super) fn allow_key(name: &HeaderValue, status: StatusCode, response: &mut HeaderMap) {
    if !status.is_success() || !response.contains_key(ACCESS_CONTROL_ALLOW_ORIGIN) {
        return;
    }
    let allowed = response.get_all(ACCESS_CONTROL_ALLOW_HEADERS).iter().map(HeaderValue::as_bytes);
    let allowed: Vec<_> =
        allowed.filter(|line| !line.is_empty()).chain([name.as_bytes()]).collect();
    if let Ok(allowed) = HeaderValue::from_bytes(&allowed.join(&b", "[..])) {
        response.insert(ACCESS_CONTROL_ALLOW_HEADERS, allowed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `tests/layers` covers a request that is allowed.
    #[test]
    fn key_header_is_allowed_only_if_requested_and_granted() {
        let one = |name, value| HeaderMap::from_iter([(name, HeaderValue::from_static(value))]);
        let preflight = |names| one(ACCESS_CONTROL_REQUEST_HEADERS, names);
        assert_eq!(take_key(&Method::OPTIONS, &mut preflight("content-type")), None);
        assert_eq!(take_key(&Method::POST, &mut preflight("idempotency-key")), None);
        let mut request = preflight("X-Idempotency-Key");
        let key = take_key(&Method::OPTIONS, &mut request).expect("the key's header is requested");
        assert!(key == "X-Idempotency-Key" && request.is_empty());
        let granted = one(ACCESS_CONTROL_ALLOW_ORIGIN, "https://shop.example");
        for (status, mut response) in [(400, granted), (204, HeaderMap::new())] {
            allow_key(&key, status.try_into().unwrap(), &mut response);
            assert!(!response.contains_key(ACCESS_CONTROL_ALLOW_HEADERS), "{status}");
        }
    }
}
