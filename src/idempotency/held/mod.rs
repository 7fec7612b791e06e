//! The leads of this process: what their callers can do with them, and what happens to them by itself.
//!
//! | file | its one job |
//! |-|-|
//! | `book.rs` | which leads there are, in which phase, and when each needs care |
//! | `settle.rs`, `many.rs` | a leader ends one lead, or many. The store first, then those who wait here |
//! | `result.rs` | notes what the work came to, before the store is asked |
//! | `terms.rs` | lease, checkpoint and failure of a lead that stays live |
//! | `dropped.rs` | ends the leads that their callers have dropped |
//! | `forget.rs` | drops a key |
//! | `renew.rs` | heartbeats. Here a lost lease is noticed |
//! | `unrecorded.rs` | responses that the store hasn't taken |
//! | `tidy.rs` | purges, and claims and leads that nobody holds any more |
//! | `failure.rs` | why an attempt failed |
//! | `notes.rs` | which request a lead is for, so that operators know it after a crash |
//! | `standstill.rs` | time for other leaders after this process has stood still |
//! | `for_good.rs` | the ttl of `at_most_once` |

mod book;
mod dropped;
mod failure;
mod for_good;
mod forget;
mod many;
mod notes;
mod renew;
mod result;
mod settle;
mod standstill;
mod terms;
mod tidy;
mod unrecorded;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::callers::{Asking, Begun, Led, LocalCallers};
use super::duties::LeadDuties;
use super::pool::{Lane, OnAlarm, PoolAlarm, WorkPool};
use crate::error::{Error, ErrorKind};
use crate::platform::clock::{self, Moment};
use crate::platform::fork;
use crate::store::health::StoreHealth;
use crate::store::legacy::ReusedKeyWarning;
use crate::store::{Grant, Store, Token};
use crate::table::internal::TableConfig;
pub(super) use book::LeadPlace;
use book::{HeldLead, LeadBook};
use notes::NotePauses;
use tidy::Tidy;

pub(crate) struct HeldLeads {
    pub(super) store: Arc<dyn Store>,
    pub(super) config: TableConfig,
    pub(super) callers: LocalCallers,
    pub(super) book: LeadBook,
    pub(super) tidy: Arc<Tidy>,
    pub(super) pool: WorkPool,
    /// Whether the pool has the threads that leads need.
    is_started: AtomicBool,
    pub(super) tally: TableTally,
    pub(super) health: Arc<StoreHealth>,
    reused_keys: ReusedKeyWarning,
    note_pauses: NotePauses,
    generation: u64,
}

/// Counters; see [`Stats`].
#[derive(Default)]
pub(super) struct TableTally {
    pub leads: AtomicU64,
    pub shared: AtomicU64,
    pub replayed: AtomicU64,
    pub bypassed: AtomicU64,
    pub timeouts: AtomicU64,
    pub cancels: AtomicU64,
    pub promotions: AtomicU64,
    pub takeovers: AtomicU64,
    pub stale: AtomicU64,
}

pub(super) fn up(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// What a store that is away has to answer.
const A_TRY: Duration = Duration::from_millis(250);

impl HeldLeads {
    pub fn new(store: Arc<dyn Store>, config: TableConfig, pool: WorkPool) -> Arc<Self> {
        let health = Arc::default();
        Arc::new_cyclic(|me: &Weak<Self>| Self {
            callers: LocalCallers::new(&config),
            book: LeadBook::new(PoolAlarm::new(&pool, Weak::clone(me) as Weak<dyn OnAlarm>)),
            tidy: Tidy::new(&pool, &store, config.store_timeout, &health),
            store,
            config,
            is_started: AtomicBool::new(false),
            tally: TableTally::default(),
            health,
            reused_keys: ReusedKeyWarning::default(),
            note_pauses: NotePauses::default(),
            generation: fork::enrol(),
            pool,
        })
    }

    /// Has the threads running that leads need.
    pub(super) fn start(&self) -> Result<(), Error> {
        if !self.is_started.load(Ordering::Relaxed) {
            self.pool.start()?;
            self.tidy.begin();
            self.is_started.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    pub fn check_fork(&self) -> Result<(), Error> {
        if self.forked() { Err(ErrorKind::Forked.into()) } else { Ok(()) }
    }

    pub fn forked(&self) -> bool {
        fork::generation() != self.generation
    }

    /// When a call to the store made now ends at the latest.
    pub(super) fn deadline(&self) -> Instant {
        clock::instant_after(self.config.store_timeout)
    }

    /// The same for what nobody waits for.
    pub(super) fn last_deadline(&self) -> Instant {
        clock::instant_after(self.last_patience())
    }

    pub(super) fn last_patience(&self) -> Duration {
        self.config.store_timeout.min(Duration::from_secs(1))
    }

    /// A verb that must reach the store, since its caller's work is done: tried again until the
    /// store's timeout. So a server that restarts meanwhile costs nobody a response. If the store has been away for longer, there
    /// is one short try: callers whose work is done don't wait one after the other for nothing.
    pub(super) fn persist<T>(
        &self,
        verb: impl Fn(&dyn Store, Instant) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let most = self.config.store_timeout;
        let is_away = self.health.is_away_for(most);
        let deadline = clock::instant_after(if is_away { most.min(A_TRY) } else { most });
        let mut pause = Duration::from_millis(10);
        let mut cause = None;
        loop {
            let answer = verb(&*self.store, deadline);
            self.health.note(&answer);
            match answer {
                Err(error)
                    if error.kind() == ErrorKind::Store && Instant::now() + pause < deadline =>
                {
                    cause = Some(error);
                    // Nothing tells when a server is back.
                    std::thread::sleep(pause);
                    pause = (pause * 2).min(Duration::from_millis(250));
                }
                // The deadline cut the last try short, so only the one before it knows what is wrong.
                Err(error) if error.kind() == ErrorKind::Store && Instant::now() >= deadline => {
                    return Err(cause.unwrap_or(error));
                }
                // Another transaction holds the key. To a leader that is the store's failure: its work is done.
                Err(error) if error.kind() == ErrorKind::Timeout => {
                    return Err(Error::store(error.to_string()));
                }
                done => return done,
            }
        }
    }

    /// Takes the lead that the store has granted to a caller of that group, and cares for it from now on. `None`: the table was closed
    /// meanwhile, and nobody could settle it.
    pub fn lead(
        &self,
        place: LeadPlace<'_>,
        asking: &Asking,
        (token, group): (Token, u64),
        (grant, duties): (Grant, LeadDuties),
        sent: Moment,
    ) -> Option<Led> {
        let lead = HeldLead::new(asking, token, group, grant, duties);
        let (given, taken_over) = (lead.given_as(group), lead.taken_over);
        let max_lead = self.config.heartbeat.then_some(self.config.max_lead);
        if !place.take(group, lead, sent, max_lead) {
            return None;
        }
        self.count_lead(given.attempt, taken_over);
        Some(given)
    }

    /// What a caller is given. (Leads are counted when they are granted.)
    pub fn count(&self, outcome: &Result<Begun, Error>) {
        let tally = &self.tally;
        match outcome {
            Ok(Begun::Shared(_)) => up(&tally.shared),
            Ok(Begun::Replayed(_)) => up(&tally.replayed),
            Ok(Begun::Bypass) => up(&tally.bypassed),
            Err(error) if error.kind() == ErrorKind::Timeout => up(&tally.timeouts),
            Ok(Begun::Lead(_)) | Err(_) => {}
        }
    }

    pub(super) fn count_lead(&self, attempt: u32, taken_over: bool) {
        up(&self.tally.leads);
        if taken_over {
            up(&self.tally.takeovers);
            log::warn!(
                target: "onceflight",
                "a caller took over from a leader that was lost, or failed; this is attempt {attempt}, and an earlier one may have taken effect"
            );
        } else if attempt > 1 {
            up(&self.tally.promotions);
        }
    }

    /// How many wait in this process for what a lead settles. None, if it is over.
    pub fn followers(&self, lead: u64) -> usize {
        if self.forked() {
            return 0;
        }
        let group = self.book.led(lead).ok().and_then(|lead| lead.group);
        group.map_or(0, |group| self.callers.followers(group))
    }
}

/// A lead needs care: see `renew.rs`.
impl OnAlarm for HeldLeads {
    fn ring(self: Arc<Self>) {
        for (number, key) in self.renew_together(self.book.take_due()) {
            let me = Arc::clone(&self);
            self.pool.run(Lane::Renew(self.store.server_of(&key)), move || me.care_for(number));
        }
    }
}
