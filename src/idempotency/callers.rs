//! What a caller asks for and gets; and what the callers of this process share: a *group* for each key and fingerprint. One of its
//! callers asks the store, and the others follow that one.
//!
//! The leads of this process know their callers by two calls: [`pass_on`](LocalCallers::pass_on) and [`answer`](LocalCallers::answer).
//!
//! The fingerprint is part of a group's key: only the store knows which of two is right, and a
//! caller with another one mustn't be refused by what was never claimed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::duties::UniqueKey;
use super::duties::format::ResponseFormat;
use crate::error::{Error, ErrorKind};
use crate::store::{RecordKey, Response};
use crate::table::internal::{
    self, Arrived, BytesKey, Completion, MemoryTable, Settle, SharedValue, lead_id,
};

/// What a caller asks for.
#[derive(Clone)]
pub(crate) struct Asking {
    pub key: Arc<RecordKey>,
    pub fingerprint: Option<Arc<[u8]>>,
    /// Zero doesn't wait.
    pub timeout: Duration,
    /// `None`: it doesn't end.
    pub lease: Option<Duration>,
    pub ttl: Duration,
    /// `None`: it takes no stale results.
    pub renewal: Option<Arc<super::stale::Renewal>>,
    pub recover: bool,
    /// What may have happened isn't repeated, unless it `recover`s.
    pub at_most_once: bool,
    /// What earlier releases may have called its record.
    pub former: Option<Arc<Former>>,
    /// Whether `key` is known to be the record's name.
    pub is_found: bool,
    /// `None`: the key belongs to its caller.
    pub unique: Option<UniqueKey>,
    /// `None`: it leaves operators none.
    pub note: Option<RequestNote>,
    /// The thread that will settle; or the mark of the caller's thread, if another one asks for it; or 0.
    pub thread: u32,
}

impl Asking {
    /// Whether this caller may lead after a leader that was lost.
    pub fn takes_over(&self) -> bool {
        self.recover || !self.at_most_once
    }

    /// What its group is known by. Scope, key and fingerprint as one string of bytes: lengths first, so that no two are alike.
    pub fn group(&self) -> Box<[u8]> {
        let key = &self.key;
        let mark = self.fingerprint.as_deref();
        let len = 17 + key.scope().len() + key.key().len() + mark.map_or(0, <[u8]>::len);
        let mut framed = Vec::with_capacity(len);
        for part in [key.scope(), key.key()] {
            framed.extend_from_slice(&(part.len() as u64).to_le_bytes());
            framed.extend_from_slice(part);
        }
        framed.push(u8::from(mark.is_some()));
        framed.extend_from_slice(mark.unwrap_or_default());
        framed.into()
    }
}

/// What a caller writes for operators if it leads. See `held/notes.rs`.
#[derive(Clone)]
pub(crate) struct RequestNote {
    pub text: Arc<str>,
    pub format: &'static dyn ResponseFormat,
}

/// What a request's record may be called otherwise.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Former {
    /// Under which the same caller may have sent the request.
    pub earlier: Vec<RecordKey>,
    /// Those of an earlier release.
    pub names: Vec<RecordKey>,
    /// Of this request's payload.
    pub fingerprints: Vec<Arc<[u8]>>,
}

/// A lead as it is given.
#[derive(Clone)]
pub(crate) struct Led {
    pub number: u64,
    pub fence: u64,
    pub attempt: u32,
    pub checkpoint: Option<Arc<[u8]>>,
}

/// An outcome.
pub(crate) type Begun = Arrived<Response, Led>;

pub(super) const DAY: Duration = Duration::from_secs(24 * 3600);

/// The ttl of `at_most_once` (`held/for_good.rs`). 500 years: a [`Span`](crate::platform::clock::Span) has room for 584.
pub(super) const FOR_GOOD: Duration = Duration::from_secs(500 * 365 * 24 * 3600);

/// How long a lead that was lost or cancelled is remembered for its successor: as long as a response
/// would be, and a day in place of for good. Where responses aren't kept, its fingerprint, attempt and checkpoint still are.
pub(crate) fn remembered(ttl: Duration) -> Duration {
    const NOTHING_KEPT: Duration = Duration::from_secs(60);
    let ttl = if ttl == FOR_GOOD { DAY } else { ttl };
    if ttl.is_zero() { NOTHING_KEPT } else { ttl }
}

/// What the callers of this process share: one of them asks the store, the others follow it.
pub(crate) type Groups = MemoryTable<BytesKey, SharedValue<DatedAnswer>>;

/// An answer for those who began before the store was asked. Whoever began later may have done so after a `forget`, in
/// this process or another one, had dropped that very response: they ask anew.
pub(crate) struct DatedAnswer {
    pub answer: GroupAnswer,
    pub stamp: Stamp,
    /// The lead whose outcome this is. Who asks anew has waited for it.
    pub epoch: Option<u64>,
}

impl DatedAnswer {
    /// An answer that isn't out of a record, so that no `forget` drops it.
    pub fn always(answer: GroupAnswer) -> Self {
        Self { answer, stamp: NOT_FROM_STORE, epoch: None }
    }

    /// The same if the key was forgotten then, while that lead worked: who began since follows its successor.
    pub fn forgotten(self, at: Option<Stamp>) -> Self {
        match at {
            Some(at) => {
                let epoch = self.epoch.map(|epoch| epoch + 1);
                Self { stamp: self.stamp.min(at), epoch, ..self }
            }
            None => self,
        }
    }
}

/// The number of a question to the store. See [`LocalCallers::stamp`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stamp(pub u64);

/// Later than any.
pub(crate) const NOT_FROM_STORE: Stamp = Stamp(u64::MAX);

/// What a group here ends with.
#[derive(Clone)]
pub(crate) enum GroupAnswer {
    /// The leader was followed, here or elsewhere.
    Shared(Response),
    /// The store had it.
    Replayed(Response),
    Failed(Error),
}

impl GroupAnswer {
    /// Whether nobody knows the outcome, and whoever asked mustn't do the work again.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Failed(error) if error.kind() == ErrorKind::Unknown)
    }

    /// What a caller gets. A response that wasn't kept is an error, and travels as a response until here.
    pub fn outcome(&self) -> Result<Begun, Error> {
        match self {
            Self::Shared(response) => kept(response).map(Begun::Shared),
            Self::Replayed(response) => kept(response).map(Begun::Replayed),
            Self::Failed(error) => Err(error.clone()),
        }
    }
}

/// A response that the store had; or that the work was executed.
pub(crate) fn kept(response: &Response) -> Result<Response, Error> {
    if response.is_kept() { Ok(response.clone()) } else { Err(Error::not_kept(response.status())) }
}

pub(crate) struct LocalCallers {
    pub groups: Arc<Groups>,
    /// How many questions were put to the store, by some bits of their keys' ids.
    stamps: [AtomicU64; 64],
}

impl LocalCallers {
    pub fn new(config: &internal::TableConfig) -> Self {
        let config = internal::TableConfig {
            // Leads are what is limited, and counted as such: a replay takes no place.
            max_in_flight: usize::MAX,
            max_waiters: config.max_waiters,
            log_wait_after: config.log_wait_after,
            ..internal::TableConfig::default()
        };
        Self { groups: MemoryTable::new(config), stamps: [const { AtomicU64::new(0) }; 64] }
    }

    /// Numbers a question about that key, before it is sent.
    pub fn stamp(&self, key: &RecordKey) -> Stamp {
        Stamp(self.stamps(key).fetch_add(1, Ordering::SeqCst) + 1)
    }

    /// The last question that may have been sent before now. The answers to later ones are for who begins now.
    pub fn last_stamp(&self, key: &RecordKey) -> Stamp {
        Stamp(self.stamps(key).load(Ordering::SeqCst))
    }

    fn stamps(&self, key: &RecordKey) -> &AtomicU64 {
        &self.stamps[usize::from(key.id().0[0] % 64)]
    }

    /// Ends a local group with what all its followers get.
    pub fn answer(&self, group: u64, answer: DatedAnswer) {
        let response = Some(SharedValue::new(answer));
        let completion = Completion { response, weight: 0, keep: false, ttl: None };
        // Refused only if it was closed or handed on meanwhile: then nobody here waits for it.
        let _ = self.groups.complete(lead_id(group), completion);
    }

    /// Has the next follower of a local group ask the store, for the outcome of that epoch or a later
    /// one: it has waited for it.
    pub fn pass_on(&self, (group, epoch): (u64, u64)) {
        let group = lead_id(group);
        let _ = self.groups.set_note(group, [epoch, NOT_FROM_STORE.0]);
        let _ = self.groups.settle(group, Settle::Cancel);
    }

    /// How many follow.
    pub fn followers(&self, group: u64) -> usize {
        self.groups.waiting(lead_id(group))
    }
}
