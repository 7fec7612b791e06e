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
    put_all(call, &[Entry { key, value, ttl }]).into_iter().collect()
}

/// Like [`put`], with batches of claims and of completions. Returns a result for each entry.
pub(crate) fn put_all(call: &Call<'_>, entries: &[Entry<'_>]) -> Vec<Result<(), Error>> {
    let claims = entries.iter().map(|&Entry { key, ttl, .. }| {
        Ok((key, internal_claim(Token::draw()?, None, (ttl < PERMANENT_TTL).then_some(ttl))))
    });
    let claims = match claims.collect::<Result<Vec<_>, Error>>() {
        Ok(claims) => claims,
        Err(error) => return vec![Err(error); entries.len()],
    };
    let mut results = vec![Ok(()); entries.len()];
    let mut positions = Vec::new();
    let mut completions = Vec::new();
    for (at, claimed) in call.claim_all(&claims).into_iter().enumerate() {
        let Entry { key, value, ttl } = entries[at];
        match claimed {
            Ok(Claimed::Lead(grant)) => {
                let held = Held { token: claims[at].1.token, epoch: grant.epoch };
                positions.push(at);
                completions.push(Completion { key, held, response: value, ttl });
            }
            other => results[at] = other.map(drop),
        }
    }
    for (at, result) in positions.into_iter().zip(call.complete_all(&completions)) {
        results[at] = result;
    }
    results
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
