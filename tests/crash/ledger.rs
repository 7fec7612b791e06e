//! An append-only file in which workers record their effects and results. It outlives the workers.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::log::Log;

/// An event that a worker records for a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Entry {
    /// The worker led and performed its effect. `checkpoint` is the one that it inherited.
    Effect { key: u64, fence: u64, attempt: u32, value: u64, checkpoint: Option<u64>, pid: u32 },
    /// The store acknowledged a checkpoint, which holds the leader's fence.
    Checkpointed { key: u64, fence: u64 },
    /// The leader's call of `complete` returned.
    Completed { key: u64, value: u64, completion: Completion },
    /// The worker received a response without leading.
    Received { key: u64, receipt: Receipt },
    /// The test has killed a server, and has not restarted or replaced it yet.
    ServerLost,
}

/// What a leader learned from its call of `complete`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Completion {
    /// The store acknowledged the response.
    Recorded,
    /// The store failed, so it may or may not have the response.
    Unrecorded,
    /// Another leader had taken over.
    Overtaken,
}

pub struct Ledger(Log<Entry>);

impl Ledger {
    pub fn open(path: &Path) -> Self {
        Self(Log::open(path.to_owned()))
    }

    pub fn record(&self, entry: &Entry) {
        self.0.append(entry);
    }

    /// Returns the highest key that has had an effect from `offset` on, and advances `offset`.
    #[allow(dead_code, reason = "only the histories poll the ledger, and some builds lack them")]
    pub fn highest_key_from(&self, offset: &mut u64) -> Option<u64> {
        let key_of = |entry| match entry {
            Entry::Effect { key, .. } => Some(key),
            _ => None,
        };
        self.0.events_from(offset).into_iter().filter_map(key_of).max()
    }
}

/// A lead that performed its effect.
#[derive(Debug)]
pub struct Effect {
    pub fence: u64,
    pub attempt: u32,
    pub value: u64,
    pub checkpoint: Option<u64>,
    pub pid: u32,
    /// `None` if the leader did not call `complete`, or was killed during that call.
    pub completion: Option<Completion>,
    /// How many times a server had been lost before this effect.
    pub losses: usize,
}

/// A response that a caller received without leading.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Receipt {
    pub value: u64,
    pub pid: u32,
    /// Whether the caller's timeout was above zero.
    pub could_wait: bool,
}

/// All recorded events of one key.
#[derive(Debug, Default)]
pub struct History {
    /// The effects, sorted by fence.
    pub effects: Vec<Effect>,
    /// The fences of the acknowledged checkpoints.
    pub checkpoints: Vec<u64>,
    pub receipts: Vec<Receipt>,
}

/// Reads the history of each key.
pub fn read(path: &Path) -> BTreeMap<u64, History> {
    let mut keys: BTreeMap<u64, History> = BTreeMap::new();
    let mut losses = 0;
    for entry in Ledger::open(path).0.events() {
        match entry {
            Entry::Effect { key, fence, attempt, value, checkpoint, pid } => {
                let effects = &mut keys.entry(key).or_default().effects;
                let completion = None;
                effects.push(Effect { fence, attempt, value, checkpoint, pid, completion, losses });
            }
            Entry::Checkpointed { key, fence } => {
                keys.entry(key).or_default().checkpoints.push(fence);
            }
            Entry::Completed { key, value, completion } => {
                let effects = &mut keys.entry(key).or_default().effects;
                let effect = effects.iter_mut().find(|effect| effect.value == value);
                effect.expect("an effect before its completion").completion = Some(completion);
            }
            Entry::Received { key, receipt } => keys.entry(key).or_default().receipts.push(receipt),
            Entry::ServerLost => losses += 1,
        }
    }
    for history in keys.values_mut() {
        history.effects.sort_by_key(|effect| effect.fence);
    }
    keys
}
