//! A unique key names its operation, whoever seems to call. The caller only decides who reads the answer.
//!
//! | a key | its record is called by |
//! |-|-|
//! | a UUID of version 4 or 7; any key with `unique_keys` | method, path, host and key |
//! | any other | these and the caller: see `name.rs` |
//!
//! So an operation has the name that a caller without credentials has always had for its key.

use super::asked::ReceivedRequest;
use super::name::NamedRequest;
use super::policy::Rules;
use crate::fingerprint::Fingerprint;

/// What an operation's record is called.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OperationName {
    pub scope: Fingerprint,
    pub key: String,
}

impl Rules {
    /// Whether a key names its operation.
    pub fn is_unique(&self, key: &str) -> bool {
        !self.old_names && (self.unique_keys || is_random_uuid(key))
    }

    /// `None`: the key belongs to its caller. `own`: its name with the caller.
    pub fn operation(
        &self,
        key: &str,
        asked: &ReceivedRequest<'_>,
        own: &NamedRequest,
    ) -> Option<OperationName> {
        let host = asked.host.filter(|_| self.is_unique(key))?;
        let scope = if asked.principal == self.nobody {
            own.scope
        } else {
            self.scope(&self.nobody, asked.method, &asked.decoded_path())
        };
        let mut name = self.key_at(key, host, "");
        if is_random_uuid(key) {
            name[..key.len()].make_ascii_lowercase();
        }
        Some(OperationName { scope, key: name })
    }
}

/// Whether it is a UUID of version 4 or 7, with its dashes. Without them, a hash of an order could look like one. Versions 3 and
/// 5 are such hashes.
fn is_random_uuid(key: &str) -> bool {
    let fits = |(at, byte): (usize, u8)| match at {
        8 | 13 | 18 | 23 => byte == b'-',
        14 => matches!(byte, b'4' | b'7'),
        19 => matches!(byte, b'8' | b'9' | b'a' | b'b' | b'A' | b'B'),
        _ => byte.is_ascii_hexdigit(),
    };
    key.len() == 36 && key.bytes().enumerate().all(fits)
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
