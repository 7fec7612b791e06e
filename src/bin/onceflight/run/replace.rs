//! Decides whether a command replays a cached result, or replaces it with a new run.
//!
//! | The command has | It replaces |
//! |-|-|
//! | `--anew` | any result |
//! | `--retry-failed` | a failure, unless its run had `--at-most-once` |
//! | `--once-a` | a result of an earlier period, which it can find because clocks differ |
//! | `--ttl` | a result whose age and remaining lifetime both exceed that TTL, unless its run had `--at-most-once` |
//!
//! The claim that starts the new run also removes the result, atomically. A command that exits
//! while it waits has therefore changed nothing, and a leader that cannot start its job stores the
//! result again.
//!
//! If two commands replaced the same result, the slower claim could remove the result of the next
//! run instead. A lock record therefore selects one command.

use std::time::{Duration, Instant};

use onceflight::store::{Claimed, RecordKey, Token};
use onceflight::{Error, Response};

use super::options::Options;
use super::record::{Outcome, Run};
use super::{STORE_TIMEOUT, Slot, after};
use crate::command;

/// The scope of the lock records, whose keys are the IDs of runs.
const LOCK_SCOPE: &str = "onceflight-run: dropping";

/// A lock lasts for the three requests that replace a result.
const LOCK_LEASE: Duration = STORE_TIMEOUT.saturating_mul(3);

/// What a command does about a cached result.
pub enum Decision {
    Replay,
    /// The command holds the lock, and its next claim replaces the result.
    Replace(Replaced),
    /// Another command holds the lock, or the result is about to expire.
    Wait,
    /// The result has expired or has been replaced since the claim.
    ClaimAgain,
}

/// A cached result that this command replaces.
pub struct Replaced {
    /// The result, unless this version cannot read its record.
    response: Option<Response>,
    /// The remaining lifetime of the result at the time `read_at`.
    lifetime: Duration,
    read_at: Instant,
}

/// Decides about a result that this command has not waited for, or that `--anew` does not accept.
/// `run` is the run in `response`.
pub fn decide(
    slot: &Slot,
    options: &Options,
    token: Token,
    response: &Response,
    run: &Run,
) -> Result<Decision, Error> {
    let Slot { store, key } = slot;
    let is_retried = response.status() != 0 && options.retry_failed && !run.at_most_once;
    let is_outdated = options.anew || is_retried || run.is_before(options);
    let ttl = options.ttl.unwrap_or(Duration::MAX);
    let is_old = !run.at_most_once && run.age().is_some_and(|age| age >= ttl);
    if !is_outdated && !is_old {
        return Ok(Decision::Replay);
    }

    let record = store.read(key, after(STORE_TIMEOUT))?;
    let Some(record) = record.filter(|record| record.response.as_ref() == Some(response)) else {
        return Ok(Decision::ClaimAgain);
    };
    let lifetime = record.expires_in.unwrap_or(Duration::MAX);
    // The age depends on the clocks of two machines, but the lifetime only on the store's clock. A
    // result that was stored with this same TTL is therefore replayed even if the clocks differ.
    if !is_outdated && lifetime <= ttl {
        return Ok(Decision::Replay);
    }
    // If the result expired first, the claim could replace the result of the next run. Only
    // `--anew` is allowed to do that.
    if !options.anew && lifetime <= LOCK_LEASE {
        return Ok(Decision::Wait);
    }

    let replaced = Replaced { response: Some(response.clone()), lifetime, read_at: Instant::now() };
    let lock = RecordKey::new(LOCK_SCOPE, &run.id)?;
    let claim = command::internal_claim(token, LOCK_LEASE);
    match store.claim(&lock, &claim, after(STORE_TIMEOUT))? {
        Claimed::Lead(_) => Ok(Decision::Replace(replaced)),
        _ => Ok(Decision::Wait),
    }
}

impl Replaced {
    /// Describes a record that this version cannot read, and therefore cannot restore.
    pub fn unreadable() -> Self {
        Self { response: None, lifetime: Duration::ZERO, read_at: Instant::now() }
    }

    /// Returns the response that restores the result, in place of the run `unstarted`.
    pub fn restore(&self, unstarted: &Run) -> Option<Response> {
        let mut outcome = Outcome::decode(self.response.as_ref()?)?;
        // The result needs a new ID, because the lock on its old ID is still held.
        outcome.run.id.clone_from(&unstarted.id);
        outcome.run.epoch = unstarted.epoch;
        outcome.run.is_restored = true;
        Some(outcome.encode())
    }

    /// Returns how much longer the result would have been cached.
    pub fn remaining_ttl(&self) -> Duration {
        self.lifetime.saturating_sub(self.read_at.elapsed())
    }
}
