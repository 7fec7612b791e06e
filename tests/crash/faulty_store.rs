//! A store wrapper that can kill its process just before a call or just after the reply, and that
//! can lose replies.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use onceflight::store::{
    Claim, Claimed, Held, News, Record, RecordId, RecordKey, Release, Response, Settled, Store,
    Token,
};
use onceflight::{Error, ErrorKind};
use serde::{Deserialize, Serialize};

use crate::worker::CrashPlan;

/// The points at which a leader can be killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Point {
    /// No request has been sent.
    BeforeClaim,
    /// The store has granted the lead, but the caller does not know yet.
    Granted,
    /// The caller leads, but has not performed its effect.
    BeforeEffect,
    /// The effect has happened, but no response is stored.
    AfterEffect,
    BeforeCheckpoint,
    AfterCheckpoint,
    BeforeComplete,
    /// The store has the response, but the caller does not know yet.
    Completed,
    AfterComplete,
}

impl Point {
    pub const ALL: [Self; 9] = [
        Self::BeforeClaim,
        Self::Granted,
        Self::BeforeEffect,
        Self::AfterEffect,
        Self::BeforeCheckpoint,
        Self::AfterCheckpoint,
        Self::BeforeComplete,
        Self::Completed,
        Self::AfterComplete,
    ];
}

#[derive(Debug)]
pub struct FaultyStore {
    store: Arc<dyn Store>,
    crash_plan: Arc<CrashPlan<Point>>,
    /// The number of leads granted so far. `loses` maps it to the fault for that grant.
    granted: AtomicUsize,
    loses: fn(usize) -> Lost,
}

/// The fault that affects the reply to a granted claim.
#[derive(Clone, Copy, Debug)]
pub enum Lost {
    Nothing,
    /// The connection breaks, and the claim is retried on another one.
    Reply,
    /// The reply is lost, and no time remains for a retry.
    Claim,
}

impl FaultyStore {
    pub fn new(
        store: Arc<dyn Store>,
        crash_plan: &Arc<CrashPlan<Point>>,
        loses: fn(usize) -> Lost,
    ) -> Self {
        Self { store, crash_plan: Arc::clone(crash_plan), granted: AtomicUsize::new(0), loses }
    }
}

impl Store for FaultyStore {
    fn claim(
        &self,
        key: &RecordKey,
        claim: &Claim<'_>,
        deadline: Instant,
    ) -> Result<Claimed, Error> {
        self.crash_plan.pass(Point::BeforeClaim);
        let claimed = self.store.claim(key, claim, deadline);
        if !matches!(claimed, Ok(Claimed::Lead(_))) {
            return claimed;
        }
        self.crash_plan.pass(Point::Granted);
        match (self.loses)(self.granted.fetch_add(1, Ordering::Relaxed)) {
            Lost::Nothing => claimed,
            Lost::Reply => self.store.claim(key, claim, deadline),
            Lost::Claim => Err(Error::from(ErrorKind::Store)),
        }
    }

    fn checkpoint(
        &self,
        key: &RecordKey,
        held: Held,
        data: &[u8],
        deadline: Instant,
    ) -> Result<Settled, Error> {
        self.crash_plan.pass(Point::BeforeCheckpoint);
        let settled = self.store.checkpoint(key, held, data, deadline);
        self.crash_plan.pass(Point::AfterCheckpoint);
        settled
    }

    fn complete(
        &self,
        key: &RecordKey,
        held: Held,
        response: &Response,
        ttl: Duration,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        self.crash_plan.pass(Point::BeforeComplete);
        let settled = self.store.complete(key, held, response, ttl, deadline);
        self.crash_plan.pass(Point::Completed);
        settled
    }

    fn renew(
        &self,
        key: &RecordKey,
        held: Held,
        lease: Option<Duration>,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        self.store.renew(key, held, lease, deadline)
    }

    fn release(
        &self,
        key: &RecordKey,
        held: Held,
        release: Release,
        deadline: Instant,
    ) -> Result<Settled, Error> {
        self.store.release(key, held, release, deadline)
    }

    fn withdraw(&self, key: &RecordKey, token: Token, deadline: Instant) -> Result<(), Error> {
        self.store.withdraw(key, token, deadline)
    }

    fn forget(&self, key: &RecordKey, deadline: Instant) -> Result<bool, Error> {
        self.store.forget(key, deadline)
    }

    fn read(&self, key: &RecordKey, deadline: Instant) -> Result<Option<Record>, Error> {
        self.store.read(key, deadline)
    }

    fn list(
        &self,
        scope: &[u8],
        after: Option<RecordId>,
        max: usize,
        deadline: Instant,
    ) -> Result<Vec<Record>, Error> {
        self.store.list(scope, after, max, deadline)
    }

    fn evict(&self, key: &RecordKey, deadline: Instant) -> Result<bool, Error> {
        self.store.evict(key, deadline)
    }

    fn purge(&self, max: usize, deadline: Instant) -> Result<usize, Error> {
        self.store.purge(max, deadline)
    }

    fn listen(&self, deadline: Instant) -> Result<Box<dyn News>, Error> {
        self.store.listen(deadline)
    }
}
