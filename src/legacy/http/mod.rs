//! Finds the HTTP records of earlier releases. They can't be renamed, because a name is a hash of
//! the credentials and the path, which aren't stored.
//!
//! | file | format |
//! |-|-|
//! | `names.rs` | the names and fingerprints that 31359f1 to 4992602 could give a request's record |
//! | `proxy.rs` | the proxy's principal in 31359f1 and 0fa65cf |
//! | `copy.rs` | the copy of a unique key's record, in 5f91736 to 4992602 |
//!
//! The other names cost each new key one batched read, which `marker.rs` spares a new store.

pub(crate) mod copy;
pub(crate) mod marker;
mod names;
pub(crate) mod proxy;

use crate::store::RecordKey;

/// The names under which an earlier release may have stored a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LegacyNames {
    /// The caller's own name, if the key is unique. Up to d6d4f8b, such a key was stored under that
    /// name like any other key, without a reader mark.
    pub own: Option<RecordKey>,
    /// The other names, in order of precedence.
    pub others: Vec<RecordKey>,
}

impl LegacyNames {
    /// Returns all names. The own name is first, because another caller may have used one of this
    /// caller's previous names.
    pub fn iter(&self) -> impl Iterator<Item = &RecordKey> {
        self.own.iter().chain(&self.others)
    }

    /// Returns whether `shared`, the name of a unique key's record, is also the caller's own name.
    /// That is so for a caller without a principal. A record that has no reader mark may then be
    /// this caller's.
    pub fn is_own(&self, shared: &RecordKey) -> bool {
        self.own.as_ref() == Some(shared)
    }
}
