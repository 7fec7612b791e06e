//! Lets small batches of claims or completions share a round trip, as single calls do. Otherwise a
//! request for a few keys would be served far less often than one for a single key.

use std::time::Instant;

use super::sharing::{Answers, Batchable};
use super::{Pool, Poolable};
use crate::error::Error;
use crate::store::api::request::{Operation, Request, arguments};
use crate::store::{Claim, Claimed, Completion, RecordId, RecordKey};

/// The size with which a key counts at least. It limits the number of keys in a shared request.
const MIN_KEY_COST: usize = 1 << 10;

/// The requests of one caller's batch, which are of one kind.
struct Group(Vec<Request>);

impl Batchable for Request {
    fn locked_records(&self) -> impl Iterator<Item = RecordId> {
        (!matches!(self.operation, Operation::Read)).then(|| self.key.id()).into_iter()
    }

    fn is_compatible(&self, other: &Self) -> bool {
        self.can_join(other)
    }
}

impl Batchable for Group {
    const IS_BATCH: bool = true;

    fn locked_records(&self) -> impl Iterator<Item = RecordId> {
        self.0.iter().flat_map(Request::locked_records)
    }

    fn is_compatible(&self, other: &Self) -> bool {
        self.0.first().zip(other.0.first()).is_some_and(|(first, other)| first.can_join(other))
    }
}

impl<C: Poolable> Pool<C> {
    /// Returns the result of `send` for these claims, which may be sent together with others.
    pub(in crate::store) fn share_claims(
        &self,
        claims: &[(&RecordKey, Claim<'_>)],
        deadline: Instant,
        send: impl Fn(&[(&RecordKey, Claim<'_>)], Instant) -> Result<Answers<Claimed>, Error>,
    ) -> Result<Answers<Claimed>, Error> {
        let costs =
            claims.iter().map(|(key, claim)| cost(key, claim.fingerprint.unwrap_or_default()));
        let copy = || Group(claims.iter().map(|(key, claim)| Request::claim(key, claim)).collect());
        let send_groups = |groups: &[&Group], deadline| {
            merged(groups, |requests| send(&arguments(requests, Request::as_claim), deadline))
        };
        self.share(deadline, costs.sum(), copy, send_groups, || send(claims, deadline))
    }

    /// Returns the result of `send` for these completions, which may be sent together with others.
    pub(in crate::store) fn share_completions(
        &self,
        completions: &[Completion<'_>],
        deadline: Instant,
        send: impl Fn(&[Completion<'_>], Instant) -> Result<Vec<bool>, Error>,
    ) -> Result<Vec<bool>, Error> {
        let costs =
            completions.iter().map(|completion| cost(completion.key, completion.response.data()));
        let copy = || Group(completions.iter().map(Request::complete).collect());
        let send_groups = |groups: &[&Group], deadline| {
            merged(groups, |requests| send(&arguments(requests, Request::as_completion), deadline))
        };
        self.share(deadline, costs.sum(), copy, send_groups, || send(completions, deadline))
    }
}

fn cost(key: &RecordKey, payload: &[u8]) -> usize {
    MIN_KEY_COST.max(key.scope().len() + key.key().len() + payload.len())
}

/// Sends the requests of all groups in the order of their records, and returns each group's results.
/// The default of `T` means that a request has no result.
fn merged<T: Default>(
    groups: &[&Group],
    send: impl FnOnce(&[&Request]) -> Result<Vec<T>, Error>,
) -> Result<Answers<Vec<T>>, Error> {
    let mut all: Vec<_> = groups.iter().flat_map(|group| &group.0).enumerate().collect();
    all.sort_by_key(|(_, request)| request.key.id());
    let (positions, requests): (Vec<_>, Vec<_>) = all.into_iter().unzip();
    let mut results: Vec<_> = requests.iter().map(|_| T::default()).collect();
    for (position, result) in positions.into_iter().zip(send(&requests)?) {
        results[position] = result;
    }
    let mut results = results.into_iter();
    Ok(groups.iter().map(|group| Some(results.by_ref().take(group.0.len()).collect())).collect())
}
