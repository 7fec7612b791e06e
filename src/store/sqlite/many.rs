//! Many keys in one transaction, and so with one sync of the disk. Each key gets what a single call does.

use std::time::{Duration, Instant};

use super::verbs::Look;
use super::{OwnClaim, SqliteStore};
use crate::error::Error;
use crate::store::{Claim, Claimed, Completion, Held, RecordKey, Settled};

pub(super) fn claim(
    store: &SqliteStore,
    claims: &[(&RecordKey, Claim<'_>)],
    deadline: Instant,
) -> Result<Vec<Option<Claimed>>, Error> {
    // A replay waits for no writer.
    let mut answers: Vec<_> = store.read(deadline, |verbs| {
        let answer = |(key, claim): &(&RecordKey, Claim<'_>)| {
            Ok(if let Look::Answer(it) = verbs.look(key, claim)? { Some(it) } else { None })
        };
        claims.iter().map(answer).collect()
    })?;
    let open = claims.iter().zip(&answers).filter(|(_, answer)| answer.is_none());
    let open: Vec<_> =
        open.map(|((key, claim), _)| ((*key).clone(), OwnClaim::of(claim))).collect();
    if !open.is_empty() {
        let claimed: Vec<_> = store.write(deadline, move |verbs| {
            open.iter().map(|(key, claim)| verbs.claim(key, &claim.borrow())).collect()
        })?;
        for (answer, claimed) in answers.iter_mut().filter(|it| it.is_none()).zip(claimed) {
            *answer = Some(claimed);
        }
    }
    Ok(answers)
}

pub(super) fn renew(
    store: &SqliteStore,
    leads: &[(&RecordKey, Held)],
    lease: Option<Duration>,
    deadline: Instant,
) -> Result<Vec<bool>, Error> {
    let leads: Vec<_> = leads.iter().map(|&(key, held)| (key.clone(), held)).collect();
    store.write(deadline, move |verbs| {
        leads
            .iter()
            .map(|(key, held)| Ok(verbs.renew(key, *held, lease)? == Settled::Done))
            .collect()
    })
}

pub(super) fn complete(
    store: &SqliteStore,
    all: &[Completion<'_>],
    deadline: Instant,
) -> Result<Vec<bool>, Error> {
    let all: Vec<_> =
        all.iter().map(|it| (it.key.clone(), it.held, it.response.clone(), it.ttl)).collect();
    store.write(deadline, move |verbs| {
        let settled =
            all.iter().map(|(key, held, with, ttl)| verbs.complete(key, *held, with, *ttl));
        settled.map(|settled| Ok(settled? == Settled::Done)).collect()
    })
}
