//! A unique key names its operation, whoever seems to call. The caller only decides who reads the answer.
//!
//! | a key | its record is called by |
//! |-|-|
//! | a UUID of version 4 or 7; any key with `unique_keys` | method, path, host and key |
//! | any other | these and the caller: see `name.rs` |
//!
//! So an operation has the name that a caller without credentials has always had for its key.
//!
//! | a caller has | its answer is for |
//! |-|-|
//! | a principal | the same principal; behind our proxy, with the same cookie that says who is logged in |
//! | only cookies | the same cookies, except for those of analytics |
//! | neither | every caller with neither |
//!
//! `idempotency/claim/unique.rs` says what all others get.

use super::head::find;
use super::name::NamedRequest;
use super::policy::Rules;
use super::problem::Problem;
use super::received::ReceivedRequest;
use super::record::{self, COPY};
use super::{cookies, verdict};
use crate::fingerprint::Fingerprint;
use crate::idempotency::internal::{ReaderMark, ResponseFormat};
use crate::response::Response;

/// What an operation's record is called.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OperationName {
    pub scope: Fingerprint,
    pub key: String,
    /// That of the payload, and the mark of the caller that may read the answer.
    pub fingerprint: Vec<u8>,
}

impl Rules {
    /// Whether a key names its operation.
    pub fn is_unique(&self, key: &str) -> bool {
        !self.old_names && (self.unique_keys || is_random_uuid(key.as_bytes()))
    }

    /// `None`: the key belongs to its caller. `own`: its name with the caller.
    pub fn operation(
        &self,
        key: &str,
        received: &ReceivedRequest<'_>,
        own: &NamedRequest,
    ) -> Option<OperationName> {
        let host = received.host.filter(|_| self.is_unique(key))?;
        let scope = if received.principal == self.nobody {
            own.scope
        } else {
            self.scope(&self.nobody, received.method, &received.decoded_path())
        };
        let mark = self.reader(received);
        let fingerprint = [&own.fingerprint.as_bytes()[..], mark.as_ref().map_or(&[][..], |it| it)];
        Some(OperationName {
            scope,
            key: self.operation_key(key, host),
            fingerprint: fingerprint.concat(),
        })
    }

    fn operation_key(&self, key: &str, host: &[u8]) -> String {
        let mut name = self.key_at(key, host, "");
        if is_random_uuid(key.as_bytes()) {
            name[..key.len()].make_ascii_lowercase();
        }
        name
    }

    /// `None`: the caller has no credentials.
    fn reader(&self, received: &ReceivedRequest<'_>) -> Option<ReaderMark> {
        let has_principal = received.principal != self.nobody;
        let cookies = match received.caller {
            Some(caller) => Some(caller.value),
            None if has_principal => None,
            None => Some(*cookies::client(&self.secret, &received.cookies)?.as_bytes()),
        };
        let fields: [&[u8]; 3] =
            [b"reader", received.principal, cookies.as_ref().map_or(&[], |it| it)];
        let mut mark = [u8::from(received.is_verified && has_principal); _];
        mark[1..].copy_from_slice(Fingerprint::keyed(&self.secret, fields).as_bytes());
        Some(mark)
    }
}

/// The responses of `record.rs`.
pub(crate) struct HttpRecords;

impl ResponseFormat for HttpRecords {
    fn copy(&self, response: &Response) -> Response {
        let Ok(stored) = record::read(response.status(), response.data()) else {
            // Only a whole response has a place for the mark.
            let (problem, kind) =
                (Problem::RecordCorrupt, (&b"content-type"[..], &b"text/plain"[..]));
            return Response::new(409, &record::write([COPY, kind], problem.detail().as_bytes()));
        };
        let fields = [COPY].into_iter().chain(stored.fields);
        Response::new(response.status(), &record::write(fields, stored.body))
    }

    fn is_copy(&self, response: &Response) -> bool {
        record::read(response.status(), response.data()).is_ok_and(|it| it.is_copy())
    }

    fn is_undecided(&self, response: &Response) -> bool {
        let stored = record::read(response.status(), response.data());
        stored.is_ok_and(|it| find(&it.fields, verdict::HEADER).is_some())
    }
}

/// Whether it is a UUID of version 4 or 7, with its dashes. Without them, a hash of an order could look like one. Versions 3 and
/// 5 are such hashes.
pub fn is_random_uuid(key: &[u8]) -> bool {
    let fits = |(at, byte): (usize, u8)| match at {
        8 | 13 | 18 | 23 => byte == b'-',
        14 => matches!(byte, b'4' | b'7'),
        19 => matches!(byte, b'8' | b'9' | b'a' | b'b' | b'A' | b'B'),
        _ => byte.is_ascii_hexdigit(),
    };
    key.len() == 36 && key.iter().copied().enumerate().all(fits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_random_uuids_are_unique() {
        for (key, is_unique) in [
            ("6f1c0a52-93be-4d07-a1c4-0e5b7d28f936", true),
            ("6F1C0A52-93BE-4D07-A1C4-0E5B7D28F936", true),
            ("019b57a2-93be-7d07-81c4-0e5b7d28f936", true),
            ("6f1c0a52-93be-5d07-a1c4-0e5b7d28f936", false),
            ("6f1c0a52-93be-3d07-a1c4-0e5b7d28f936", false),
            ("6f1c0a52-93be-1d07-a1c4-0e5b7d28f936", false),
            ("6f1c0a52-93be-4d07-c1c4-0e5b7d28f936", false),
            ("6f1c0a5293be4d07a1c40e5b7d28f936", false),
            ("6f1c0a52-93be-4d07-a1c4-0e5b7d28f93g", false),
            ("6f1c0a52-93be-4d07-a1c4-0e5b7d28f936-2", false),
            ("order-7", false),
        ] {
            assert_eq!(Rules::default().is_unique(key), is_unique, "{key}");
            assert!(Rules { unique_keys: true, ..Rules::default() }.is_unique(key));
        }
    }
}
