//! Keeps a private response from other callers.
//!
//! An inner middleware may add a credential to a request, which the request's key then doesn't
//! cover. ureq doesn't reveal the request as it was sent. A read whose response is marked `private`
//! or `no-store` is therefore always restricted to its caller.

use std::sync::Arc;

use ureq::http::HeaderMap;
use ureq::http::header::VARY;
use ureq::http::response::Parts;

use super::policy::CREDENTIAL_HEADERS;
use crate::header_fields::{CacheControl, list};

pub(super) const WARNING: &str = "a response marked private or no-store was not shared with an \
    identical request, because an inner middleware may have added a credential for another user; \
    register any middleware that adds credentials before Coalesce";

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
    pub fn may_read(&self, leader: &Self, response: &Parts) -> bool {
        let cache_control = CacheControl::of(&response.headers);
        if !cache_control.private && !cache_control.no_store {
            return true;
        }
        // Requests without a caller count as one user, unless the response depends on a credential
        // that only an inner middleware can have added.
        self.caller == leader.caller
            && (self.caller.is_some() || !self.lacks_credential_named_in_vary(response))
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
        assert!(ada.may_read(&ada, &response));
        assert!(!bob.may_read(&ada, &response));
    }
}
