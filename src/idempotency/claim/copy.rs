//! The copy of a unique key's record, for processes of earlier releases. They know only the name with the caller.
//!
//! The leader of the record claims that name, too, before its work begins. So whichever release comes first has it:
//!
//! | under the caller's name there is | the leader |
//! |-|-|
//! | nothing, or what may be repeated | holds it while it works, and settles it like the record |
//! | a record of an earlier release | gives its lead back, and goes on with that record |
//! | a copy | ignores it. So operators free a key by its record alone |
//!
//! A copy has no heartbeat. After a crash, or while nobody knows the outcome, it stays in progress for [`LEASE`], and earlier
//! releases execute nothing. All leaders claim it with the same token, so it is never in their way.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::unique::{ClaimPlace, ResponseFormat, UniqueKey, split};
use crate::error::Error;
use crate::idempotency::callers::{Asking, remembered};
use crate::idempotency::table::{StoreTable, binds};
use crate::store::{
    Claim, Claimed, Grant, Held, Record, RecordKey, Release, Response, Store, Token,
};

const LEASE: Duration = Duration::from_secs(28 * 24 * 3600);

pub(crate) struct RecordCopy {
    pub key: Arc<RecordKey>,
    pub held: Held,
    at_most_once: bool,
    format: &'static dyn ResponseFormat,
}

/// What a leader has found under the names of earlier releases.
pub(super) enum Reserved {
    Nothing,
    /// It holds the copy, by that grant.
    Copy(RecordCopy, Grant),
    /// An earlier release has the request there.
    Found(Arc<RecordKey>),
}

impl StoreTable {
    /// Called by the caller that has just got the lead of a unique key.
    pub(super) fn reserve(
        &self,
        place: &mut impl ClaimPlace,
        asking: &Asking,
        unique: &UniqueKey,
        claim: &Claim<'_>,
        deadline: Instant,
    ) -> Result<Reserved, Error> {
        let Some(own) = unique.own.as_ref().filter(|_| self.may_have_former()) else {
            return Ok(Reserved::Nothing);
        };
        let is_real = |record: &Record| binds(record) && !is_copy(record, unique.format);
        let former = asking.former.iter().flat_map(|it| it.earlier.iter().chain(&it.names));
        for name in former.filter(|&name| *name != **own && *name != *asking.key) {
            if self.store.read(name, deadline)?.as_ref().is_some_and(is_real) {
                // Somebody else may have sent the same key under an earlier name.
                let has_own = *own != asking.key
                    && self.store.read(own, deadline)?.as_ref().is_some_and(is_real);
                let name = if has_own { Arc::clone(own) } else { Arc::new(name.clone()) };
                return Ok(Reserved::Found(name));
            }
        }
        if *own == asking.key {
            return Ok(Reserved::Nothing);
        }
        let token = Token(own.id().0);
        let for_copy = Claim {
            token,
            fingerprint: claim.fingerprint.map(|it| split(it).0),
            lease: Some(LEASE),
            keep: Some(remembered(asking.ttl)),
            take_over: claim.take_over,
            watch: false,
            following: None,
        };
        let is_left_over = match place.claim(own, &for_copy)? {
            Claimed::Lead(grant) => {
                let (key, held) = (Arc::clone(own), Held { token, epoch: grant.epoch });
                let (at_most_once, format) = (asking.at_most_once, unique.format);
                return Ok(Reserved::Copy(RecordCopy { key, held, at_most_once, format }, grant));
            }
            Claimed::Completed(response) => unique.format.is_copy(&response),
            Claimed::Mismatch => {
                self.store.read(own, deadline)?.is_some_and(|it| is_copy(&it, unique.format))
            }
            Claimed::InProgress { .. } | Claimed::Unknown => false,
        };
        Ok(if is_left_over { Reserved::Nothing } else { Reserved::Found(Arc::clone(own)) })
    }
}

/// Whether one of these names is that of a marked record, and this one is the same with a caller behind it.
pub(crate) fn is_copy_of(
    store: &dyn Store,
    name: &RecordKey,
    all: &[RecordKey],
    deadline: Instant,
) -> bool {
    let is_marked = |record: Record| record.fingerprint.is_some_and(|it| !split(&it).1.is_empty());
    let begins = |it: &&RecordKey| {
        name.key().strip_prefix(it.key()).is_some_and(|rest| rest.starts_with(b"@"))
    };
    all.iter()
        .filter(begins)
        .any(|it| store.read(it, deadline).is_ok_and(|it| it.is_some_and(is_marked)))
}

/// A record doesn't show its token. But no lease of a request comes near that of a copy.
fn is_copy(record: &Record, format: &dyn ResponseFormat) -> bool {
    match &record.response {
        Some(response) => format.is_copy(response),
        None => record.lease_left.is_some_and(|left| (LEASE / 2..=LEASE).contains(&left)),
    }
}

impl RecordCopy {
    /// What it is completed with. `None`: it stays in progress, so that operators have one record to decide about.
    pub fn of(&self, response: &Response) -> Option<Response> {
        (!self.format.is_undecided(response)).then(|| self.format.copy(response))
    }

    /// How it ends if its record ends so. `None`: as above.
    pub fn release(&self, how: Release) -> Option<Release> {
        match how {
            Release::Abandon => (!self.at_most_once).then_some(how),
            Release::Cancel { keep, .. } => Some(Release::Cancel { successor: false, keep }),
        }
    }
}
