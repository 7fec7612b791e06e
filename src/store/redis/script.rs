//! The Lua scripts of the store's operations, each of which runs atomically on the server.

use std::time::Duration;

use redis::Script as HashedScript;

use super::layout::{FORMAT, HEAD};
use super::names::Keys;
use super::reply::{DONE, DONE_FORGOTTEN, STALE};
use super::url::RedisSettings;
use super::wire;
use crate::store::Token;
use crate::store::common::expiry_grace::grace;

/// A server that is out of memory still accepts responses up to this many bytes, so that finished
/// work does not run again.
const ALWAYS_ACCEPTED_LEN: usize = 4096;

/// How long a claim waits for the migration of its partition before it falls back to two steps.
/// Most migrations finish sooner.
const MIGRATION_TIMEOUT: Duration = Duration::from_millis(250);

/// A script, which is sent by its hash, or as text if the server has not cached it.
pub(super) struct Script {
    text: String,
    hash: String,
    /// How many keys the script takes: the record, and optionally its partition's epoch counter.
    /// During a slot migration, a script has to wait until all its keys are on one server.
    keys: usize,
    /// Whether the script updates the scope index. If so, the script takes the scope's sorted set
    /// as an additional last key.
    has_index: bool,
    /// How long to retry while the script's keys are split between two servers by a migration.
    pub migration_timeout: Duration,
    /// A variant of the script that does not update the index. It is used after `migration_timeout`
    /// has passed.
    pub unindexed: Option<Box<Script>>,
    /// Whether the write must reach the number of replicas that the URL requires.
    pub needs_replicas: bool,
    /// Whether the last argument ends with
    /// [`DEADLINE_PLACEHOLDER`](super::connection::DEADLINE_PLACEHOLDER).
    pub has_deadline: bool,
}

pub(super) struct Scripts {
    pub claim: Script,
    /// During a slot migration, a claim takes two steps: generate an epoch, then write the record.
    pub next_epoch: Script,
    pub claim_migrating: Script,
    pub renew: Script,
    pub checkpoint: Script,
    pub complete: Script,
    pub release: Script,
    pub forget: Script,
    pub evict: Script,
    pub read: Script,
    /// The variants for batches, which return only the size of a record that exceeds a limit.
    pub bounded_claim: Script,
    pub bounded_read: Script,
    /// Adds a record to its scope's set, after an operation that skipped the index.
    pub update_index: Script,
}

impl Scripts {
    /// Builds the scripts, which publish notifications on `channel`.
    pub(super) fn new(channel: &str, settings: &RedisSettings) -> Self {
        let replicated = settings.replicas > 0;
        let grace = grace().as_millis();
        let nobody = r"\0".repeat(Token::NOBODY.0.len());
        let constants = format!(
            "local FORMAT, HEAD, GRACE, DONE, STALE, ALWAYS_ACCEPTED_LEN = '{FORMAT}', {HEAD}, {grace}, {DONE}, {STALE}, {ALWAYS_ACCEPTED_LEN}\n\
             local CHANNEL, NOBODY, REPLICATED, DONE_FORGOTTEN = '{channel}', '{nobody}', {replicated}, {DONE_FORGOTTEN}\n"
        );
        let record = include_str!("lua/record.lua");
        let fresh = include_str!("lua/fresh.lua");
        let claim = include_str!("lua/claim.lua");
        let migrating = include_str!("lua/claim_migrating.lua");
        let operation = |operation: &str| Script::new([&*constants, record, operation].concat(), 1);
        let touch = include_str!("lua/touch.lua");
        let needs_replicas = |record: &str, operation: &str| Script {
            needs_replicas: true,
            ..Script::new([&*constants, record, touch, operation].concat(), 1)
        };
        let bounded = include_str!("lua/bounded.lua");
        let read = include_str!("lua/read.lua");
        let claim_after = |check: &str| Script {
            needs_replicas: true,
            has_deadline: true,
            // With an index, a claim waits for a migration until the deadline. The two-step claim
            // does not update the index, so listings would miss the record.
            migration_timeout: if settings.has_index { Duration::MAX } else { MIGRATION_TIMEOUT },
            ..Script::new([&*constants, record, check, fresh, claim].concat(), 2)
        };
        let mut all = Self {
            claim: claim_after(""),
            bounded_claim: claim_after(bounded),
            next_epoch: Script::new(include_str!("lua/next_epoch.lua").to_owned(), 1),
            claim_migrating: Script {
                needs_replicas: true,
                ..Script::new([&*constants, record, migrating, fresh, claim].concat(), 1)
            },
            renew: Script { has_deadline: true, ..operation(include_str!("lua/renew.lua")) },
            checkpoint: needs_replicas(record, include_str!("lua/checkpoint.lua")),
            complete: Script {
                needs_replicas: true,
                ..operation(include_str!("lua/complete.lua"))
            },
            release: needs_replicas(record, include_str!("lua/release.lua")),
            forget: needs_replicas(record, include_str!("lua/forget.lua")),
            evict: needs_replicas("", include_str!("lua/evict.lua")),
            read: operation(read),
            bounded_read: operation(&[bounded, read].concat()),
            update_index: Script::new(include_str!("lua/update_index.lua").to_owned(), 1),
        };
        if settings.has_index {
            let Self { claim, bounded_claim, renew, complete, release, forget, evict, .. } =
                &mut all;
            *claim = claim.indexed();
            *bounded_claim = bounded_claim.indexed();
            for script in [renew, complete, release, forget, evict] {
                let unindexed = std::mem::replace(script, script.indexed());
                script.unindexed = Some(Box::new(unindexed));
            }
        }
        all
    }
}

impl Script {
    fn new(text: String, keys: usize) -> Self {
        let hash = HashedScript::new(&text).get_hash().to_owned();
        let migration_timeout = Duration::ZERO;
        let unindexed = None;
        Self {
            text,
            hash,
            keys,
            has_index: false,
            migration_timeout,
            unindexed,
            needs_replicas: false,
            has_deadline: false,
        }
    }

    /// Returns a variant of the script that also updates the index.
    fn indexed(&self) -> Self {
        let text = include_str!("lua/index.lua").replace("{operation}", &self.text);
        let Self { text, hash, .. } = Self::new(text, 0);
        Self { text, hash, has_index: true, unindexed: None, ..*self }
    }

    /// Encodes the EVALSHA command for the script.
    pub(super) fn by_hash(&self, keys: &Keys, args: &[&[u8]]) -> Vec<u8> {
        self.command(b"EVALSHA", &self.hash, keys, args)
    }

    /// Encodes the EVAL command for the script, which also caches it on the server.
    pub(super) fn by_text(&self, keys: &Keys, args: &[&[u8]]) -> Vec<u8> {
        self.command(b"EVAL", &self.text, keys, args)
    }

    fn command(&self, name: &[u8], script: &str, keys: &Keys, args: &[&[u8]]) -> Vec<u8> {
        let index = self.has_index.then_some(&*keys.index);
        let count = [b"0", b"1", b"2", b"3"][self.keys + usize::from(self.has_index)];
        let keys = [&*keys.record, &*keys.epoch_counter].into_iter().take(self.keys).chain(index);
        let all = [name, script.as_bytes(), count].into_iter().chain(keys);
        wire::pack(all.chain(args.iter().copied()))
    }
}
