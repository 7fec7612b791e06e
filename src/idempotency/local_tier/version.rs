//! The record that holds the version of a scope.
//!
//! The version is a lead whose token every table knows, and its epoch is its number. Abandoning the
//! lead ends the version, and leaves the record in place. The next reader takes over, and so starts
//! a new version. A scope whose tiers are not used loses the record after twice [`LIFETIME`].

use std::time::Duration;

#[cfg(all(test, not(onceflight_shuttle)))]
use super::model::sleep_until;
use super::now;
use crate::error::Error;
use crate::idempotency::auxiliary::keys::AuxRecord;
use crate::idempotency::auxiliary::record::{self, internal_claim};
use crate::idempotency::calls::{Call, Calls, Purpose};
use crate::idempotency::workers::notify::Notify;
use crate::platform::clock::{self, Timestamp};
use crate::platform::runtime;
use crate::store::{Claim, Held, RecordKey, Release, Settled, Token};

/// How long a confirmation is valid. All processes must agree on this, so it is not an option, and
/// no later release may raise it.
pub(super) const LEASE: Duration = Duration::from_millis(100);

/// The time that an invalidation waits beyond the lease, for clocks that run at different rates.
const MARGIN: Duration = Duration::from_millis(2);

/// How long a copy lasts at most. This limits the harm of a record that was deleted without ending
/// the version.
pub(super) const MAX_AGE: Duration = Duration::from_secs(60);

/// The lease of the version's lead, and also the time for which its record is kept afterwards.
const LIFETIME: Duration = Duration::from_secs(60);

/// How often each table renews that lead.
const RENEW_INTERVAL: Duration = Duration::from_secs(20);

// An invalidation doesn't see an expired record, but a claim with its token can revive it. The
// record must therefore outlast all its copies.
const _: () = assert!(RENEW_INTERVAL.as_secs() + MAX_AGE.as_secs() < 2 * LIFETIME.as_secs());

/// The timeout of each request of a confirmation. The caller can do without the tier.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

const TOKEN: Token = Token(*b"local tier lease");

/// A version that a table has confirmed.
#[derive(Clone, Copy)]
pub(super) struct KnownVersion {
    epoch: u64,
    renew_at: Timestamp,
    /// Whether the previous confirmation found the same version.
    pub is_unchanged: bool,
}

/// Returns the scope's current version, and starts one if there is none. Returns `None` if the
/// version has ended during this call.
pub(super) async fn confirm(
    calls: &Calls,
    scope: &[u8],
    known: Option<KnownVersion>,
) -> Result<Option<KnownVersion>, Error> {
    let key = key_of(scope);
    let call = || calls.start(Purpose::Optional { limit: CONFIRM_TIMEOUT });
    let sent = now();
    let live = call().read(&key).await?.filter(|record| record.lease_left > Some(Duration::ZERO));
    let live = live.map(|record| held(record.epoch));
    let unchanged = known.filter(|known| live == Some(held(known.epoch)));
    if let Some(known) = unchanged.filter(|known| sent < known.renew_at) {
        return Ok(Some(KnownVersion { is_unchanged: true, ..known }));
    }
    let current = if live.is_some() {
        live
    } else {
        let claim = Claim { take_over: true, ..internal_claim(TOKEN, None, Some(LIFETIME)) };
        record::claim(&call(), &key, &claim).await?
    };
    let Some(current) = current else { return Ok(None) };
    // Only a renewal of its own tells a table how long the record will last. The claim may have
    // found an old lead, and Memcached counts a lease from the time when a process first sees it.
    let is_renewed = call().renew(&key, current, Some(LIFETIME)).await? == Settled::Done;
    Ok(is_renewed.then_some(KnownVersion {
        epoch: current.epoch,
        renew_at: sent + clock::span(RENEW_INTERVAL),
        is_unchanged: unchanged.is_some(),
    }))
}

/// Ends the scope's version. Returns whether it had one, even one that had already ended.
pub(in crate::idempotency) async fn end(call: &Call<'_>, scope: &[u8]) -> Result<bool, Error> {
    let key = key_of(scope);
    let Some(record) = call.read(&key).await? else { return Ok(false) };
    // After `Stale`, a later version has begun. Its copies were read after the caller's change.
    let _: Settled = call.release(&key, held(record.epoch), Release::Abandon).await?;
    Ok(true)
}

/// Blocks until all leases on the versions that have ended so far have expired, in every process.
pub(in crate::idempotency) fn wait_for_leases() {
    let until = now() + clock::span(LEASE + MARGIN);
    while now() < until {
        sleep_until(until);
    }
}

/// Blocks until about `until`, without stalling an async runtime's other tasks.
pub(super) fn block_until(until: Timestamp) {
    let never_notified = Notify::default();
    runtime::block(until, || None, |until| never_notified.wait(until));
}

#[cfg(not(all(test, not(onceflight_shuttle))))]
use block_until as sleep_until;

fn held(epoch: u64) -> Held {
    Held { token: TOKEN, epoch }
}

fn key_of(scope: &[u8]) -> RecordKey {
    RecordKey::new(AuxRecord::Version.scope_of(scope), []).expect("the scope is short")
}
