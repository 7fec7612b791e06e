//! Redis key names. Records are divided into partitions by the first byte of their ID. That byte is
//! the hash tag of each key, so a cluster keeps all keys of a script on one server.

use super::url::{RedisSettings, Topology};
use crate::store::RecordId;

/// The keys that a script may need for one record.
pub(super) struct Keys {
    pub record: Vec<u8>,
    /// The epoch counter of the record's partition.
    pub epoch_counter: Vec<u8>,
    /// The scope's sorted set. Empty without `?scopes=index`.
    pub index: Vec<u8>,
}

impl Keys {
    pub fn for_record(settings: &RedisSettings, id: RecordId, scope: &[u8]) -> Self {
        let digits = id.to_hex();
        let name =
            |end: &[u8]| [settings.prefix.as_bytes(), b":{", &digits[..2], b"}:", end].concat();
        let index = if settings.has_index { index(settings, id.0[0], scope) } else { Vec::new() };
        Self { record: name(&digits), epoch_counter: name(b"epoch"), index }
    }

    /// Creates the keys for a script whose only key is not a record.
    pub fn single(name: &[u8]) -> Self {
        Self { record: name.into(), epoch_counter: Vec::new(), index: Vec::new() }
    }
}

/// Returns the key of the sorted set that holds the IDs of a scope. In a cluster, a scope has one
/// set in each partition. The keys of these sets never match the SCAN pattern for record keys.
pub(super) fn index(settings: &RedisSettings, partition: u8, scope: &[u8]) -> Vec<u8> {
    let prefix = &settings.prefix;
    let start = match settings.topology {
        Topology::Cluster => format!("{prefix}:scope:{{{partition:02x}}}:"),
        Topology::Single | Topology::Sentinels(_) => format!("{prefix}:scope:"),
    };
    [start.as_bytes(), scope].concat()
}
