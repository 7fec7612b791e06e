//! Sends the requests of many keys in as few round trips as possible.
//!
//! The keys are split by server. Each part is sent as a batch, and every key that gets no result
//! falls back to a single request. Once a server turns out to be unavailable, its remaining keys get
//! the same error without a request, because each would wait for its own timeout.

use super::{Call, Calls};
use crate::error::Error;
use crate::store::api::batch::{SubBatch, split_batch};
use crate::store::{Claim, Claimed, Completion, Record, RecordKey};

/// A store skips the keys that another batch has locked. So after the first batch, one key is sent
/// on its own, and waits for that lock. The second batch can then get results for the other keys.
const MAX_BATCHES_PER_PART: usize = 2;

/// What [`Calls::send_all`] asks of its caller. Each number is the position of a key.
pub(in crate::idempotency) enum BatchStep<'a> {
    /// Send a batch for these keys, and remove those that get a result.
    Together(&'a mut Vec<usize>),
    /// Send a request for this key.
    Alone(usize),
    /// Give this key the error of its server.
    Fail(usize, &'a Error),
}

impl Calls {
    /// Splits keys, each with the size of its payload, into the batches of single servers.
    pub(in crate::idempotency) fn split<'k>(
        &self,
        keys: impl Iterator<Item = (&'k RecordKey, usize)>,
    ) -> Vec<SubBatch> {
        split_batch(&*self.0.store, keys)
    }

    /// Calls `step` until each key of `parts` has a result. `step` returns an error only for an
    /// [outage](Call::is_outage).
    pub(in crate::idempotency) fn send_all(
        parts: Vec<SubBatch>,
        mut step: impl FnMut(BatchStep<'_>) -> Result<(), Error>,
    ) {
        let mut failed_server: Option<(u64, Error)> = None;
        for SubBatch { server, mut indexes } in parts {
            let earlier = failed_server.take().filter(|(failed, _)| *failed == server);
            let mut outage = earlier.map(|(_, error)| error);
            for round in 0.. {
                if round < MAX_BATCHES_PER_PART && indexes.len() > 1 && outage.is_none() {
                    outage = step(BatchStep::Together(&mut indexes)).err();
                }
                if indexes.is_empty() {
                    break;
                }
                let index = indexes.remove(0);
                match &outage {
                    Some(error) => drop(step(BatchStep::Fail(index, error))),
                    None => outage = step(BatchStep::Alone(index)).err(),
                }
            }
            failed_server = outage.map(|error| (server, error));
        }
    }
}

impl Call<'_> {
    pub fn read_all(&self, keys: &[&RecordKey]) -> Vec<Result<Option<Record>, Error>> {
        if keys.iter().all(|key| self.absent.contains(key)) {
            return keys.iter().map(|_| Ok(None)).collect();
        }
        self.for_each(
            keys,
            |key| (key, 0),
            |keys| Ok(self.read_many(keys)?.into_iter().map(Some).collect()),
            |key| self.read(key),
        )
    }

    pub fn evict_all(&self, keys: &[&RecordKey]) -> Vec<Result<(), Error>> {
        self.for_each(
            keys,
            |key| (key, 0),
            |keys| self.evict_many(keys).map(successes),
            |key| self.evict(key).map(drop),
        )
    }

    pub fn claim_all(&self, claims: &[(&RecordKey, Claim<'_>)]) -> Vec<Result<Claimed, Error>> {
        self.for_each(
            claims,
            |(key, _)| (key, 0),
            |claims| self.claim_many(claims),
            |(key, claim)| self.claim(key, claim),
        )
    }

    /// Sends completions. One that the store rejects as stale counts as a success.
    pub fn complete_all(&self, completions: &[Completion<'_>]) -> Vec<Result<(), Error>> {
        self.for_each(
            completions,
            |it| (it.key, it.response.data().len()),
            |completions| self.complete_many(completions).map(successes),
            |it| self.complete(it.key, it.held, it.response, it.ttl).map(drop),
        )
    }

    /// Returns the result of each item, from `together` or else from `alone`.
    fn for_each<T: Copy, R>(
        &self,
        items: &[T],
        key_and_len: impl Fn(&T) -> (&RecordKey, usize),
        together: impl Fn(&[T]) -> Result<Vec<Option<R>>, Error>,
        alone: impl Fn(&T) -> Result<R, Error>,
    ) -> Vec<Result<R, Error>> {
        let mut results: Vec<_> = items.iter().map(|_| None).collect();
        Calls::send_all(self.calls.split(items.iter().map(key_and_len)), |step| {
            // Another server may have used up the time.
            self.restart_timeout_if_short();
            match step {
                BatchStep::Together(indexes) => {
                    let batch: Vec<_> = indexes.iter().map(|at| items[*at]).collect();
                    for (at, result) in indexes.iter().zip(together(&batch)?) {
                        results[*at] = result.map(Ok);
                    }
                    indexes.retain(|at| results[*at].is_none());
                }
                BatchStep::Alone(at) => {
                    if let Err(error) = results[at].insert(alone(&items[at]))
                        && self.is_outage(error)
                    {
                        return Err(error.clone());
                    }
                }
                BatchStep::Fail(at, error) => results[at] = Some(Err(error.clone())),
            }
            Ok(())
        });
        results.into_iter().map(|result| result.expect("each key has a result")).collect()
    }
}

fn successes(accepted: Vec<bool>) -> Vec<Option<()>> {
    accepted.into_iter().map(|is_accepted| is_accepted.then_some(())).collect()
}
