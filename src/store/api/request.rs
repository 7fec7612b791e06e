//! The arguments of a call as a value that owns them, so that another thread can send it.

use std::mem;
use std::time::{Duration, Instant};

use crate::error::Error;
use crate::store::{Claim, Claimed, Completion, Held, Record, RecordKey, Release, Response, Store};

/// A call for one key that can be part of a batch.
pub(crate) struct Request {
    pub key: RecordKey,
    pub operation: Operation,
}

/// A method of [`Store`], with its arguments other than the key and deadline.
pub(crate) enum Operation {
    Claim(OwnedClaim),
    Renew {
        held: Held,
        lease: Option<Duration>,
    },
    Complete {
        held: Held,
        response: Response,
        ttl: Duration,
    },
    Release {
        held: Held,
        release: Release,
    },
    Read,
    Evict,
    CheckDurability,
    /// A method that has no batch. It waits among the others only to learn of its server's outage.
    Unbatched,
}

/// The result that a batch has for one request.
pub(crate) enum Answer {
    Claimed(Claimed),
    Record(Option<Box<Record>>),
    /// Whether the record existed.
    Evicted(bool),
    Done,
}

/// A claim that owns its fingerprint.
pub(crate) struct OwnedClaim {
    /// The claim without its fingerprint, which it could only borrow.
    bare: Claim<'static>,
    fingerprint: Option<Box<[u8]>>,
}

impl Request {
    pub fn claim(key: &RecordKey, claim: &Claim<'_>) -> Self {
        Self { key: key.clone(), operation: Operation::Claim(OwnedClaim::new(claim)) }
    }

    pub fn complete(completion: &Completion<'_>) -> Self {
        let Completion { key, held, response, ttl } = *completion;
        let operation = Operation::Complete { held, response: response.clone(), ttl };
        Self { key: key.clone(), operation }
    }

    /// Returns the number of bytes in addition to the request's fixed fields.
    pub fn len(&self) -> usize {
        let payload_len = match &self.operation {
            Operation::Claim(claim) => claim.fingerprint.as_deref().map_or(0, <[u8]>::len),
            Operation::Complete { response, .. } => response.data().len(),
            _ => 0,
        };
        self.key.scope().len() + self.key.key().len() + payload_len
    }

    /// Returns whether one batch method can make both requests.
    pub fn can_join(&self, other: &Self) -> bool {
        match (&self.operation, &other.operation) {
            (Operation::Renew { lease, .. }, Operation::Renew { lease: other_lease, .. }) => {
                lease == other_lease
            }
            (operation, other) => mem::discriminant(operation) == mem::discriminant(other),
        }
    }

    pub fn as_claim(&self) -> Option<(&RecordKey, Claim<'_>)> {
        let Operation::Claim(claim) = &self.operation else { return None };
        Some((&self.key, claim.as_claim()))
    }

    pub fn as_renewal(&self) -> Option<(&RecordKey, Held)> {
        let Operation::Renew { held, .. } = self.operation else { return None };
        Some((&self.key, held))
    }

    pub fn as_completion(&self) -> Option<Completion<'_>> {
        let Operation::Complete { held, ref response, ttl } = self.operation else { return None };
        Some(Completion { key: &self.key, held, response, ttl })
    }

    pub fn as_release(&self) -> Option<(&RecordKey, Held, Release)> {
        let Operation::Release { held, release } = self.operation else { return None };
        Some((&self.key, held, release))
    }
}

/// Calls the batch method for requests of one kind and one server, and returns the answers in order.
/// Any of them may be missing. If the requests `are_unrelated`, large records are left out.
pub(crate) fn send_batch(
    store: &dyn Store,
    requests: &[&Request],
    are_unrelated: bool,
    deadline: Instant,
) -> Result<Vec<Option<Answer>>, Error> {
    fn answers<T>(results: Vec<Option<T>>, answer: impl Fn(T) -> Answer) -> Vec<Option<Answer>> {
        results.into_iter().map(|result| result.map(&answer)).collect()
    }

    let Some(first) = requests.first() else { return Ok(Vec::new()) };
    let successes = match first.operation {
        Operation::Claim(_) => {
            let claim = if are_unrelated { Store::claim_small } else { Store::claim_many };
            let results = claim(store, &arguments(requests, Request::as_claim), deadline)?;
            return Ok(answers(results, Answer::Claimed));
        }
        Operation::Read => {
            let records = if are_unrelated {
                store.read_small(&keys(requests), deadline)?
            } else {
                store.read_many(&keys(requests), deadline)?.into_iter().map(Some).collect()
            };
            return Ok(answers(records, |record| Answer::Record(record.map(Box::new))));
        }
        Operation::Evict => {
            return Ok(answers(store.evict_each(&keys(requests), deadline)?, Answer::Evicted));
        }
        Operation::Renew { lease, .. } => {
            store.renew_many(&arguments(requests, Request::as_renewal), lease, deadline)?
        }
        Operation::Complete { .. } => {
            store.complete_many(&arguments(requests, Request::as_completion), deadline)?
        }
        Operation::Release { .. } => {
            store.release_many(&arguments(requests, Request::as_release), deadline)?
        }
        // Durability is a property of the server, so one check serves all its keys.
        Operation::CheckDurability => {
            store.check_durability(&first.key, deadline)?;
            vec![true; requests.len()]
        }
        Operation::Unbatched => Vec::new(),
    };
    Ok(successes.into_iter().map(|is_done| is_done.then_some(Answer::Done)).collect())
}

pub(in crate::store) fn keys<'a>(requests: &[&'a Request]) -> Vec<&'a RecordKey> {
    requests.iter().map(|request| &request.key).collect()
}

/// Returns the argument of a batch method. `convert` is one of the `as_` methods of [`Request`].
///
/// # Panics
/// If a request is of another kind, which [`Request::can_join`] rules out.
pub(crate) fn arguments<'a, A>(
    requests: &[&'a Request],
    convert: impl Fn(&'a Request) -> Option<A>,
) -> Vec<A> {
    let converted = requests.iter().map(|request| convert(request));
    converted.map(|argument| argument.expect("the requests of a batch are of one kind")).collect()
}

impl OwnedClaim {
    pub fn new(claim: &Claim<'_>) -> Self {
        let Claim { token, fingerprint, lease, keep, take_over, watch, following } = *claim;
        let bare = Claim { token, fingerprint: None, lease, keep, take_over, watch, following };
        Self { bare, fingerprint: fingerprint.map(Box::from) }
    }

    pub fn as_claim(&self) -> Claim<'_> {
        Claim { fingerprint: self.fingerprint.as_deref(), ..self.bare }
    }
}
