//! Lets small batches of claims or completions share a round trip, as single calls do. Otherwise a
//! request for a few keys would be served far less often than one for a single key.

use std::iter;
use std::time::{Duration, Instant};

use super::sharing::{Answers, Batchable};
use super::{Pool, Poolable};
use crate::error::Error;
use crate::store::{Claim, Claimed, Completion, Held, RecordId, RecordKey, Response, Settled};

/// The size with which a key counts at least. It limits the number of keys in a shared request.
const MIN_KEY_COST: usize = 1 << 10;

/// A copy of the arguments of a claim, which another thread can send.
pub(in crate::store) struct ClaimRequest {
    key: RecordKey,
    /// The claim without its fingerprint, which it could only borrow.
    claim: Claim<'static>,
    fingerprint: Option<Box<[u8]>>,
}

/// A copy of the arguments of a completion.
pub(in crate::store) struct CompleteRequest {
    key: RecordKey,
    held: Held,
    response: Response,
    ttl: Duration,
}

/// The requests of one caller's batch.
struct Group<R>(Vec<R>);

impl ClaimRequest {
    pub fn new(key: &RecordKey, claim: &Claim<'_>) -> Self {
        let Claim { token, fingerprint, lease, keep, take_over, watch, following } = *claim;
        Self {
            key: key.clone(),
            claim: Claim { token, fingerprint: None, lease, keep, take_over, watch, following },
            fingerprint: fingerprint.map(Box::from),
        }
    }

    pub fn arguments(&self) -> (&RecordKey, Claim<'_>) {
        (&self.key, Claim { fingerprint: self.fingerprint.as_deref(), ..self.claim })
    }
}

impl CompleteRequest {
    pub fn new(completion: &Completion<'_>) -> Self {
        let Completion { key, held, response, ttl } = *completion;
        Self { key: key.clone(), held, response: response.clone(), ttl }
    }

    pub fn arguments(&self) -> Completion<'_> {
        Completion { key: &self.key, held: self.held, response: &self.response, ttl: self.ttl }
    }
}

impl Batchable for ClaimRequest {
    type Answer = Claimed;

    fn locked_records(&self) -> impl Iterator<Item = RecordId> {
        iter::once(self.key.id())
    }
}

impl Batchable for CompleteRequest {
    type Answer = Settled;

    fn locked_records(&self) -> impl Iterator<Item = RecordId> {
        iter::once(self.key.id())
    }
}

impl<R: Batchable> Batchable for Group<R> {
    type Answer = Answers<R>;

    fn locked_records(&self) -> impl Iterator<Item = RecordId> {
        self.0.iter().flat_map(R::locked_records)
    }
}

impl<C: Poolable> Pool<C> {
    /// Returns the result of `send` for these claims, which may be sent together with others.
    pub(in crate::store) fn share_claims(
        &self,
        claims: &[(&RecordKey, Claim<'_>)],
        deadline: Instant,
        send: impl Fn(&[(&RecordKey, Claim<'_>)], Instant) -> Result<Vec<Option<Claimed>>, Error>,
    ) -> Result<Vec<Option<Claimed>>, Error> {
        let costs = claims.iter().map(|(key, it)| cost(key, it.fingerprint.unwrap_or_default()));
        let copy = || Group(claims.iter().map(|(key, it)| ClaimRequest::new(key, it)).collect());
        let send_all = |requests: &[&ClaimRequest], deadline| {
            send(&requests.iter().map(|request| request.arguments()).collect::<Vec<_>>(), deadline)
        };
        let send_groups = |groups: &[&Group<_>], deadline| merged(groups, deadline, send_all);
        self.share(deadline, costs.sum(), copy, send_groups, || send(claims, deadline))
    }

    /// Returns the result of `send` for these completions, which may be sent together with others.
    pub(in crate::store) fn share_completions(
        &self,
        completions: &[Completion<'_>],
        deadline: Instant,
        send: impl Fn(&[Completion<'_>], Instant) -> Result<Vec<bool>, Error>,
    ) -> Result<Vec<bool>, Error> {
        let costs = completions.iter().map(|it| cost(it.key, it.response.data()));
        let copy = || Group(completions.iter().map(CompleteRequest::new).collect());
        let send_all = |requests: &[&CompleteRequest], deadline| {
            let all: Vec<_> = requests.iter().map(|request| request.arguments()).collect();
            send(&all, deadline).map(settled)
        };
        let send_groups = |groups: &[&Group<_>], deadline| merged(groups, deadline, send_all);
        let alone = || send(completions, deadline).map(settled);
        let answers = self.share(deadline, costs.sum(), copy, send_groups, alone)?;
        Ok(answers.iter().map(Option::is_some).collect())
    }
}

/// Converts the results of a batch. Only a single call finds out why a record has not changed.
pub(in crate::store) fn settled(done: Vec<bool>) -> Vec<Option<Settled>> {
    done.into_iter().map(|is_done| is_done.then_some(Settled::Done)).collect()
}

fn cost(key: &RecordKey, payload: &[u8]) -> usize {
    MIN_KEY_COST.max(key.scope().len() + key.key().len() + payload.len())
}

/// Sends the requests of all groups in the order of their records, and returns each group's answers.
fn merged<R: Batchable>(
    groups: &[&Group<R>],
    deadline: Instant,
    send: impl Fn(&[&R], Instant) -> Result<Answers<R>, Error>,
) -> Result<Answers<Group<R>>, Error> {
    let mut all: Vec<_> = groups.iter().flat_map(|group| &group.0).enumerate().collect();
    all.sort_by_key(|(_, request)| request.locked_records().next());
    let (positions, requests): (Vec<_>, Vec<_>) = all.into_iter().unzip();
    let mut answers: Answers<R> = requests.iter().map(|_| None).collect();
    for (position, answer) in positions.into_iter().zip(send(&requests, deadline)?) {
        answers[position] = answer;
    }
    let mut answers = answers.into_iter();
    Ok(groups.iter().map(|group| Some(answers.by_ref().take(group.0.len()).collect())).collect())
}
