//! What the table has for a key in flight: the state of the flight, its followers, and its terms.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::flight::{Flight, FlightStage, FollowerQueue, LeadId, Staleness};
use super::policy::Policy;
use super::waiters::{FollowerState, Waiters};
use crate::platform::clock::{Moment, NEVER, Span};
use crate::platform::timer::AlarmKey;

/// A key as the table stores it. Its default value stands for none.
pub(crate) trait StoredKey: Eq + Default + Send + Sync + 'static {
    /// The approximate number of bytes that a cached entry uses in addition to its weight. It is
    /// zero where the weight is defined by the user, and so need not be in bytes.
    const ENTRY_OVERHEAD: usize = 0;

    /// A second one. Runs no code of a user.
    fn share(&mut self) -> Self;

    /// One more of a key that `share` has returned.
    fn shared(&self) -> Self;

    /// What it counts of a response's weight.
    fn weight(&self) -> usize;

    fn owns_nothing(&self) -> bool;
}

/// A response that callers share. A clone adds to a count and runs no code of a user.
pub(crate) trait StoredResponse: Clone + Send + Sync + 'static {
    /// What it weighs if nobody says so.
    #[inline(always)]
    fn weight(&self) -> usize {
        0
    }
}

pub(super) struct Entry<K, R> {
    pub key: K,
    pub flight: Flight,
    pub extras: Option<Box<Extras<K, R>>>,
    pub hash: u32,
    /// The mark of the thread that began the lead: see `crate::platform::thread`, and `deadlock.rs`.
    pub thread: u32,
}

/// What a request asks for, should it lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Terms {
    pub lease: Span,
    pub ttl: Span,
    pub staleness: Staleness,
    /// The thread that will settle the lead, or 0: see `deadlock.rs`.
    pub thread: u32,
    /// The caller may lead where the last leader was lost, under any policy.
    pub recovers: bool,
    pub refresh: Refresh,
}

/// Whether a caller that finds a stale result, and no leader, leads its refresh. If it does not, it
/// receives the stale result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refresh {
    /// The policy of `begin`.
    Always,
    /// The policy of `run`: refresh unless recent refreshes have failed (see `backoff.rs`).
    BackOff,
    /// The policy of a caller that has no capacity for another background refresh.
    Never,
}

/// What most flights don't have: followers, terms of their own, a second attempt.
pub(super) struct Extras<K, R> {
    pub terms: Terms,
    pub fingerprint: Option<Box<[u8]>>,
    pub followers: Followers,
    /// What the followers share; made for the first of them.
    pub waiters: Option<Arc<Waiters<K, R>>>,
    pub checkpoint: Option<Arc<[u8]>>,
    /// Which attempt failed last, and with what.
    pub failure: Option<(u32, Arc<str>)>,
    /// Numbers that the layer above hands from leader to leader.
    pub note: Option<[u64; 2]>,
    /// 0: nobody has asked for it.
    pub fence: u64,
    /// When `FlightEvent::Time` is due, and for which lead.
    pub alarm: Option<(Moment, LeadId, AlarmKey)>,
    /// The leader waits for another process, and from then on that wait is long.
    pub elsewhere: Option<Moment>,
    /// The last attempt that `long_waits.rs` has logged.
    pub logged: u32,
    /// The lead that produced the stale result that this flight refreshes: see `stale.rs`.
    pub replaces: Option<LeadId>,
    /// The ticket of a dormant flight: see `lost.rs`.
    pub dormant: Option<LeadId>,
}

impl<K, R> Extras<K, R> {
    pub fn new(terms: Terms) -> Self {
        Self {
            terms,
            fingerprint: None,
            followers: Followers::default(),
            waiters: None,
            checkpoint: None,
            failure: None,
            note: None,
            fence: 0,
            alarm: None,
            elsewhere: None,
            logged: 0,
            replaces: None,
            dormant: None,
        }
    }
}

/// The queue of a flight, in the order of arrival.
#[derive(Default)]
pub(super) struct Followers(pub BTreeMap<LeadId, QueuedFollower>);

/// The queue of a flight without extras. Even an empty map of its own would take time to drop.
pub(super) static NO_FOLLOWERS: Followers = Followers(BTreeMap::new());

pub(super) struct QueuedFollower {
    pub state: Arc<FollowerState>,
    pub terms: Terms,
    /// When it leaves by itself. `NEVER` if a thread blocks for it, which watches the time itself.
    pub deadline: Moment,
    /// From when on its wait is long.
    pub long_from: Moment,
    /// Its batch is busy with other keys, so it is not offered the lead.
    pub is_paused: bool,
}

impl Followers {
    /// A follower has the offer no longer. Its time may have passed meanwhile: then it leaves. With a new number it goes to the
    /// end of the queue.
    pub fn take_back(
        &mut self,
        follower: LeadId,
        renumbered: Option<LeadId>,
        now: Moment,
    ) -> Option<Arc<FollowerState>> {
        if self.0.get(&follower)?.deadline <= now {
            return self.time_out(follower);
        }
        if let Some(id) = renumbered {
            let follower = self.0.remove(&follower)?;
            follower.state.renumber(id);
            self.0.insert(id, follower);
        }
        None
    }

    pub fn time_out(&mut self, follower: LeadId) -> Option<Arc<FollowerState>> {
        let state = self.0.remove(&follower)?.state;
        state.time_out();
        Some(state)
    }

    /// The thread that will settle, if that follower leads; or 0.
    pub fn thread(&self, follower: LeadId) -> u32 {
        self.0.get(&follower).map_or(0, |follower| follower.terms.thread)
    }
}

impl FollowerQueue for Followers {
    fn len(&self) -> usize {
        self.0.len()
    }

    fn first(&self, except: Option<LeadId>, may: impl Fn(bool) -> bool) -> Option<LeadId> {
        let mut others = self.0.iter().filter(|(id, it)| Some(**id) != except && !it.is_paused);
        others.find(|(_, follower)| may(follower.terms.recovers)).map(|(id, _)| *id)
    }

    fn has_paused(&self) -> bool {
        !self.0.is_empty() && self.0.values().any(|follower| follower.is_paused)
    }

    fn blocks(&self, follower: LeadId) -> bool {
        self.0.get(&follower).is_some_and(|follower| follower.state.blocks())
    }

    fn deadline(&self, follower: LeadId) -> Moment {
        self.0.get(&follower).map_or(0, |follower| follower.deadline)
    }
}

impl<K: StoredKey, R> Entry<K, R> {
    /// One to fill in.
    pub fn new() -> Box<Self> {
        let flight = Flight::begun(LeadId::MAX, NEVER);
        Box::new(Self { key: K::default(), flight, extras: None, hash: 0, thread: 0 })
    }
}

impl<K, R> Entry<K, R> {
    pub fn extras(&self) -> Option<&Extras<K, R>> {
        self.extras.as_deref()
    }

    pub fn extras_or_new(&mut self, defaults: &Terms) -> &mut Extras<K, R> {
        let terms = Terms { thread: self.thread, ..*defaults };
        self.extras.get_or_insert_with(|| Box::new(Extras::new(terms)))
    }

    pub fn fingerprint(&self) -> Option<&[u8]> {
        self.extras()?.fingerprint.as_deref()
    }

    /// Returns the options of the current leader.
    pub fn terms<'a>(&'a self, defaults: &'a Terms) -> &'a Terms {
        self.extras().map_or(defaults, |extras| &extras.terms)
    }

    pub fn has_checkpoint(&self) -> bool {
        self.extras().is_some_and(|extras| extras.checkpoint.is_some())
    }

    /// Whether a look-up of its key finds it.
    #[inline(always)]
    pub fn is_visible(&self) -> bool {
        !self.flight.is_forgotten()
    }

    pub fn is_abandoned(&self, now: Moment, policy: Policy) -> bool {
        let queue = self.extras().map_or(&NO_FOLLOWERS, |extras| &extras.followers);
        self.flight.is_abandoned(queue, now, policy)
    }

    /// Whether somebody waits for the flight, or would have to begin for it to go on.
    pub fn needs_others(&self) -> bool {
        self.followers() > 0 || !matches!(self.flight.stage(), FlightStage::Led(_))
    }

    pub fn has_follower(&self, id: LeadId) -> bool {
        self.extras().is_some_and(|extras| extras.followers.0.contains_key(&id))
    }

    pub fn followers(&self) -> usize {
        self.extras().map_or(0, |extras| extras.followers.0.len())
    }

    /// Followers in the queue, without the one that has an offer.
    pub fn waiting(&self) -> usize {
        let offered = match self.flight.stage() {
            FlightStage::Offered { to, .. } => self.has_follower(to),
            FlightStage::Led(_) | FlightStage::Lost => false,
        };
        self.followers() - usize::from(offered)
    }
}
