//! The verbs, as scripts that the server runs: each is one atomic step there.

use std::time::Duration;

use redis::Script as Hashed;

use super::layout::{FORMAT, HEAD};
use super::names::Names;
use super::reply::{DONE, STALE};
use super::url::RedisSettings;
use super::wire;
use crate::store::Token;
use crate::store::grace::grace;

/// A full server takes responses that aren't longer, so that no finished work runs again. In bytes.
const SMALL: usize = 4096;

/// So long a claim waits for a partition that is on its way: most arrive sooner.
const ARRIVAL: Duration = Duration::from_millis(250);

/// A script is sent by its hash, and as a whole when the server doesn't know it yet.
pub(super) struct Script {
    text: String,
    hash: String,
    /// Of a record and the counter of its partition's epochs, how many it takes. Fewer is better: while
    /// a cluster moves a partition, a script must wait until all its keys have arrived.
    keys: usize,
    /// Whether it keeps the index of scopes. Then the scope's set is its last key.
    has_index: bool,
    /// How long it waits for keys that a cluster has on two servers.
    pub patience: Duration,
    /// The same verb without the index, for after that time.
    pub unindexed: Option<Box<Script>>,
    /// Whether the replicas that a URL asks for must have what it wrote before it counts.
    pub vital: bool,
    /// Whether its last argument ends with [`TILL`](super::connection::TILL).
    pub timed: bool,
}

/// All of them.
pub(super) struct Scripts {
    pub claim: Script,
    /// A claim in two steps, for while a cluster moves the partition: an epoch, then the record.
    pub take: Script,
    pub claim_apart: Script,
    pub renew: Script,
    pub checkpoint: Script,
    pub complete: Script,
    pub release: Script,
    pub forget: Script,
    pub evict: Script,
    pub read: Script,
    /// Adds a record to its scope's set, after a verb that went without the index.
    pub index_apart: Script,
}

impl Scripts {
    /// Of which the news go to a channel.
    pub(super) fn new(channel: &str, settings: &RedisSettings) -> Self {
        let replicated = settings.replicas > 0;
        let (grace, nobody) = (grace().as_millis(), r"\0".repeat(Token::NOBODY.0.len()));
        let constants = format!(
            "local FORMAT, HEAD, GRACE, DONE, STALE, SMALL = '{FORMAT}', {HEAD}, {grace}, {DONE}, {STALE}, {SMALL}\n\
             local CHANNEL, NOBODY, REPLICATED = '{channel}', '{nobody}', {replicated}\n"
        );
        let record = include_str!("lua/record.lua");
        let (fresh, claim) = (include_str!("lua/fresh.lua"), include_str!("lua/claim.lua"));
        let apart = include_str!("lua/apart.lua");
        let verb = |verb: &str| Script::new([&*constants, record, verb].concat(), 1);
        let again = include_str!("lua/again.lua");
        let vital = |record: &str, verb: &str| Script {
            vital: true,
            ..Script::new([&*constants, record, again, verb].concat(), 1)
        };
        let mut all = Self {
            claim: Script {
                vital: true,
                timed: true,
                // With an index it doesn't give up, or a list would miss its record.
                patience: if settings.has_index { Duration::MAX } else { ARRIVAL },
                ..Script::new([&*constants, record, fresh, claim].concat(), 2)
            },
            take: Script::new(include_str!("lua/take.lua").to_owned(), 1),
            claim_apart: Script {
                vital: true,
                ..Script::new([&*constants, record, apart, fresh, claim].concat(), 1)
            },
            renew: Script { timed: true, ..verb(include_str!("lua/renew.lua")) },
            checkpoint: vital(record, include_str!("lua/checkpoint.lua")),
            complete: Script { vital: true, ..verb(include_str!("lua/complete.lua")) },
            release: vital(record, include_str!("lua/release.lua")),
            forget: vital(record, include_str!("lua/forget.lua")),
            evict: vital("", include_str!("lua/evict.lua")),
            read: verb(include_str!("lua/read.lua")),
            index_apart: Script::new(include_str!("lua/index_apart.lua").to_owned(), 1),
        };
        if settings.has_index {
            let Self { claim, renew, complete, release, forget, evict, .. } = &mut all;
            *claim = claim.indexed();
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
        let hash = Hashed::new(&text).get_hash().to_owned();
        let (patience, unindexed) = (Duration::ZERO, None);
        Self { text, hash, keys, has_index: false, patience, unindexed, vital: false, timed: false }
    }

    /// The same verb, and then the update of the index.
    fn indexed(&self) -> Self {
        let text = include_str!("lua/index.lua").replace("{verb}", &self.text);
        let Self { text, hash, .. } = Self::new(text, 0);
        Self { text, hash, has_index: true, unindexed: None, ..*self }
    }

    /// The command that runs it.
    pub(super) fn by_hash(&self, keys: &Names, args: &[&[u8]]) -> Vec<u8> {
        self.command(b"EVALSHA", &self.hash, keys, args)
    }

    /// The same, and the server knows the hash from then on.
    pub(super) fn by_text(&self, keys: &Names, args: &[&[u8]]) -> Vec<u8> {
        self.command(b"EVAL", &self.text, keys, args)
    }

    fn command(&self, name: &[u8], script: &str, keys: &Names, args: &[&[u8]]) -> Vec<u8> {
        let index = self.has_index.then_some(&*keys.index);
        let count = [b"0", b"1", b"2", b"3"][self.keys + usize::from(self.has_index)];
        let keys = [&*keys.record, &*keys.epochs].into_iter().take(self.keys).chain(index);
        let all = [name, script.as_bytes(), count].into_iter().chain(keys);
        wire::pack(all.chain(args.iter().copied()))
    }
}
