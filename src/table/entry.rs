//! What the table has for a key: a flight, or a response that is kept.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::flight::{Flight, FlightStage, FollowerQueue, LeadId};
use super::policy::Policy;
use super::stale::{Lasting, Renewal};
use super::waiters::{FollowerState, Waiters};
use super::window::lasts;
use crate::clock::{Moment, Span};
use crate::timer::AlarmKey;

/// A key as the table stores it. Its default value stands for none.
pub(crate) trait StoredKey: Eq + Default + Send + Sync + 'static {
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
    pub content: Content<K, R>,
    pub hash: u32,
    /// The mark of the thread that began the lead: see `crate::thread`, and `deadlock.rs`.
    pub thread: u32,
}

pub(super) enum Content<K, R> {
    Flight(Flight, Option<Box<Extras<K, R>>>),
    Kept(R, KeptDetails),
    /// The work was executed, and its response isn't kept.
    Executed(KeptDetails),
    /// A response that turns stale: see `stale.rs`.
    Lasting(Box<Lasting<R>>),
    /// The entry is in no bucket, and waits to be used again.
    Nothing,
}

/// What is kept beside a response.
pub(super) struct KeptDetails {
    pub expires: Moment,
    pub rare: Option<Box<Rare>>,
}

/// What most responses don't have.
pub(super) struct Rare {
    /// What the user's weigher said.
    pub weight: usize,
    pub fingerprint: Option<Box<[u8]>>,
}

/// What a request asks for, should it lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Terms {
    pub lease: Span,
    pub ttl: Span,
    /// The thread that will settle the lead, or 0: see `deadlock.rs`.
    pub thread: u32,
    /// The caller may lead where the last leader was lost, under any policy.
    pub recovers: bool,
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
    /// When `Event::Time` is due, and whom it concerns.
    pub alarm: Option<(Moment, LeadId, AlarmKey)>,
    /// The leader waits for another process, and from then on that wait is long.
    pub elsewhere: Option<Moment>,
    /// The last attempt that `long_waits.rs` has logged.
    pub logged: u32,
    pub renewal: Option<Box<Renewal>>,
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
            renewal: None,
        }
    }
}

/// The queue of a flight, in the order of arrival.
#[derive(Default)]
pub(super) struct Followers(pub BTreeMap<LeadId, QueuedFollower>);

pub(super) struct QueuedFollower {
    pub state: Arc<FollowerState>,
    pub terms: Terms,
    /// When it leaves by itself. `NEVER` if a thread blocks for it, which watches the time itself.
    pub deadline: Moment,
    /// From when on its wait is long.
    pub long_from: Moment,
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
        let others = self.0.iter().filter(|(id, _)| Some(**id) != except);
        others.into_iter().find(|(_, follower)| may(follower.terms.recovers)).map(|(id, _)| *id)
    }

    fn blocks(&self, follower: LeadId) -> bool {
        self.0.get(&follower).is_some_and(|follower| follower.state.blocks())
    }

    fn deadline(&self, follower: LeadId) -> Moment {
        self.0.get(&follower).map_or(0, |follower| follower.deadline)
    }
}

impl<K: StoredKey, R> Entry<K, R> {
    pub fn new() -> Box<Self> {
        Box::new(Self { key: K::default(), content: Content::Nothing, hash: 0, thread: 0 })
    }
}

impl<K, R> Entry<K, R> {
    pub fn flight(&self) -> Option<&Flight> {
        match &self.content {
            Content::Flight(flight, _) => Some(flight),
            Content::Kept(..) | Content::Executed(_) | Content::Lasting(_) | Content::Nothing => {
                None
            }
        }
    }

    pub fn extras(&self) -> Option<&Extras<K, R>> {
        match &self.content {
            Content::Flight(_, extras) => extras.as_deref(),
            Content::Kept(..) | Content::Executed(_) | Content::Lasting(_) | Content::Nothing => {
                None
            }
        }
    }

    pub fn extras_or_new(&mut self, defaults: &Terms) -> &mut Extras<K, R> {
        let terms = Terms { thread: self.thread, ..*defaults };
        match &mut self.content {
            Content::Flight(_, extras) => {
                extras.get_or_insert_with(|| Box::new(Extras::new(terms)))
            }
            _ => unreachable!("only flights have extras"),
        }
    }

    pub fn kept(&self) -> Option<&KeptDetails> {
        match &self.content {
            Content::Kept(_, kept) | Content::Executed(kept) => Some(kept),
            Content::Lasting(lasting) => Some(&lasting.kept),
            Content::Flight(..) | Content::Nothing => None,
        }
    }

    pub fn response(&self) -> Option<&R> {
        match &self.content {
            Content::Kept(response, _) => Some(response),
            Content::Lasting(lasting) => Some(&lasting.response),
            Content::Flight(..) | Content::Executed(_) | Content::Nothing => None,
        }
    }

    #[inline(always)]
    pub fn replay(&self, fingerprint: Option<&[u8]>) -> Option<&R> {
        let Content::Kept(response, kept) = &self.content else { return None };
        let alike = kept.fingerprint() == fingerprint;
        (alike && lasts(kept.expires)).then_some(response)
    }

    pub fn fingerprint(&self) -> Option<&[u8]> {
        match &self.content {
            Content::Flight(_, extras) => extras.as_ref()?.fingerprint.as_deref(),
            Content::Kept(_, kept) | Content::Executed(kept) => kept.fingerprint(),
            Content::Lasting(lasting) => lasting.kept.fingerprint(),
            Content::Nothing => None,
        }
    }

    #[inline(always)]
    pub fn is_led_by(&self, id: LeadId) -> bool {
        self.flight().is_some_and(|flight| flight.is_led_by(id))
    }

    pub fn is_offered_to(&self, id: LeadId) -> bool {
        self.flight().is_some_and(|flight| flight.is_offered_to(id))
    }

    /// Whether a look-up of its key finds it.
    #[inline(always)]
    pub fn is_visible(&self) -> bool {
        self.flight().is_none_or(|flight| !flight.is_forgotten()) && self.lasting().is_none()
    }

    pub fn is_abandoned(&self, now: Moment, policy: Policy) -> bool {
        match &self.content {
            Content::Flight(flight, None) => {
                flight.is_abandoned(&Followers::default(), now, policy)
            }
            Content::Flight(flight, Some(extras)) => {
                flight.is_abandoned(&extras.followers, now, policy)
            }
            Content::Kept(..) | Content::Executed(_) | Content::Lasting(_) | Content::Nothing => {
                false
            }
        }
    }

    /// Whether somebody waits for the flight, or would have to begin for it to go on.
    pub fn needs_others(&self) -> bool {
        self.extras().is_some_and(|extras| extras.followers.len() > 0)
            || self.flight().is_some_and(|flight| !matches!(flight.stage(), FlightStage::Led(_)))
    }

    /// For the response that takes the place of a flight.
    pub fn take_fingerprint(&mut self) -> Option<Box<[u8]>> {
        match &mut self.content {
            Content::Flight(_, extras) => extras.as_mut()?.fingerprint.take(),
            Content::Kept(..) | Content::Executed(_) | Content::Lasting(_) | Content::Nothing => {
                None
            }
        }
    }

    pub fn has_follower(&self, id: LeadId) -> bool {
        self.extras().is_some_and(|extras| extras.followers.0.contains_key(&id))
    }

    pub fn followers(&self) -> usize {
        self.extras().map_or(0, |extras| extras.followers.0.len())
    }

    /// Followers in the queue, without the one that has an offer.
    pub fn waiting(&self) -> usize {
        let Content::Flight(flight, Some(extras)) = &self.content else { return 0 };
        let offered = match flight.stage() {
            FlightStage::Offered { to, .. } => extras.followers.0.contains_key(&to),
            FlightStage::Led(_) | FlightStage::Lost => false,
        };
        extras.followers.0.len() - usize::from(offered)
    }
}

impl<K: StoredKey, R: StoredResponse> Entry<K, R> {
    /// What a response weighs with its key. `by_weigher`: what the user's weigher said.
    pub fn weight_of(&self, response: Option<&R>, by_weigher: usize) -> usize {
        let own = self.key.weight() + response.map_or(0, StoredResponse::weight);
        own.saturating_add(by_weigher)
    }

    /// The same of the response that is kept here.
    pub fn weight(&self) -> usize {
        let rare = self.kept().and_then(|kept| kept.rare.as_deref());
        self.weight_of(self.response(), rare.map_or(0, |rare| rare.weight))
    }
}

impl KeptDetails {
    #[inline(always)]
    pub fn new(expires: Moment, weight: usize, fingerprint: Option<Box<[u8]>>) -> Self {
        let rare = weight != 0 || fingerprint.is_some();
        Self { expires, rare: rare.then(|| Box::new(Rare { weight, fingerprint })) }
    }

    #[inline(always)]
    fn fingerprint(&self) -> Option<&[u8]> {
        self.rare.as_ref()?.fingerprint.as_deref()
    }
}

#[cfg(all(test, not(onceflight_shuttle)))]
mod tests {
    use std::sync::Arc;

    use super::Entry;
    use crate::table::{bytes::BytesKey, shared::SharedValue, values::TypedKey};

    /// Blocks of malloc have 8 bytes more than a multiple of 16.
    #[test]
    fn an_entry_fills_its_block() {
        assert_eq!(size_of::<Entry<TypedKey<[u8; 16]>, SharedValue<Arc<[u8]>>>>(), 72);
        assert_eq!(size_of::<Entry<BytesKey, SharedValue<String>>>(), 88);
    }
}
