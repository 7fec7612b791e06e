//! What a table does in the store by itself: it purges what has expired, gives back claims and leads that nobody holds any
//! more, and has the store keep itself in order.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::book::{HeldLead, LeadPhase, lease_end};
use crate::error::Error;
use crate::idempotency::callers::{Asking, remembered};
use crate::idempotency::pool::{Lane, OnAlarm, PoolAlarm, WorkPool};
use crate::platform::clock::{self, Moment, NEVER, from_now};
use crate::platform::signals::survive;
use crate::platform::sync::{Condvar, Mutex};
use crate::store::health::StoreHealth;
use crate::store::{Held, RecordKey, Release, Settled, Store, Token};

/// Records dropped at once, and the pauses between two purges: while there is more, and at most.
const BATCH: usize = 4000;
const PURGE_ON: Duration = Duration::from_millis(100);
const FIRST_PURGE: Duration = Duration::from_secs(5);
const PURGE_SELDOM: Duration = Duration::from_secs(60);
/// So many records that expire soon are worth a purge of their own, and that long after they have expired.
const MANY: u64 = 1000;
const AFTER_EXPIRY: Duration = Duration::from_secs(3);
/// How long a remainder waits that the store didn't take.
const AGAIN: Duration = Duration::from_secs(1);
/// How long the first try takes at most while the store fails.
const FIRST_TRY: Duration = Duration::from_millis(300);
/// More claims than that of a server are left to their leases; or, with `at_most_once`, to an operator. For leads there is always room: no
/// server grants more of them while it is away.
const MOST: usize = 4096;

/// Something that must reach the store though its caller has gone.
struct Remainder {
    key: Arc<RecordKey>,
    end: LeadEnd,
    /// From when on there is nothing to do any more: the key is as if the store had been told.
    until: Moment,
    /// Those that weren't come first. A primary whose replicas are away takes each at once, but confirms none.
    was_tried: bool,
    /// Notes come last: a key may stay locked for want of any other remainder.
    is_note: bool,
}

/// Those of one of the store's servers: while it is away, they hold up no others.
#[derive(Default)]
struct Remainders {
    queue: VecDeque<Remainder>,
    /// When the first of them is tried.
    at: Moment,
}

impl Remainders {
    /// Behind all that are as urgent.
    fn put(&mut self, new: Remainder) {
        let rank = |it: &Remainder| (it.is_note, it.was_tried);
        let place = self.queue.partition_point(|it| rank(it) <= rank(&new));
        self.queue.insert(place, new);
    }
}

#[derive(PartialEq, Eq)]
enum Try {
    First,
    Again,
}

/// How a lead ends that nobody settles.
#[derive(Clone, Copy)]
pub(super) enum LeadEnd {
    /// Nothing has happened in this attempt, and in none before it. What it leaves is kept for that long.
    Cancelled(Token, Duration),
    /// Nothing has happened in this attempt. One before it may have taken effect.
    Withdrawn(Token),
    /// It may have taken effect.
    Abandoned(Held),
    /// Its record goes, whatever its token is. Only notes end so.
    Evicted,
}

impl LeadEnd {
    pub fn of(lead: &HeldLead) -> Self {
        match lead.phase {
            LeadPhase::Cancelled if lead.taken_over => Self::Withdrawn(lead.held.token),
            LeadPhase::Cancelled => Self::Cancelled(lead.held.token, lead.remembered()),
            _ => Self::Abandoned(lead.held),
        }
    }

    /// That of a claim which nobody knows to be granted.
    fn of_claim(asking: &Asking, token: Token) -> Self {
        if asking.takes_over() {
            Self::Withdrawn(token)
        } else {
            Self::Cancelled(token, remembered(asking.ttl))
        }
    }

    pub fn tell(self, store: &dyn Store, key: &RecordKey, deadline: Instant) -> Result<(), Error> {
        let (token, keep) = match self {
            Self::Cancelled(token, keep) => (token, keep),
            Self::Withdrawn(token) => return store.withdraw(key, token, deadline),
            Self::Evicted => return store.evict(key, deadline).map(drop),
            Self::Abandoned(held) => {
                return store.release(key, held, Release::Abandon, deadline).map(drop);
            }
        };
        let cancel = || {
            // If the answer to its claim was lost, only the record has the epoch.
            let Some(record) = store.read(key, deadline)? else { return Ok(Settled::Stale) };
            let held = Held { token, epoch: record.epoch };
            store.release(key, held, Release::Cancel { successor: false, keep }, deadline)
        };
        if cancel()? == Settled::Stale {
            // The claim may still be on its way, and any withdrawal sees to that. By its own token, a later attempt would be abandoned.
            store.withdraw(key, Token::draw()?, deadline)?;
            let _ = cancel()?;
        }
        Ok(())
    }
}

pub(crate) struct Tidy {
    state: Mutex<TidyState>,
    /// For who waits until the store was told what is left.
    told: Condvar,
    alarm: PoolAlarm,
    pool: WorkPool,
    store: Arc<dyn Store>,
    store_timeout: Duration,
    health: Arc<StoreHealth>,
    /// How many records were completed that expire within a minute.
    short_lived: AtomicU64,
}

struct TidyState {
    /// By their servers' numbers.
    remainders: HashMap<u64, Remainders>,
    /// Whether the store is being told one of them.
    telling: Option<Try>,
    purge_at: Moment,
    keep_up_at: Moment,
    /// The last purge that was asked for. Another may come before it, and not find what it is for.
    purge_wish: Moment,
    /// The next purge doesn't come before that, however much there is to drop.
    rest_until: Moment,
    pause: Duration,
    /// Whether the last purge failed.
    purge_failed: bool,
    closed: bool,
}

enum TidyStep {
    /// Of that server.
    Remainder(u64, Remainder),
    Purge,
    KeepUp,
    Wait(Moment),
}

impl Tidy {
    pub fn new(
        pool: &WorkPool,
        store: &Arc<dyn Store>,
        store_timeout: Duration,
        health: &Arc<StoreHealth>,
    ) -> Arc<Self> {
        let state = TidyState {
            remainders: HashMap::new(),
            telling: None,
            purge_at: NEVER,
            keep_up_at: NEVER,
            purge_wish: 0,
            rest_until: 0,
            pause: FIRST_PURGE,
            purge_failed: false,
            closed: false,
        };
        Arc::new_cyclic(|me: &Weak<Self>| Self {
            state: Mutex::new(state),
            told: Condvar::new(),
            alarm: PoolAlarm::new(pool, Weak::clone(me) as Weak<dyn OnAlarm>),
            pool: WorkPool::clone(pool),
            store: Arc::clone(store),
            store_timeout,
            health: Arc::clone(health),
            short_lived: AtomicU64::new(0),
        })
    }

    /// The table is used: from now on it purges.
    pub fn begin(&self) {
        // Not all processes that start together purge together.
        let jitter = u64::from(100 * (std::process::id() % 16));
        let first = from_now(FIRST_PURGE + Duration::from_millis(jitter));
        self.state.lock().keep_up_at = first;
        self.purge_by(first);
    }

    /// Gives back a claim, sent at that time, whose answer was lost: it may have been granted, to nobody.
    pub fn give_back_claim(self: &Arc<Self>, asking: &Asking, token: Token, sent: Moment) {
        let end = LeadEnd::of_claim(asking, token);
        self.give_back(&asking.key, end, asking.at_most_once, lease_end(sent, asking.lease), MOST);
    }

    /// The same for one that was granted while the table closed: on this thread, since the program may end soon.
    pub fn give_back_now(
        self: &Arc<Self>,
        asking: &Asking,
        token: Token,
        sent: Moment,
        deadline: Instant,
    ) {
        let end = LeadEnd::of_claim(asking, token);
        if end.tell(&*self.store, &asking.key, deadline).is_err() {
            self.give_back_claim(asking, token, sent);
        }
    }

    /// Ends a lead that was dropped while the store was away.
    pub fn give_back_lead(self: &Arc<Self>, lead: &HeldLead) {
        let (end, until) = (LeadEnd::of(lead), lead.lease_until);
        self.give_back(&lead.key, end, lead.at_most_once, until, usize::MAX);
    }

    /// Drops a note. Notes stand behind all claims and leads, and leave most of the room to them.
    pub(super) fn drop_note(self: &Arc<Self>, key: &Arc<RecordKey>, end: LeadEnd) {
        let key = Arc::clone(key);
        self.queue(Remainder { key, end, until: NEVER, was_tried: true, is_note: true }, MOST / 4);
    }

    fn give_back(
        self: &Arc<Self>,
        key: &Arc<RecordKey>,
        end: LeadEnd,
        at_most_once: bool,
        lease_until: Moment,
        most: usize,
    ) {
        // Once its lease has passed, a lead counts as abandoned. With `at_most_once`, nobody leads then.
        let is_held = at_most_once && !matches!(end, LeadEnd::Abandoned(_));
        let until = if is_held { NEVER } else { lease_until };
        let key = Arc::clone(key);
        self.queue(Remainder { key, end, until, was_tried: false, is_note: false }, most);
    }

    /// Unless so many wait for that server already.
    fn queue(self: &Arc<Self>, remainder: Remainder, most: usize) {
        let server = self.store.server_of(&remainder.key);
        let mut state = self.state.lock();
        let remainders = state.remainders.entry(server).or_default();
        if remainders.queue.is_empty() {
            remainders.at = clock::now();
        }
        if remainders.queue.len() < most {
            remainders.put(remainder);
        }
        let is_closed = state.closed;
        drop(state);
        if is_closed {
            self.try_once_more();
        } else {
            self.alarm.ring_by(clock::now());
        }
    }

    /// Has a purge come by then.
    fn purge_by(&self, at: Moment) {
        let mut state = self.state.lock();
        let at = at.max(state.rest_until);
        state.purge_wish = state.purge_wish.max(at);
        state.purge_at = state.purge_at.min(at);
        drop(state);
        self.alarm.ring_by(at);
    }

    /// What is left is tried once more.
    pub fn close(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.closed = true;
        state.remainders.values_mut().for_each(|remainders| remainders.at = clock::now());
        let is_left = state.remainders_at() != NEVER;
        drop(state);
        self.alarm.ring_at(NEVER);
        if is_left {
            self.try_once_more();
        }
    }

    /// Blocks until that is done, or `deadline`: the program may end then, and its threads with it.
    pub fn finish(self: &Arc<Self>, deadline: Instant) {
        let until = from_now(deadline.saturating_duration_since(Instant::now()));
        let mut state = self.state.lock();
        while (state.telling.is_some() || state.remainders_at() != NEVER) && !clock::passed(until) {
            // A retry may wait for replicas for longer than a close lasts. So this thread gives the others their first try.
            if state.telling == Some(Try::Again)
                && let Some((server, remainder)) = state.take_untried()
            {
                drop(state);
                let soon = deadline.min(clock::instant_after(FIRST_TRY));
                let told = survive(|| remainder.end.tell(&*self.store, &remainder.key, soon));
                if !matches!(told, Some(Ok(()))) {
                    // A distant store needs longer.
                    self.state.lock().unconfirmed(server, remainder);
                    self.try_once_more();
                }
                state = self.state.lock();
            } else {
                state = self.told.wait(state, until);
            }
        }
    }

    /// Without the alarm, which ends with the table.
    fn try_once_more(self: &Arc<Self>) {
        Arc::clone(self).ring();
    }
}

impl TidyState {
    fn next(&mut self) -> TidyStep {
        // First come, first served: if servers hang, each is due again after another one's try.
        let waiting = self.remainders.iter_mut().filter(|(_, it)| !it.queue.is_empty());
        if let Some((server, remainders)) = waiting.min_by_key(|(_, it)| it.at)
            && clock::passed(remainders.at)
            && let Some(remainder) = remainders.queue.pop_front()
        {
            return TidyStep::Remainder(*server, remainder);
        }
        if self.closed {
            return TidyStep::Wait(NEVER);
        }
        if clock::passed(self.purge_at) {
            return TidyStep::Purge;
        }
        if clock::passed(self.keep_up_at) {
            return TidyStep::KeepUp;
        }
        TidyStep::Wait(self.remainders_at().min(self.purge_at).min(self.keep_up_at))
    }

    fn take_untried(&mut self) -> Option<(u64, Remainder)> {
        self.remainders.iter_mut().find_map(|(server, Remainders { queue, .. })| {
            queue.front().filter(|it| !it.was_tried)?;
            Some((*server, queue.pop_front()?))
        })
    }

    /// When the next remainder is tried.
    fn remainders_at(&self) -> Moment {
        let waiting = self.remainders.values().filter(|remainders| !remainders.queue.is_empty());
        waiting.map(|remainders| remainders.at).min().unwrap_or(NEVER)
    }

    /// The store hasn't taken a remainder.
    fn refused(&mut self, server: u64, remainder: Remainder, is_last_try: bool) {
        let remainders = self.remainders.entry(server).or_default();
        if is_last_try {
            // The server is away: what is left ends with its leases.
            remainders.queue.clear();
        } else {
            remainders.put(Remainder { was_tried: true, ..remainder });
            remainders.queue.retain(|it| !clock::passed(it.until));
            remainders.at = from_now(if self.closed { Duration::ZERO } else { AGAIN });
        }
    }

    /// The server has answered with an error. The remainders that it hasn't seen yet get no pause for that.
    fn unconfirmed(&mut self, server: u64, remainder: Remainder) {
        self.remainders.entry(server).or_default().put(Remainder { was_tried: true, ..remainder });
    }

    /// A purge has come. The next one does so after `pause`, or when it was asked for; not before `rest`.
    fn purged(&mut self, pause: Moment, rest: Moment) {
        let wish = if clock::passed(self.purge_wish) { NEVER } else { self.purge_wish.max(rest) };
        (self.purge_at, self.rest_until) = (pause.min(wish), rest);
    }
}

impl OnAlarm for Tidy {
    fn ring(self: Arc<Self>) {
        let me = Arc::clone(&self);
        self.pool.run(Lane::Tidy, move || me.tidy_up());
    }
}

impl Tidy {
    fn tidy_up(&self) {
        loop {
            let mut state = self.state.lock();
            let (step, is_last_try) = (state.next(), state.closed);
            state.telling = match &step {
                TidyStep::Remainder(_, it) if it.was_tried => Some(Try::Again),
                TidyStep::Remainder(..) => Some(Try::First),
                _ => None,
            };
            drop(state);
            match step {
                TidyStep::Wait(at) => {
                    self.told.notify_all();
                    return self.alarm.ring_by(at);
                }
                TidyStep::Remainder(server, remainder) => {
                    let told = survive(|| self.tell(&remainder));
                    let mut state = self.state.lock();
                    let has_new =
                        |it: &Remainders| it.queue.front().is_some_and(|next| !next.was_tried);
                    match told {
                        Some(Ok(())) => {}
                        Some(Err(error))
                            if !error.is_away()
                                && state.remainders.get(&server).is_some_and(has_new) =>
                        {
                            state.unconfirmed(server, remainder);
                        }
                        _ => state.refused(server, remainder, is_last_try),
                    }
                }
                TidyStep::KeepUp => {
                    let pause = survive(|| self.store.keep_up(self.deadline())).flatten();
                    self.state.lock().keep_up_at = pause.map_or(NEVER, from_now);
                }
                TidyStep::Purge => {
                    super::standstill::wait_before_purge(&self.pool);
                    let began = clock::now();
                    let dropped = survive(|| self.store.purge(BATCH, self.deadline()));
                    let took = Duration::from_nanos(clock::now() - began);
                    if let Some(dropped) = &dropped {
                        self.note_purge(dropped);
                    }
                    let dropped = dropped.and_then(Result::ok).unwrap_or(0);
                    let mut state = self.state.lock();
                    state.pause = next_pause(state.pause, dropped, took);
                    let pause = from_now(state.pause);
                    state.purged(pause, from_now(4 * took));
                }
            }
        }
    }

    /// A store that drops expired records by itself returns 0 without asking its server, and so never fails. Such a 0 doesn't say that the
    /// server answers.
    fn note_purge(&self, dropped: &Result<usize, Error>) {
        let failed_before =
            std::mem::replace(&mut self.state.lock().purge_failed, dropped.is_err());
        if failed_before || !matches!(dropped, Ok(0)) {
            self.health.note(dropped);
        }
    }

    fn deadline(&self) -> Instant {
        clock::instant_after(self.store_timeout)
    }

    fn tell(&self, remainder: &Remainder) -> Result<(), Error> {
        let is_hasty = !remainder.was_tried && self.health.is_away_for(Duration::ZERO);
        let time = if is_hasty { self.store_timeout.min(FIRST_TRY) } else { self.store_timeout };
        let done = remainder.end.tell(&*self.store, &remainder.key, clock::instant_after(time));
        self.health.note(&done);
        done
    }

    /// Counts a record that was completed. Where many expire soon, a purge comes when they have, however little there was to
    /// drop before.
    pub fn count_completion(&self, ttl: Duration) {
        if ttl < PURGE_SELDOM && self.short_lived.fetch_add(1, Ordering::Relaxed) % MANY == MANY - 1
        {
            self.purge_by(from_now(ttl + AFTER_EXPIRY));
        }
    }
}

/// How long to wait after a purge that dropped so many: a batch shall be about a quarter full. So what expires doesn't pile up,
/// and a table with little to drop is seldom looked through. Where that takes long, it is done for a fifth of the time; or for half, while there
/// is more.
fn next_pause(pause: Duration, dropped: usize, took: Duration) -> Duration {
    let pause = match dropped {
        many if many > BATCH / 2 => return PURGE_ON.max(took),
        some if some > BATCH / 8 => pause,
        _ => 2 * pause,
    };
    pause.max(4 * took).min(PURGE_SELDOM)
}

#[cfg(test)]
mod tests;
