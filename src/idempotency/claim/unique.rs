//! The claim of a unique key: one record for all callers, whose response only one of them reads.
//!
//! The record's fingerprint is that of the payload, and a [`ReaderMark`] behind it. So the store itself keeps a response from
//! other callers, and they never share a flight. To them it answers `Mismatch`, and [`meet`] says what that means:
//!
//! | the record | another caller |
//! |-|-|
//! | is a verified user's, and this is another verified user | goes on under its own name |
//! | has a response | hears that the request was carried out, whatever its payload is |
//! | is in progress | waits |
//! | may be repeated, and has a checkpoint | hears that the outcome is unknown: a checkpoint is for the caller that left it |
//! | may be repeated otherwise | leads, with the record's fingerprint. So its response and checkpoint are *sealed* with its own mark |
//!
//! The caller that leads also claims the name that earlier releases look under: see `copy.rs`.
#![cfg_attr(not(feature = "http"), allow(dead_code))]

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::copy::{RecordCopy, Reserved};
use crate::error::{Error, ErrorKind};
use crate::idempotency::callers::{Asking, remembered};
use crate::idempotency::table::StoreTable;
use crate::store::{
    Claim, Claimed, Grant, Held, Record, RecordKey, RecordState, Release, Response, Settled, Store,
};

/// Begins a response or a checkpoint that is for another reader. No record of `http` begins so. The mark's length and the mark follow.
pub(crate) const SEALED: &[u8] = b"\x02sealed";

/// So many bytes of a fingerprint are the payload's.
const PAYLOAD: usize = 16;

/// Who may read a response: whether the server has verified the caller, and a hash of its credentials.
pub(crate) type ReaderMark = [u8; 17];

/// What a caller with a unique key asks for, beside its record.
#[derive(Clone)]
pub(crate) struct UniqueKey {
    /// The name with the caller. `None`: the caller isn't verified, and no earlier release has used this store.
    pub own: Option<Arc<RecordKey>>,
    pub format: &'static dyn ResponseFormat,
}

/// What this folder has to know of the responses that `http` stores.
pub(crate) trait ResponseFormat: Sync {
    /// The response with a mark that says: its own record has another name.
    fn copy(&self, response: &Response) -> Response;
    fn is_copy(&self, response: &Response) -> bool;
    /// Whether it says that nobody knows the outcome.
    fn is_undecided(&self, response: &Response) -> bool;
}

/// Where claims are made: at the store, or inside a caller's transaction.
pub(crate) trait ClaimPlace {
    fn claim(&mut self, key: &RecordKey, claim: &Claim<'_>) -> Result<Claimed, Error>;
    fn release(&mut self, key: &RecordKey, held: Held, how: Release) -> Result<Settled, Error>;
}

impl ClaimPlace for (&dyn Store, Instant) {
    fn claim(&mut self, key: &RecordKey, claim: &Claim<'_>) -> Result<Claimed, Error> {
        self.0.claim(key, claim, self.1)
    }

    fn release(&mut self, key: &RecordKey, held: Held, how: Release) -> Result<Settled, Error> {
        self.0.release(key, held, how, self.1)
    }
}

/// What a store's answer means for a unique key.
pub(crate) enum Reviewed {
    /// This answer. If it is a lead, that has these duties.
    Claimed(Claimed, LeadDuties),
    /// The caller is another user, whose record has that name and no mark. It asks there.
    Elsewhere(Arc<RecordKey>),
    /// The same for the record of an earlier release.
    Earlier(Arc<RecordKey>),
    /// The record has gone since the claim. The caller asks again.
    Again,
}

/// What the lead of a unique key does beside settling its record.
#[derive(Clone, Default)]
pub(crate) struct LeadDuties {
    /// The leader's mark, if the record has another one.
    seal: Option<(Arc<[u8]>, &'static dyn ResponseFormat)>,
    pub(super) copy: Option<Arc<RecordCopy>>,
}

impl LeadDuties {
    pub(crate) fn is_empty(&self) -> bool {
        self.seal.is_none() && self.copy.is_none()
    }
}

/// A record with another fingerprint, as a caller meets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Met {
    /// It is this caller's, so the payload is another one.
    Own,
    /// Both are verified users, and not the same.
    AnotherUser,
    /// It may be the same person.
    Unsure { is_same_payload: bool },
}

/// How a caller with one fingerprint stands to a record with another.
pub(crate) fn meet(mine: &[u8], stored: &[u8]) -> Met {
    let ((payload, mark), (stored_payload, stored_mark)) = (split(mine), split(stored));
    match (mark, stored_mark) {
        _ if mark == stored_mark => Met::Own,
        ([1, ..], [1, ..]) => Met::AnotherUser,
        _ => Met::Unsure { is_same_payload: payload == stored_payload },
    }
}

/// Whether the caller with this fingerprint is a verified user.
pub(crate) fn is_verified(fingerprint: &[u8]) -> bool {
    matches!(split(fingerprint).1, [1, ..])
}

/// The payload's part of a fingerprint, and the mark. A caller without credentials has an empty one.
pub(super) fn split(fingerprint: &[u8]) -> (&[u8], &[u8]) {
    fingerprint.split_at(PAYLOAD.min(fingerprint.len()))
}

/// What a caller gets in place of a response that isn't for it.
pub(crate) fn carried_out() -> Response {
    Response::new(409, &[SEALED, &[0]].concat())
}

/// The mark of a sealed response, and the response.
pub(crate) fn unseal(sealed: &Response) -> Option<(&[u8], Response)> {
    let (mark, data) = open(sealed.data())?;
    (!data.is_empty()).then(|| (mark, Response::new(sealed.status(), data)))
}

fn seal(mark: &[u8], data: &[u8]) -> Vec<u8> {
    [SEALED, &[u8::try_from(mark.len()).expect("a mark is short")], mark, data].concat()
}

/// The mark and the data, if they are sealed.
fn open(sealed: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = sealed.strip_prefix(SEALED)?.split_first()?;
    rest.split_at_checked(usize::from(*len))
}

/// The data of a checkpoint in a record with the fingerprint `stored`. `None`: another caller has left it.
fn own_checkpoint<'c>(asking: &Asking, stored: &[u8], checkpoint: &'c [u8]) -> Option<&'c [u8]> {
    let mine = split(asking.fingerprint.as_deref().unwrap_or_default()).1;
    if let Some((mark, data)) = open(checkpoint) {
        return (mark == mine).then_some(data);
    }
    // An earlier release may have stored it for this caller.
    let has_own_name =
        asking.unique.as_ref().is_some_and(|it| it.own.as_ref() == Some(&asking.key));
    let mark = split(stored).1;
    (mark == mine || mark.is_empty() && has_own_name).then_some(checkpoint)
}

impl Asking {
    /// From here on it asks for a record that is its caller's alone.
    pub(crate) fn go_to(&mut self, name: Arc<RecordKey>) {
        self.fingerprint = self.fingerprint.as_deref().map(|it| split(it).0.into());
        (self.key, self.unique) = (name, None);
    }

    /// Whether the lead of an earlier release's record, which it has asked for `there`, would be granted as that of a copy, too.
    pub(super) fn can_lead_instead(&self, there: &Self, grant: &Grant) -> bool {
        let is_free = !grant.taken_over && grant.checkpoint.is_none();
        let is_own = self.unique.as_ref().is_some_and(|it| it.own.as_ref() == Some(&there.key));
        let payload = self.fingerprint.as_deref().map(|it| split(it).0);
        is_free || is_own && there.key != self.key && there.fingerprint.as_deref() == payload
    }
}

impl StoreTable {
    /// Says what the answer to this claim means. For a key that isn't unique, it is that answer.
    pub(crate) fn review(
        &self,
        place: &mut impl ClaimPlace,
        asking: &Asking,
        (claim, claimed): (&Claim<'_>, Claimed),
        deadline: Instant,
    ) -> Result<Reviewed, Error> {
        let mut duties = LeadDuties::default();
        let Some(unique) = &asking.unique else { return Ok(Reviewed::Claimed(claimed, duties)) };
        let mine = claim.fingerprint.unwrap_or_default();
        let mut stored = None;
        let claimed = match claimed {
            Claimed::Mismatch => {
                let Some(record) = self.store.read(&asking.key, deadline)? else {
                    return Ok(Reviewed::Again);
                };
                let reader = reader_of(&record);
                let is_unmarked = record.response.is_some() && split(&reader).1.is_empty();
                match (meet(mine, &reader), &unique.own) {
                    (Met::AnotherUser, Some(own)) => return Ok(Reviewed::Elsewhere(own.clone())),
                    // An earlier release may have stored it for this caller.
                    (_, Some(own)) if is_unmarked && *own == asking.key => {
                        return Ok(Reviewed::Earlier(own.clone()));
                    }
                    // A claim would take the record from a leader that is only slow.
                    (Met::Unsure { .. }, _) if is_left_by_another(asking, &record) => {
                        Claimed::Unknown
                    }
                    (met, _) => {
                        stored.clone_from(&record.fingerprint);
                        duties.seal = Some((split(mine).1.into(), unique.format));
                        claim_as_another(place, unique, claim, &record, met)?
                    }
                }
            }
            claimed => claimed,
        };
        let claimed = match claimed {
            Claimed::Lead(mut grant) => {
                if let Some(left) = grant.checkpoint.take() {
                    let Some(own) =
                        own_checkpoint(asking, stored.as_deref().unwrap_or(mine), &left)
                    else {
                        give_back(place, asking, claim, &grant)?;
                        return Ok(Reviewed::Claimed(Claimed::Unknown, duties));
                    };
                    grant.checkpoint = Some(own.into());
                }
                match self.reserve(place, asking, unique, claim, deadline)? {
                    Reserved::Nothing => Claimed::Lead(grant),
                    Reserved::Copy(copy, before) => {
                        duties.copy = Some(Arc::new(copy));
                        Claimed::Lead(after(grant, before))
                    }
                    Reserved::Found(name) => {
                        give_back(place, asking, claim, &grant)?;
                        return Ok(Reviewed::Earlier(name));
                    }
                }
            }
            Claimed::Completed(response) => {
                let is_anothers = duties.seal.is_some();
                match unseal(&response) {
                    Some((mark, response)) if mark == split(mine).1 => Claimed::Completed(response),
                    Some((_, response)) => withheld(unique, &response),
                    None if is_anothers => withheld(unique, &response),
                    None => Claimed::Completed(response),
                }
            }
            claimed => claimed,
        };
        Ok(Reviewed::Claimed(claimed, duties))
    }
}

/// Whether nobody leads the record, and it has the checkpoint of another caller.
fn is_left_by_another(asking: &Asking, record: &Record) -> bool {
    let stored = record.fingerprint.as_deref().unwrap_or_default();
    let is_left =
        record.state == RecordState::Released || record.lease_left == Some(Duration::ZERO);
    let checkpoint = record.checkpoint.as_deref().filter(|_| is_left && record.response.is_none());
    checkpoint.is_some_and(|it| own_checkpoint(asking, stored, it).is_none())
}

/// The record's fingerprint, with the mark of the caller that may read its response.
fn reader_of(record: &Record) -> Vec<u8> {
    let (payload, mark) = split(record.fingerprint.as_deref().unwrap_or_default());
    let sealed = record.response.as_ref().and_then(unseal);
    [payload, sealed.map_or(mark, |(mark, _)| mark)].concat()
}

/// Asks for a record that has another fingerprint than the claim.
fn claim_as_another(
    place: &mut impl ClaimPlace,
    unique: &UniqueKey,
    claim: &Claim<'_>,
    record: &Record,
    met: Met,
) -> Result<Claimed, Error> {
    let stored = record.fingerprint.as_deref();
    if split(stored.unwrap_or_default()).0 == split(claim.fingerprint.unwrap_or_default()).0 {
        // It follows nobody: a refusal that is shared and not kept says nothing about this caller.
        return place.claim(&record.key, &Claim { fingerprint: stored, following: None, ..*claim });
    }
    let is_lost = record.lease_left == Some(Duration::ZERO);
    Ok(match (&record.response, record.state) {
        _ if met == Met::Own => Claimed::Mismatch,
        (Some(response), _) => {
            withheld(unique, &unseal(response).map_or_else(|| response.clone(), |it| it.1))
        }
        (None, RecordState::InProgress) if is_lost && !claim.take_over => Claimed::Unknown,
        // The store tells nobody with another fingerprint when the lead ends.
        (None, RecordState::InProgress) if !is_lost => return Err(ErrorKind::Timeout.into()),
        (None, _) => Claimed::Mismatch,
    })
}

/// What a caller gets that may not read this response.
fn withheld(unique: &UniqueKey, response: &Response) -> Claimed {
    if unique.format.is_undecided(response) {
        Claimed::Unknown
    } else {
        Claimed::Completed(carried_out())
    }
}

/// A lead, with what an earlier release has left under the caller's own name.
fn after(grant: Grant, before: Grant) -> Grant {
    Grant {
        epoch: grant.epoch,
        attempt: grant.attempt.max(before.attempt),
        checkpoint: grant.checkpoint.or(before.checkpoint),
        taken_over: grant.taken_over || before.taken_over,
    }
}

/// Leaves the record as it was before this claim.
pub(super) fn give_back(
    place: &mut impl ClaimPlace,
    asking: &Asking,
    claim: &Claim<'_>,
    grant: &Grant,
) -> Result<(), Error> {
    let cancel = Release::Cancel { successor: false, keep: remembered(asking.ttl) };
    let how = if grant.taken_over { Release::Abandon } else { cancel };
    place.release(&asking.key, Held { token: claim.token, epoch: grant.epoch }, how).map(drop)
}

impl LeadDuties {
    /// The response as the record has it.
    pub(crate) fn sealed(&self, response: &Response) -> Response {
        match &self.seal {
            // Without an answer there is nothing to hide, and operators have to see that.
            Some((mark, format)) if response.is_kept() && !format.is_undecided(response) => {
                Response::new(response.status(), &seal(mark, response.data()))
            }
            _ => response.clone(),
        }
    }

    /// The checkpoint as the record has it.
    pub(crate) fn sealed_checkpoint<'c>(&self, data: &'c [u8]) -> Cow<'c, [u8]> {
        self.seal.as_ref().map_or(data.into(), |(mark, _)| seal(mark, data).into())
    }

    /// Does what [`Store::complete`] does, for the record and its copy.
    pub(crate) fn complete(
        &self,
        store: &dyn Store,
        (key, held): (&RecordKey, Held),
        response: &Response,
        ttl: Duration,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        if ttl.is_zero() {
            self.release_copy(store, Release::Cancel { successor: false, keep: ttl }, deadline);
        }
        let settled = match self.seal {
            Some(_) => store.complete(key, held, &self.sealed(response), ttl, deadline),
            None => store.complete(key, held, response, ttl, deadline),
        }?;
        if let Some(copy) =
            self.copy.as_ref().filter(|_| settled == Settled::Done && !ttl.is_zero())
            && let Some(response) = copy.of(response)
        {
            let _stays_in_progress = store.complete(&copy.key, copy.held, &response, ttl, deadline);
        }
        Ok(settled)
    }

    /// Does what [`Store::release`] does, for the record and its copy.
    pub(crate) fn release(
        &self,
        store: &dyn Store,
        (key, held): (&RecordKey, Held),
        how: Release,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        self.release_copy(store, how, deadline);
        store.release(key, held, how, deadline)
    }

    /// Before the record is free: from then on the next leader has the copy.
    fn release_copy(&self, store: &dyn Store, how: Release, deadline: Instant) {
        if let Some((copy, how)) = self.copy.as_ref().zip(RecordCopy::release(how)) {
            let _stays_in_progress = store.release(&copy.key, copy.held, how, deadline);
        }
    }
}
