//! The arguments of a call as a value that owns them, so that another thread can send it.

use std::mem;
use std::time::Duration;

use crate::store::{Claim, Completion, Held, RecordKey, Release, Response};

/// A call for one key that can be part of a batch.
pub(crate) struct Request {
    pub key: RecordKey,
    pub operation: Operation,
}

/// A method of [`Store`](crate::store::Store), with its arguments other than the key and deadline.
pub(crate) enum Operation {
    Claim(OwnedClaim),
    Renew { held: Held, lease: Option<Duration> },
    Complete { held: Held, response: Response, ttl: Duration },
    Release { held: Held, release: Release },
    Read,
    Evict,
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
