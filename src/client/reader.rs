//! Keeps a private response from other callers.
//!
//! A read whose response is marked `private` or `no-store` is restricted to its caller. Such a
//! response may hold a one-time code, or depend on a credential that an inner middleware has added,
//! which the request's key doesn't cover. ureq doesn't reveal the request as it was sent.

use std::sync::Arc;

use ureq::http::HeaderMap;
use ureq::http::header::VARY;
use ureq::http::response::Parts;

use super::policy::CREDENTIAL_HEADERS;
use crate::header_fields::{CacheControl, list};

pub(super) const WARNING: &str = "a response marked private or no-store was not shared with an \
    identical request, which may be another user's; set Wish::caller to share it among one user's \
    requests, or Wish::key if all users may see it";

/// The user on whose behalf a read is sent.
#[derive(Clone)]
pub(super) struct Reader {
    pub caller: Option<Arc<[u8]>>,
    /// For each of [`CREDENTIAL_HEADERS`], whether the request had it before any inner middleware
    /// ran.
    has_credential: [bool; CREDENTIAL_HEADERS.len()],
}

impl Reader {
    pub fn new(caller: Option<&[u8]>, request: &HeaderMap) -> Self {
        Self {
            caller: caller.map(Arc::from),
            has_credential: CREDENTIAL_HEADERS.map(|name| request.contains_key(name)),
        }
    }

    /// Returns whether this reader may receive a response that was requested for `leader`.
    pub fn may_read(&self, leader: &Self, response: &Parts, has_ttl: bool) -> bool {
        let cache_control = CacheControl::of(&response.headers);
        if !cache_control.private && !cache_control.no_store {
            return true;
        }
        if self.caller.is_some() || leader.caller.is_some() {
            return self.caller == leader.caller;
        }
        // Requests without a caller may be for different people. With a TTL, the program has asked
        // for a private cache. That can't hold a response which depends on a credential that only
        // an inner middleware can have added.
        has_ttl && !cache_control.no_store && !self.lacks_credential_named_in_vary(response)
    }

    fn lacks_credential_named_in_vary(&self, response: &Parts) -> bool {
        let mut credentials = CREDENTIAL_HEADERS.into_iter().zip(self.has_credential);
        credentials
            .any(|(name, is_present)| !is_present && list::has(&response.headers, &VARY, name))
    }
}

#[cfg(test)]
mod tests {
    use ureq::http::Response;

    use super::*;

    #[test]
    fn private_with_header_names_is_private() {
        let response = Response::builder().header("cache-control", "private=\"set-cookie\"");
        let (response, ()) = response.body(()).unwrap().into_parts();
        let ada = Reader::new(Some(b"ada"), &HeaderMap::new());
        let bob = Reader::new(Some(b"bob"), &HeaderMap::new());
        assert!(ada.may_read(&ada, &response, true));
        assert!(!bob.may_read(&ada, &response, true));
    }
}
