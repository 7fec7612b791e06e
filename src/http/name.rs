//! How a record is called: by who calls, what is called, and the client's key.
//!
//! All servers for one route name its records alike, whatever their language, so one of them executes a request for all.
//!
//! | release | the record's scope | its key |
//! |-|-|-|
//! | today | caller, method and path, hashed | the client's, `@`, and the host; behind our proxy also `@` and a caller by cookies |
//! | 0.1, in Rust | the same | the client's |
//! | 0.1, through the C ABI | the table's | the same hash in hexadecimal digits, and the client's |
//!
//! The host isn't hashed, so operators see it. Records of release 0.1 aren't renamed, since its processes may still have them: a
//! request looks under both names.

use std::sync::Arc;

use super::host::LONGEST_HOST;
use super::policy::Rules;
use super::received::ReceivedRequest;
use super::same::{self, LeftOut, multipart};
use crate::fingerprint::{Fingerprint, Fingerprinter};
use crate::idempotency::internal::Former;
use crate::store::RecordKey;

/// What a request's record is called, and what identifies its payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamedRequest {
    pub scope: Fingerprint,
    pub key: String,
    pub fingerprint: Fingerprint,
    /// The fingerprint with the fields that earlier releases counted and this one leaves out. `None`: the payload has no such field.
    pub fuller: Option<Fingerprint>,
}

impl Rules {
    pub fn name(&self, key: &str, received: &ReceivedRequest<'_>) -> NamedRequest {
        let Some(host) = received.host.filter(|_| !self.old_names) else {
            let [fingerprint, _] = self.former_fingerprints(received);
            let scope = self.scope(received.principal, received.method, received.path);
            return NamedRequest { scope, key: key.into(), fingerprint, fuller: None };
        };
        let scope = self.scope(received.principal, received.method, &received.decoded_path());
        let key = self.key_at(key, host, received.caller.map_or("", |it| &it.name));
        let left_out = LeftOut::with(&self.ignored_fields);
        let fingerprint = self.fingerprint(received, &left_out);
        let fuller =
            left_out.has_more().then(|| self.fingerprint(received, &LeftOut::as_at_first()));
        NamedRequest { scope, key, fingerprint, fuller }
    }

    /// A key as its record has it. `caller`: empty, unless our proxy knows it by cookies.
    pub(super) fn key_at(&self, key: &str, host: &[u8], caller: &str) -> String {
        let service = self.service_of(host);
        // Text of what isn't UTF-8 is longer.
        let mut service = String::from_utf8_lossy(&service).into_owned();
        while service.len() > LONGEST_HOST {
            service.pop();
        }
        match (&*service, caller) {
            ("", "") => key.into(),
            (service, "") => format!("{key}@{service}"),
            (service, caller) => format!("{key}@{service}@{caller}"),
        }
    }

    /// The names under which this caller may have sent the key before.
    pub fn earlier(
        &self,
        key: &str,
        received: &ReceivedRequest<'_>,
        named: &NamedRequest,
    ) -> Vec<RecordKey> {
        let host = received.host.filter(|_| !self.old_names);
        let keys = host.zip(received.caller).into_iter().flat_map(|(host, caller)| {
            caller.earlier.iter().map(move |earlier| self.key_at(key, host, earlier))
        });
        keys.filter_map(|key| RecordKey::new(named.scope, key).ok()).collect()
    }

    /// Whose key it is. Hashed: credentials don't belong into a store.
    pub fn scope(&self, principal: &[u8], method: &str, path: &[u8]) -> Fingerprint {
        Fingerprint::keyed(&self.secret, [b"scope", principal, method.as_bytes(), path])
    }

    /// What says "the same request".
    fn fingerprint(&self, received: &ReceivedRequest<'_>, left_out: &LeftOut<'_>) -> Fingerprint {
        let mut fingerprinter = Fingerprinter::keyed(&self.secret);
        // `/a` and `/a?` aren't the same.
        let asks: &[u8] = if received.query.is_some() { b"?" } else { b"" };
        fingerprinter.field(b"same").field(asks).field(received.query.unwrap_or_default());
        match received.content_type {
            Some(kind) => {
                let kind = Some(kind).filter(|kind| !kind.is_empty());
                let (coding, most) = (received.content_encoding, self.max_request);
                same::write(&mut fingerprinter, kind, coding, received.payload, most, left_out);
            }
            None => {
                fingerprinter.field(b"chosen").field(received.payload);
            }
        }
        fingerprinter.finish()
    }

    /// What release 0.1 took for the payload: the parts of a multipart body, and in its first builds all bytes. Of any other
    /// body both are the same.
    pub fn former_fingerprints(&self, received: &ReceivedRequest<'_>) -> [Fingerprint; 2] {
        let asks: &[u8] = if received.query.is_some() { b"?" } else { b"" };
        let of = |payload: &[&[u8]]| {
            let fields = [b"payload", asks, received.query.unwrap_or_default()];
            Fingerprint::keyed(&self.secret, fields.iter().chain(payload))
        };
        let bytes = of(&[received.payload]);
        let parts = received.content_type.and_then(|kind| multipart::parts(kind, received.payload));
        [parts.map_or(bytes, |parts| of(&parts)), bytes]
    }

    /// What a server in Rust of release 0.1 has called the record, if that differs. `principal`: what it took for the caller.
    pub fn former(
        &self,
        key: &str,
        received: &ReceivedRequest<'_>,
        principal: &[u8],
        named: &NamedRequest,
    ) -> Arc<Former> {
        let scope = self.scope(principal, received.method, received.path);
        let is_other = scope != named.scope || key != named.key;
        let name = is_other.then(|| RecordKey::new(scope, key).expect("the scope is short"));
        let fingerprints = self.former_fingerprints(received).into_iter().chain(named.fuller);
        Arc::new(Former {
            earlier: self.earlier(key, received, named),
            names: name.into_iter().collect(),
            fingerprints: fingerprints.map(|it| Arc::from(&it.as_bytes()[..])).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn with<T>(
        rules: &Rules,
        request: &Request<&str>,
        call: impl FnOnce(&ReceivedRequest<'_>) -> T,
    ) -> T {
        let (path, body) = (request.uri().path(), request.body().as_bytes());
        rules.receive(request, path, Some(body), call)
    }

    fn request(
        method: &str,
        uri: &str,
        authorization: &str,
        body: &'static str,
    ) -> Request<&'static str> {
        let request = Request::builder().method(method).uri(uri).header("host", "shop.example");
        request.header("authorization", authorization).body(body).unwrap()
    }

    /// Who, method, path and host make the name; query and body the payload. None reaches into another.
    #[test]
    fn what_counts_as_what() {
        let rules = Rules::default();
        let known = |request: &Request<_>| {
            let NamedRequest { scope, key, fingerprint, .. } =
                with(&rules, request, |it| rules.name("k", it));
            ((scope, key), fingerprint)
        };
        let (name, payload) = known(&request("POST", "/a?b", "ada", "c"));
        for (other, same_name, same_payload) in [
            (request("POST", "/a?b", "ada", "c"), true, true),
            (request("POST", "/%61?b", "ada", "c"), true, true),
            (request("POST", "http://shop.example/a?b", "ada", "c"), true, true),
            (request("POST", "http://www.shop.example:80/a?b", "ada", "c"), true, true),
            (request("POST", "https://SHOP.example:443/a?b", "ada", "c"), true, true),
            (request("POST", "http://example.org/a?b", "ada", "c"), false, true),
            (request("POST", "http://shop.example:8080/a?b", "ada", "c"), false, true),
            (request("PUT", "/a?b", "ada", "c"), false, true),
            (request("POST", "/ab?b", "ada", "c"), false, true),
            (request("POST", "/a?b", "ad", "c"), false, true),
            (request("OST", "/a?b", "adaP", "c"), false, true),
            (request("POST", "/a?bc", "ada", ""), true, false),
            (request("POST", "/a?", "ada", "bc"), true, false),
            (request("POST", "/a", "ada", "?bc"), true, false),
            (request("POST", "/a?b", "ada", "C"), true, false),
        ] {
            let (other_name, other_payload) = known(&other);
            assert_eq!(other_name == name, same_name, "{other:?}");
            assert_eq!(other_payload == payload, same_payload, "{other:?}");
        }
    }

    /// What deployments have stored is found by these bytes.
    #[test]
    fn stored_records_keep_their_names() {
        let rules = Rules::default();
        let request = request("POST", "/orders?a=1", "Bearer ada", "tea");
        with(&rules, &request, |received| {
            let named = rules.name("7", received);
            assert_eq!(named.scope.to_string(), "f4c062cebd957d46837a48c7aacdfbf1");
            assert_eq!(named.key, "7@shop.example");
            let former = rules.former("7", received, received.principal, &named);
            assert_eq!(former.names, [RecordKey::new(named.scope, "7").unwrap()]);
            let [payload, first] = rules.former_fingerprints(received);
            assert_eq!(payload.to_string(), "f17f25837543e4207d50755da3d45044");
            assert_eq!(payload, first);
        });
        let old = Rules { old_names: true, ..Rules::default() };
        with(&old, &request, |received| {
            let named = old.name("7", received);
            assert_eq!(named.key, "7");
            assert_eq!(named.fingerprint.to_string(), "f17f25837543e4207d50755da3d45044");
            assert!(old.former("7", received, received.principal, &named).names.is_empty());
        });
    }

    #[test]
    fn a_secret_changes_what_is_stored() {
        let (public, secret) = (Rules::default(), Rules { secret: [7; 16], ..Rules::default() });
        let request = request("POST", "/a", "ada", "b");
        let [one, other] =
            [public, secret].map(|rules| with(&rules, &request, |it| rules.name("k", it)));
        assert_ne!(one.scope, other.scope);
        assert_ne!(one.fingerprint, other.fingerprint);
    }
}
