//! Callers that don't block. The threads of the table take the steps of their [`ClaimAttempt`]s for them.
//!
//! | phase | what it means | what comes next |
//! |-|-|-|
//! | `Queued` | a thread will take the next steps | `Stepping` |
//! | `Stepping` | a thread has the attempt, and takes steps | `Told`, if they lead to an outcome; otherwise `Waiting`, or `Queued` if it was woken meanwhile |
//! | `Waiting` | there is nothing to do for now | `Queued`, when its waker is called or its time has come |
//! | `Told` | the outcome is there, and the caller hasn't read it | `Over`. A lead that it doesn't read in time passes on: `Queued` |
//! | `Over` | the caller has read the outcome, or has gone | |
//!
//! A caller gets its error at its deadline, or when the table closes, even if the store hangs. What the store answers later is dropped, or
//! passed on. If nobody is known to lead at the deadline, "in progress" would be untrue. Then the store has [a moment more](A_MOMENT), as
//! in a call that blocks.
//!
//! Lock order: a begin → the pool, a lock of the groups, or the list of those that wait. A waker is called with none of them held.

use std::mem;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::attempt::{A_MOMENT, ClaimAttempt};
use crate::error::{Error, ErrorKind};
use crate::idempotency::callers::{Asking, Begun};
use crate::idempotency::pool::{Lane, OnAlarm, PoolAlarm};
use crate::idempotency::table::{PendingCaller, StoreTable};
use crate::platform::clock::{self, FOREVER, Moment, NEVER, from_now};
use crate::platform::signals::survive;
use crate::platform::sync::{Mutex, MutexGuard};
use crate::table::internal::Waker;

/// A begin whose outcome arrives on a queue. Dropping it leaves; a lead that wasn't read passes on.
pub(crate) struct PendingBegin(Arc<SharedBegin>);

struct SharedBegin {
    shared: Arc<StoreTable>,
    asking: Asking,
    /// The caller's own deadline.
    until: Moment,
    alarm: PoolAlarm,
    state: Mutex<BeginState>,
    /// Called once there is an outcome.
    queue_waker: Arc<dyn Waker>,
}

struct BeginState {
    phase: BeginPhase,
    /// When the alarm rings.
    alarm_at: Moment,
    /// Whether the caller's time is up, and the store has a moment more for its answer.
    has_extra_time: bool,
}

enum BeginPhase {
    Queued {
        attempt: ClaimAttempt,
        /// If no thread has taken it by then, and the store fails, it needn't be asked once more.
        late_from: Moment,
    },
    Stepping {
        /// Whether another process was known to lead when the thread began.
        watches: bool,
        is_woken: bool,
    },
    Waiting(ClaimAttempt),
    Told(Result<Begun, Error>),
    Over,
}

/// Called by what the attempt waits for.
struct WakeBegin(Weak<SharedBegin>);

impl Waker for WakeBegin {
    fn wake(&self) {
        if let Some(begin) = self.0.upgrade() {
            begin.queue(&mut begin.state.lock());
        }
    }
}

impl PendingBegin {
    /// Begins, with no I/O on this thread.
    pub fn begin(
        shared: &Arc<StoreTable>,
        mut asking: Asking,
        queue_waker: Arc<dyn Waker>,
    ) -> Result<Self, Error> {
        shared.check_fork()?;
        if asking.thread == 0 {
            asking.thread = crate::platform::thread::mark_for_others();
        }
        // A caller that doesn't wait isn't cut short: it has one look.
        let until = if asking.timeout.is_zero() { NEVER } else { from_now(asking.timeout) };
        let shared = Arc::clone(shared);
        shared.start()?;
        let begin = Arc::new_cyclic(|me: &Weak<SharedBegin>| {
            let alarm = PoolAlarm::new(&shared.pool, Weak::clone(me) as Weak<dyn OnAlarm>);
            let phase = BeginPhase::Over;
            let state = Mutex::new(BeginState { phase, alarm_at: NEVER, has_extra_time: false });
            SharedBegin { shared, asking, until, alarm, state, queue_waker }
        });
        // A table that closes meanwhile waits for this lock, and then tells this caller, too.
        let mut state = begin.state.lock();
        begin.enter()?;
        begin.start(&mut state, begin.asking.timeout);
        drop(state);
        Ok(Self(begin))
    }

    /// Whether there is an outcome to read.
    pub fn is_told(&self) -> bool {
        matches!(self.0.state.lock().phase, BeginPhase::Told(_))
    }

    /// The outcome, once.
    pub fn poll(&mut self) -> Option<Result<Begun, Error>> {
        if let Err(error) = self.0.shared.check_fork() {
            return Some(Err(error));
        }
        let mut state = self.0.state.lock();
        let outcome = state.take_outcome()?;
        if let Ok(Begun::Lead(led)) = &outcome
            && !self.0.shared.is_live(led.number)
        {
            // It was lost while it stood unread: overtaken, evicted. As if it had never been offered.
            self.0.start_again(&mut state);
            return None;
        }
        drop(state);
        self.0.shared.count(&outcome);
        Some(outcome)
    }
}

impl Drop for PendingBegin {
    fn drop(&mut self) {
        if self.0.shared.forked() {
            mem::forget(Arc::clone(&self.0));
            return;
        }
        let mut state = self.0.state.lock();
        let left = mem::replace(&mut state.phase, BeginPhase::Over);
        self.0.ring_at(&mut state, NEVER);
        drop(state);
        self.0.discard(left);
        if let Some(callers) = &mut *self.0.shared.pending.lock() {
            callers.remove(&self.0.alarm.number);
        }
    }
}

impl PendingCaller for SharedBegin {
    fn close(self: Arc<Self>) {
        self.tell(self.state.lock(), ErrorKind::Closed.into());
    }
}

impl BeginState {
    fn take_outcome(&mut self) -> Option<Result<Begun, Error>> {
        match mem::replace(&mut self.phase, BeginPhase::Over) {
            BeginPhase::Told(outcome) => Some(outcome),
            phase => {
                self.phase = phase;
                None
            }
        }
    }
}

impl SharedBegin {
    /// One more, if there is room for it.
    fn enter(self: &Arc<Self>) -> Result<(), Error> {
        let config = &self.shared.config;
        let most = config.max_in_flight.saturating_add(config.max_waiters);
        let mut pending = self.shared.pending.lock();
        let Some(callers) = &mut *pending else { return Err(ErrorKind::Closed.into()) };
        if callers.len() >= most {
            let why = format!(
                "{most} callers wait, as many as max_in_flight and max_waiters allow together; raise them, or try again later"
            );
            return Err(Error::new(ErrorKind::Overloaded, why));
        }
        callers.insert(self.alarm.number, Arc::downgrade(self) as Weak<dyn PendingCaller>);
        Ok(())
    }

    fn start(self: &Arc<Self>, state: &mut BeginState, timeout: Duration) {
        let asking = Asking { timeout, ..self.asking.clone() };
        let waker = Arc::new(WakeBegin(Arc::downgrade(self)));
        state.phase = BeginPhase::Waiting(ClaimAttempt::new(&self.shared, asking, Some(waker)));
        state.has_extra_time = false;
        self.ring_at(state, self.until);
        self.queue(state);
    }

    fn start_again(self: &Arc<Self>, state: &mut BeginState) {
        let left = clock::left_until(self.until);
        self.start(state, if self.until == NEVER { self.asking.timeout } else { left });
    }

    fn queue(self: &Arc<Self>, state: &mut BeginState) {
        state.phase = match mem::replace(&mut state.phase, BeginPhase::Over) {
            BeginPhase::Waiting(attempt) => {
                let late_from = from_now(self.shared.config.store_timeout);
                let lane = if attempt.is_answered() { Lane::Answer } else { Lane::Ask };
                let me = Arc::clone(self);
                self.shared.pool.run(lane, move || me.take_steps());
                BeginPhase::Queued { attempt, late_from }
            }
            BeginPhase::Stepping { watches, .. } => {
                BeginPhase::Stepping { watches, is_woken: true }
            }
            phase => phase,
        };
    }

    /// A thread of the table does this.
    fn take_steps(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let (mut attempt, late_from) = match mem::replace(&mut state.phase, BeginPhase::Over) {
            BeginPhase::Queued { attempt, late_from } => (attempt, late_from),
            phase => return state.phase = phase,
        };
        if clock::passed(late_from) && self.shared.health.is_away_for(Duration::ZERO) {
            state.phase = BeginPhase::Waiting(attempt);
            let why = "others have waited for the store until their deadlines; check the store, or try again later";
            return self.tell(state, Error::store(why));
        }
        state.phase = BeginPhase::Stepping { watches: attempt.watches(), is_woken: false };
        drop(state);
        let stepped = survive(|| attempt.step());
        let outcome = stepped.unwrap_or_else(|| Some(Err(Error::store("the store panicked"))));
        let mut state = self.state.lock();
        let BeginPhase::Stepping { is_woken, .. } = state.phase else {
            // Its caller has gone, or was told something else.
            drop(state);
            return self.discard(outcome.map_or(BeginPhase::Waiting(attempt), BeginPhase::Told));
        };
        let Some(outcome) = outcome else {
            self.ring_at(&mut state, attempt.next_look().min(self.until));
            state.phase = BeginPhase::Waiting(attempt);
            if is_woken {
                self.queue(&mut state);
            }
            return;
        };
        let is_lead = matches!(outcome, Ok(Begun::Lead(_)));
        let offer = if is_lead { self.shared.config.offer } else { FOREVER };
        self.ring_at(&mut state, from_now(offer));
        state.phase = BeginPhase::Told(outcome);
        drop(state);
        self.queue_waker.wake();
    }

    /// Sets the alarm for that time, and for no other.
    fn ring_at(&self, state: &mut BeginState, at: Moment) {
        if mem::replace(&mut state.alarm_at, at) != at {
            self.alarm.ring_at(at);
        }
    }

    /// Drops what nobody will take. A thread passes a lead on, since that is a call to the store. That nothing has happened is noted at once: the
    /// table may end before.
    fn discard(&self, left: BeginPhase) {
        if let BeginPhase::Told(Ok(Begun::Lead(led))) = left {
            let shared = Arc::clone(&self.shared);
            shared.book.ends(led.number, true);
            self.shared.pool.run(Lane::Settle, move || shared.pass(led.number));
        }
    }

    /// The caller's time is up.
    fn end_wait(self: &Arc<Self>, mut state: MutexGuard<'_, BeginState>) {
        let (others_lead, asks) = match &state.phase {
            BeginPhase::Queued { attempt, .. } | BeginPhase::Waiting(attempt) => {
                (attempt.waits_for_others(), false)
            }
            BeginPhase::Stepping { watches, .. } => (*watches, true),
            BeginPhase::Told(_) | BeginPhase::Over => return,
        };
        let error = if others_lead {
            ErrorKind::Timeout.into()
        } else if !mem::replace(&mut state.has_extra_time, true) {
            return self.ring_at(&mut state, from_now(2 * A_MOMENT));
        } else if asks {
            Error::store("the store hasn't answered in time; check it, or try again later")
        } else {
            let why = "all threads of the table wait for the store; try again later";
            Error::new(ErrorKind::Overloaded, why)
        };
        self.tell(state, error);
    }

    /// An outcome that the store has no say in.
    fn tell(&self, mut state: MutexGuard<'_, BeginState>, error: Error) {
        if let BeginPhase::Told(
            Ok(Begun::Shared(_) | Begun::Replayed(_) | Begun::Bypass) | Err(_),
        )
        | BeginPhase::Over = state.phase
        {
            return;
        }
        let left = mem::replace(&mut state.phase, BeginPhase::Told(Err(error)));
        drop(state);
        self.discard(left);
        self.queue_waker.wake();
    }
}

impl OnAlarm for SharedBegin {
    /// The time has come that was set: its deadline, a look at the store, or a lead that nobody reads.
    fn ring(self: Arc<Self>) {
        let mut state = self.state.lock();
        if !clock::passed(state.alarm_at) {
            return; // Set anew meanwhile.
        }
        state.alarm_at = NEVER;
        let is_late = clock::passed(self.until);
        match &state.phase {
            BeginPhase::Told(Ok(Begun::Lead(_))) if is_late || self.asking.timeout.is_zero() => {
                let why =
                    "the lead was offered to this caller, who didn't take it in time; begin again";
                self.tell(state, Error::new(ErrorKind::Timeout, why));
            }
            // It goes to the back of the line: whoever waits, here or elsewhere, comes first.
            BeginPhase::Told(Ok(Begun::Lead(_))) => {
                let left = mem::replace(&mut state.phase, BeginPhase::Over);
                self.discard(left);
                self.start_again(&mut state);
            }
            BeginPhase::Told(_) | BeginPhase::Over => {}
            _ if is_late => self.end_wait(state),
            _ => {
                // The deadline rings also if the thread hangs.
                self.ring_at(&mut state, self.until);
                self.queue(&mut state);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::idempotency::IdempotencyTable;
    use crate::idempotency::bell::Bell;
    use crate::store::MemoryStore;

    #[test]
    fn who_is_one_too_many_learns_of_how_many() {
        let table = IdempotencyTable::builder().max_in_flight(1).max_waiters(1);
        let table = table.over(Arc::new(MemoryStore::new())).unwrap();
        let begin = || {
            let asking = table.request("k").asking().unwrap();
            PendingBegin::begin(&table.shared, asking, Arc::new(Bell::default()))
        };
        let entered = [(); 3].map(|()| begin().map(drop).and(Ok(())));
        assert_eq!(entered, [Ok(()), Ok(()), Ok(())], "who leaves makes room");
        let _all = [begin().unwrap(), begin().unwrap()];
        let error = begin().map(drop).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Overloaded);
        assert!(error.to_string().starts_with("2 callers wait"), "{error}");
    }
}
