//! An append-only file in which workers record their effects and results, one per line. It outlives
//! the workers.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// An event that a worker records for a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Entry {
    /// The worker led and performed its effect. `checkpoint` is the one that it inherited.
    Effect { key: u64, fence: u64, attempt: u32, value: u64, checkpoint: Option<u64>, pid: u32 },
    /// The store acknowledged a checkpoint, which holds the leader's fence.
    Checkpointed { key: u64, fence: u64 },
    /// The store acknowledged the completion.
    Done { key: u64, value: u64 },
    /// The worker received a response.
    Received { key: u64, value: u64 },
}

pub struct Ledger(File);

impl Ledger {
    pub fn open(path: &Path) -> Self {
        let file = OpenOptions::new().create(true).append(true).open(path);
        Self(file.expect("a ledger"))
    }

    pub fn record(&self, entry: &Entry) {
        let mut line = serde_json::to_vec(entry).expect("JSON");
        line.push(b'\n');
        // A single write keeps lines from being interleaved or truncated.
        let written = (&self.0).write(&line).expect("a write");
        assert_eq!(written, line.len());
    }
}

/// A lead that performed its effect.
#[derive(Debug)]
pub struct Effect {
    pub fence: u64,
    pub attempt: u32,
    pub value: u64,
    pub checkpoint: Option<u64>,
}

/// All recorded events of one key.
#[derive(Debug, Default)]
pub struct History {
    /// The effects, sorted by fence.
    pub effects: Vec<Effect>,
    /// The fences of the acknowledged checkpoints.
    pub checkpoints: Vec<u64>,
    /// Every response that was acknowledged or received.
    pub values: Vec<u64>,
}

/// Reads the history of each key.
pub fn read(path: &Path) -> BTreeMap<u64, History> {
    let mut keys: BTreeMap<u64, History> = BTreeMap::new();
    for line in std::fs::read_to_string(path).expect("a ledger").lines() {
        match serde_json::from_str(line).expect("a whole line") {
            Entry::Effect { key, fence, attempt, value, checkpoint, pid: _ } => {
                let effects = &mut keys.entry(key).or_default().effects;
                effects.push(Effect { fence, attempt, value, checkpoint });
            }
            Entry::Checkpointed { key, fence } => {
                keys.entry(key).or_default().checkpoints.push(fence);
            }
            Entry::Done { key, value } | Entry::Received { key, value } => {
                keys.entry(key).or_default().values.push(value);
            }
        }
    }
    for history in keys.values_mut() {
        history.effects.sort_by_key(|effect| effect.fence);
    }
    keys
}
