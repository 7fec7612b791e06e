//! Writes and reads an auxiliary record that holds a value. A store has no plain write, so the
//! record is claimed and then completed.

use std::time::Duration;

use crate::error::Error;
use crate::idempotency::calls::Call;
use crate::idempotency::retention::PERMANENT_TTL;
use crate::store::{Claim, Claimed, Held, RecordKey, Response, Token};

/// Stores a value for `ttl`, unless the record exists. If this process dies in between, the
/// unfinished record lasts as long, and never awaits an operator's decision.
pub(crate) fn put(
    call: &Call<'_>,
    key: &RecordKey,
    value: &Response,
    ttl: Duration,
) -> Result<(), Error> {
    let claim = internal_claim(Token::draw()?, None, (ttl < PERMANENT_TTL).then_some(ttl));
    let Claimed::Lead(grant) = call.claim(key, &claim)? else { return Ok(()) };
    let held = Held { token: claim.token, epoch: grant.epoch };
    call.complete(key, held, value, ttl).map(drop)
}

/// Returns the value that [`put`] has stored.
pub(crate) fn get(call: &Call<'_>, key: &RecordKey) -> Result<Option<Response>, Error> {
    Ok(call.read(key)?.and_then(|record| record.response))
}

/// Returns a claim for the library's own use. The claim neither waits for another leader nor takes
/// over from one. The store keeps its record for the duration of `lease`.
pub(crate) fn internal_claim(
    token: Token,
    fingerprint: Option<&[u8]>,
    lease: Option<Duration>,
) -> Claim<'_> {
    Claim {
        token,
        fingerprint,
        lease,
        keep: lease,
        take_over: false,
        watch: false,
        following: None,
    }
}
