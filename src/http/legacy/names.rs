//! Computes the names and fingerprints that a request's record may have if an earlier release
//! stored it, or if the caller had other cookies at the time.
//!
//! | written by | scope | key | fingerprint |
//! |-|-|-|-|
//! | the first release, in Rust | as today, but computed from the undecoded path | the client's key | a hash of the body's bytes or multipart parts |
//! | the first release, through the C ABI | the table's scope | the scope of the row above in hexadecimal digits, followed by the client's key | as in the row above |
//! | later releases | as today | as today | includes fields that are ignored today |
//! | the proxy, before the caller's cookies changed | as today | with a previous name of the caller | as today |
//!
//! The first three rows apply during the [lookback period](super::Lookback). The last row always
//! applies to a key that isn't unique.

use std::sync::Arc;

use http::HeaderMap;

use super::Fallbacks;
use crate::fingerprint::Fingerprint;
use crate::http::name::{Names, OwnName, question_mark};
use crate::http::payload::{IgnoredFields, multipart};
use crate::http::request::ReceivedRequest;
use crate::http::rules::Rules;
use crate::store::RecordKey;

impl Rules {
    /// Returns all fallbacks, for use during the lookback period.
    pub fn fallbacks(
        &self,
        key: &str,
        headers: &HeaderMap,
        received: &ReceivedRequest<'_>,
        own: &OwnName,
    ) -> Fallbacks {
        let principal = self.legacy_principal.as_ref().map(|of| of(headers));
        let principal = principal.as_deref().unwrap_or(received.principal);
        let scope = self.scope(principal, received.method, received.path);
        let differs = scope != own.scope || key != own.key;
        let name = differs
            .then(|| RecordKey::new(scope, key).expect("the scope is within the length limit"));
        let later = self.fingerprint_of_later_releases(received, own);
        let fingerprints = self.fingerprints_of_first_release(received).into_iter().chain(later);
        Fallbacks {
            caller_names: self.earlier_caller_names(key, received, own),
            legacy_names: name.into_iter().collect(),
            legacy_fingerprints: fingerprints.map(|it| Arc::from(&it.as_bytes()[..])).collect(),
        }
    }

    /// Returns the fallbacks that apply after the lookback period, if there are any.
    pub fn caller_fallbacks(
        &self,
        key: &str,
        received: &ReceivedRequest<'_>,
        names: &Names,
    ) -> Option<Fallbacks> {
        let caller_names = names
            .operation
            .is_none()
            .then(|| self.earlier_caller_names(key, received, &names.own))?;
        (!caller_names.is_empty()).then(|| Fallbacks { caller_names, ..Fallbacks::default() })
    }

    /// Returns the name that the first release uses. With the option `old_names`, this release uses
    /// that name too.
    pub(in crate::http) fn name_of_first_release(
        &self,
        key: &str,
        received: &ReceivedRequest<'_>,
    ) -> OwnName {
        let [fingerprint, _] = self.fingerprints_of_first_release(received);
        let scope = self.scope(received.principal, received.method, received.path);
        OwnName { scope, key: key.into(), fingerprint, ignores_new_fields: false }
    }

    /// Returns the first release's two fingerprints. The first hashes the parts of a multipart
    /// body. The second hashes all bytes of the body, as the earliest builds did. They are equal
    /// unless the body is multipart.
    pub fn fingerprints_of_first_release(
        &self,
        received: &ReceivedRequest<'_>,
    ) -> [Fingerprint; 2] {
        let of = |payload: &[&[u8]]| {
            let fields = [b"payload", question_mark(received), received.query.unwrap_or_default()];
            Fingerprint::keyed(&self.secret, fields.iter().chain(payload))
        };
        let bytes = of(&[received.payload]);
        let parts = received.content_type.and_then(|kind| multipart::parts(kind, received.payload));
        [parts.map_or(bytes, |parts| of(&parts)), bytes]
    }

    /// Returns the fingerprint as it was computed after the first release, or `None` if it equals
    /// the current fingerprint.
    pub fn fingerprint_of_later_releases(
        &self,
        received: &ReceivedRequest<'_>,
        own: &OwnName,
    ) -> Option<Fingerprint> {
        own.ignores_new_fields.then(|| self.fingerprint(received, &IgnoredFields::legacy()))
    }

    /// Returns one record name for each identity under which the proxy previously knew this caller.
    fn earlier_caller_names(
        &self,
        key: &str,
        received: &ReceivedRequest<'_>,
        own: &OwnName,
    ) -> Vec<RecordKey> {
        let host = received.host.filter(|_| !self.old_names);
        let keys = host.zip(received.caller).into_iter().flat_map(|(host, caller)| {
            caller.earlier.iter().map(move |earlier| self.record_key(key, host, earlier))
        });
        keys.filter_map(|key| RecordKey::new(own.scope, key).ok()).collect()
    }
}
