//! Why an attempt failed, as text: for the next attempt, and for operators.
//!
//! The text has a side record (`side.rs`). It is written just before the lead is settled, and read only by those who ask for it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::book::HeldLead;
use crate::error::{Error, ErrorKind};
use crate::idempotency::side::{Side, own_claim};
use crate::platform::clock::ending;
use crate::store::{Claim, Claimed, Held, RecordKey, Response, Store, Token};

/// The most bytes that are kept of a text.
const MOST: usize = 4096;

/// As much of a text as is kept, in whole characters.
pub(crate) fn bounded(text: &str) -> Arc<str> {
    let mut end = text.len().min(MOST);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text[..end].into()
}

/// Leaves what this attempt failed with, in place of what an earlier one did. It is kept as long as the key is: until somebody decides, if
/// the lead `is_lost` and nobody else may lead.
///
/// # Errors
/// [`Store`](ErrorKind::Store): the store is away. Anything else costs the text alone.
pub(crate) fn leave(
    store: &dyn Store,
    lead: &HeldLead,
    is_lost: bool,
    deadline: Instant,
) -> Result<(), Error> {
    let waits = is_lost && lead.at_most_once;
    let text = match &lead.failure {
        Some(text) => Arc::clone(text),
        // Somebody has decided, so the text of the attempt before gets its end.
        None if lead.at_most_once && lead.attempt > 1 && !waits => {
            let Some(text) = read(store, &lead.key, deadline)? else { return Ok(()) };
            text.into()
        }
        None => return Ok(()),
    };
    // One that was overtaken has nothing to say about the attempts since.
    if store.read(&lead.key, deadline)?.is_none_or(|record| record.epoch != lead.held.epoch) {
        return Ok(());
    }
    let key = Side::Failure.key_of(&lead.key);
    let keep = if waits { Duration::MAX } else { lead.remembered() };
    let claim = Claim { take_over: true, ..own_claim(Token::draw()?, None, ending(keep)) };
    // Whatever stands there is older.
    store.evict(&key, deadline)?;
    let Claimed::Lead(grant) = store.claim(&key, &claim, deadline)? else { return Ok(()) };
    let held = Held { token: claim.token, epoch: grant.epoch };
    let written = store.complete(&key, held, &Response::new(0, text.as_bytes()), keep, deadline);
    match written {
        Err(error) if error.kind() == ErrorKind::Store => Err(error),
        _ => Ok(()),
    }
}

/// What the last attempt failed with that said so.
pub(crate) fn read(
    store: &dyn Store,
    key: &RecordKey,
    deadline: Instant,
) -> Result<Option<String>, Error> {
    let response = store.read(&Side::Failure.key_of(key), deadline)?.and_then(|it| it.response);
    Ok(response.map(|response| String::from_utf8_lossy(response.data()).into_owned()))
}
