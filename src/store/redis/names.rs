//! The names of Redis's keys. Braces stand around the partition, so a cluster keeps all keys of one script on one server.

use super::url::{RedisSettings, Topology};
use crate::store::RecordId;

/// The keys that a script on one record may need.
pub(super) struct Names {
    pub record: Vec<u8>,
    /// The last epoch of the record's partition.
    pub epochs: Vec<u8>,
    /// Empty without `?scopes=index`.
    pub index: Vec<u8>,
}

impl Names {
    pub fn of(settings: &RedisSettings, id: RecordId, scope: &[u8]) -> Self {
        let digits = id.digits();
        let name =
            |end: &[u8]| [settings.prefix.as_bytes(), b":{", &digits[..2], b"}:", end].concat();
        let index = if settings.has_index { index(settings, id.0[0], scope) } else { Vec::new() };
        Self { record: name(&digits), epochs: name(b"epoch"), index }
    }

    /// For a script whose one key is no record.
    pub fn only(name: &[u8]) -> Self {
        Self { record: name.into(), epochs: Vec::new(), index: Vec::new() }
    }
}

/// The sorted set with the ids of a scope's records. A cluster has one in each partition. No name fits the pattern of records.
pub(super) fn index(settings: &RedisSettings, partition: u8, scope: &[u8]) -> Vec<u8> {
    let prefix = &settings.prefix;
    let begin = match settings.topology {
        Topology::Cluster => format!("{prefix}:scope:{{{partition:02x}}}:"),
        Topology::One | Topology::Sentinels(_) => format!("{prefix}:scope:"),
    };
    [begin.as_bytes(), scope].concat()
}
