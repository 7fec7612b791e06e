//! Writes and reads an auxiliary record that holds a value. A store has no plain write, so the
//! record is claimed and then completed.

use std::time::Duration;

use crate::error::Error;
use crate::idempotency::calls::Call;
use crate::idempotency::retention::PERMANENT_TTL;
use crate::store::{Claim, Claimed, Completion, Held, RecordKey, Response, Token};

/// A value for [`put_all`].
pub(crate) struct Entry<'a> {
    pub key: &'a RecordKey,
    pub value: &'a Response,
    pub ttl: Duration,
}

/// Stores a value for `ttl`, unless the record exists. If this process dies in between, the
/// unfinished record lasts as long, and never awaits an operator's decision.
pub(crate) fn put(
    call: &Call<'_>,
    key: &RecordKey,
    value: &Response,
    ttl: Duration,
) -> Result<(), Error> {
    put_all(call, &[Entry { key, value, ttl }])
}

/// Like [`put`], in two round trips for all entries. An error doesn't stop the other entries.
pub(crate) fn put_all(call: &Call<'_>, entries: &[Entry<'_>]) -> Result<(), Error> {
    let claims = entries.iter().map(|&Entry { key, ttl, .. }| {
        Ok((key, internal_claim(Token::draw()?, None, (ttl < PERMANENT_TTL).then_some(ttl))))
    });
    let claims = claims.collect::<Result<Vec<_>, Error>>()?;
    let results = call.claim_all(&claims);
    let mut completions = Vec::new();
    for ((entry, (key, claim)), claimed) in entries.iter().zip(&claims).zip(&results) {
        if let Ok(Claimed::Lead(grant)) = claimed {
            let held = Held { token: claim.token, epoch: grant.epoch };
            completions.push(Completion { key, held, response: entry.value, ttl: entry.ttl });
        }
    }
    let completed = call.complete_all(&completions);
    results.into_iter().map(|claimed| claimed.map(drop)).chain(completed).collect()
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
