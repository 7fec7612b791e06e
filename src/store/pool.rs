//! Connections that threads take turns with: opened when first needed, at most so many, handed out in
//! the order of asking.
//!
//! | a place is | by |
//! |-|-|
//! | free | the start; the return of one while nobody waits |
//! | taken, with a connection that lay idle or a new one | `get` |
//! | handed on to whoever has waited longest | the return of one while somebody waits |
//! | shut, until the first in line tries it again | a server that is full; the end of a turn |
//!
//! Invariants: there are `max` places, free, taken or shut, and a connection lies idle only if its place is
//! free or was handed on a moment ago. While somebody waits no place is free, so nobody overtakes.
//! Whoever isn't in line any more has been handed a place. Nothing is opened or closed under the lock.
//!
//! Lock order: the pool's is taken before the timer's.
//!
//! A firewall or a NAT may forget a connection without a word to either end. What is sent over it then gets no
//! answer, as if the server were slow. So a connection that was used before is doubted: it has a second to say
//! something, and the rest of the time is a new one's.
//!
//! A full server is no failure: callers share the connections that there are. And other processes need one, too. So a connection that
//! took one of the server's last places has a *turn*, and is closed after it. These places go round among all processes. While the
//! line of a full server moves, the time that a caller stands in it doesn't count.
//!
//! A table's purges use a connection about as often as an idle one is closed. So they count as no use: else an idle process would
//! keep one for ever.
//!
//! In the child of a fork nothing here is used, closed or freed: the connections are the parent's, and
//! another thread may have held the lock.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::mem;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::owned::Owned;
#[cfg(feature = "servers")]
use super::stream::put_off;
use crate::error::Error;
use crate::platform::clock::{self, Moment, NEVER, from_now};
use crate::platform::sync::{Condvar, Mutex, MutexGuard};
use crate::platform::timer::{Alarm, AlarmKind, Alarmed, Timer};

/// How many connections a store has at most, if nothing else is said.
pub(crate) const MAX_CONNECTIONS: usize = 16;

/// How long a connection is kept at least after a use that doesn't count: the next purge may come at once.
const BRIEFLY: Duration = Duration::from_secs(1);

/// A turn lasts so long, or four times as long as its connection took to open.
const TURN: Duration = Duration::from_millis(250);

/// How long a full server is left alone by a pool that has connections; and by one that has none, up to three times as long.
const SELDOM: Duration = Duration::from_secs(1);
const SOON: Duration = Duration::from_millis(20);

/// What is lent.
pub(crate) trait Lent: Send + 'static {
    /// How long one may lie idle before it is closed; `None`: for ever.
    const IDLE: Option<Duration> = Some(Duration::from_secs(60));

    /// It has served before, so it may have been forgotten meanwhile: a call fails once it has been silent for a second. (A
    /// [`Stream`](super::stream) knows that by itself.)
    fn doubt(&mut self) {}

    /// Whether it can be lent again.
    fn lasts(&self) -> bool {
        true
    }

    /// How many more connections the server had room for when this one was opened. `None`: it doesn't tell.
    fn room(&self) -> Option<i64> {
        None
    }
}

/// Whether it took one of the server's last eight places.
fn is_scarce(connection: &impl Lent) -> bool {
    connection.room().is_some_and(|room| room < 8)
}

/// A connection that is kept for news, if the server can spare it. Without one, callers look for themselves.
#[cfg(any(feature = "mysql", feature = "postgres", feature = "redis"))]
pub(crate) fn spare<C: Lent>(connection: C) -> Result<C, Error> {
    if is_scarce(&connection) {
        return Err(Error::full("the server has no connection to spare for notifications"));
    }
    Ok(connection)
}

/// Opens a connection until a deadline.
type Open<C> = dyn Fn(Instant) -> Result<C, Error> + Send + Sync;

/// Lends connections `C`, one thread each.
pub(crate) struct Pool<C: Lent> {
    state: Owned<Arc<Mutex<State<C>>>>,
    open: Box<Open<C>>,
}

struct State<C> {
    max: usize,
    free: usize,
    shut: usize,
    /// When the first in line may try a place that is shut.
    try_at: Moment,
    /// What the server said when it was full, and until when it counts as full.
    refusal: Option<(Error, Moment)>,
    /// When a caller in line last got a connection while places were shut.
    moved_at: Moment,
    /// The one used last is used next, so what a burst needed grows old in front.
    idle: Vec<Idle<C>>,
    /// Those who wait, the first in front.
    line: VecDeque<Arc<Condvar>>,
    timer: Arc<Timer>,
    /// For alarms: this state, with its lock.
    this: Weak<dyn Alarmed>,
    /// When the next one rings: for the first that is idle, or for one that was.
    alarm_at: Moment,
}

struct Idle<C> {
    connection: C,
    /// When it is closed.
    until: Moment,
    /// When its turn ends, if it has one.
    turn_ends: Moment,
}

/// Why a call over a connection has no result.
pub(crate) enum ConnectionFailure {
    /// The connection is of no use any more: lost, or cut off in the middle of an answer.
    Broken(Error),
    /// The server said no, and its connection is as good as before.
    Refused(Error),
}

impl From<ConnectionFailure> for Error {
    fn from(failure: ConnectionFailure) -> Self {
        let (ConnectionFailure::Broken(error) | ConnectionFailure::Refused(error)) = failure;
        error
    }
}

impl<C: Lent> Pool<C> {
    /// An empty one of at most `max` connections (at least one).
    pub(crate) fn new(
        max: usize,
        open: impl Fn(Instant) -> Result<C, Error> + Send + Sync + 'static,
    ) -> Self {
        let state = Arc::new_cyclic(|this: &Weak<Mutex<State<C>>>| {
            Mutex::new(State {
                max: max.max(1),
                free: max.max(1),
                shut: 0,
                try_at: 0,
                refusal: None,
                moved_at: 0,
                idle: Vec::new(),
                line: VecDeque::new(),
                timer: Timer::shared(AlarmKind::Reaping),
                this: Weak::<Mutex<State<C>>>::clone(this),
                alarm_at: NEVER,
            })
        });
        Self { state: Owned::new(state), open: Box::new(open) }
    }

    /// Changes how many there may be. Nobody has one now, or there would be another borrow.
    pub(crate) fn set_max(&mut self, max: usize) {
        let mut state = self.state.lock();
        (state.max, state.free, state.shut) = (max.max(1), max.max(1), 0);
    }

    /// A connection for this thread alone, as soon as there is one.
    ///
    /// # Errors
    /// [`Store`](crate::ErrorKind::Store): all were in use, or the server was full, until `deadline`; or a new one can't be opened.
    /// [`Forked`](crate::ErrorKind::Forked).
    pub(crate) fn get(&self, deadline: Instant) -> Result<Pooled<'_, C>, Error> {
        self.check_fork()?;
        let idle = Self::take_place(self.state.lock(), deadline, false)?;
        // From here on the place is given back whatever happens.
        let mut pooled = Pooled::new(self);
        pooled.fill(idle, deadline)?;
        Ok(pooled)
    }

    /// Opens a connection that the pool doesn't know. So it starts no thread, as the process may fork yet.
    pub(crate) fn open_aside(&self, deadline: Instant) -> Result<C, Error> {
        (self.open)(deadline)
    }

    /// Has `act` talk to the server. A connection that breaks is replaced, and `act` called once more
    /// if there is time: connections die while they lie idle (the server was restarted, or a firewall forgot them), and
    /// that shows only in use. So what `act` does must bear being done twice.
    pub(crate) fn with<T>(
        &self,
        deadline: Instant,
        act: impl FnMut(&mut C) -> Result<T, ConnectionFailure>,
    ) -> Result<T, Error> {
        Self::with_this(self.get(deadline)?, deadline, act)
    }

    /// The same, for what a table does by itself: the connection is closed as if it hadn't been used.
    pub(crate) fn with_uncounted<T>(
        &self,
        deadline: Instant,
        act: impl FnMut(&mut C) -> Result<T, ConnectionFailure>,
    ) -> Result<T, Error> {
        let mut connection = self.get(deadline)?;
        connection.counts = false;
        Self::with_this(connection, deadline, act)
    }

    fn with_this<T>(
        mut connection: Pooled<'_, C>,
        deadline: Instant,
        mut act: impl FnMut(&mut C) -> Result<T, ConnectionFailure>,
    ) -> Result<T, Error> {
        match act(&mut connection) {
            Ok(done) => return Ok(done),
            Err(ConnectionFailure::Refused(error)) => return Err(error),
            Err(ConnectionFailure::Broken(error)) if Instant::now() >= put_off(deadline) => {
                connection.broken();
                return Err(error);
            }
            Err(ConnectionFailure::Broken(_)) => {
                drop(connection.connection.take());
                connection.fill(None, deadline)?;
            }
        }
        act(&mut connection).map_err(|failure| {
            if matches!(failure, ConnectionFailure::Broken(_)) {
                connection.broken();
            }
            failure.into()
        })
    }

    /// Waits for a place, and takes an idle connection with it if there is one. `has_waited`: it had a place, which was shut.
    fn take_place(
        mut state: MutexGuard<'_, State<C>>,
        deadline: Instant,
        has_waited: bool,
    ) -> Result<Option<Idle<C>>, Error> {
        if state.free > 0 {
            state.free -= 1;
            return Ok(state.idle.pop());
        }
        let deadline = put_off(deadline);
        let (begun, patience) = (clock::now(), deadline.saturating_duration_since(Instant::now()));
        let bell = Arc::new(Condvar::default());
        let place = if has_waited { 0 } else { state.line.len() };
        state.line.insert(place, Arc::clone(&bell));
        while let Some(place) = state.line.iter().position(|other| Arc::ptr_eq(other, &bell)) {
            let until = begun.max(state.moved_at).saturating_add(clock::span(patience));
            let try_at = if place == 0 && state.shut > 0 { state.try_at } else { NEVER };
            if clock::passed(until) {
                state.line.remove(place);
                state.wake_first();
                return Err(match &state.refusal {
                    Some((error, _)) if state.shut > 0 => error.clone(),
                    _ => Error::store(
                        "all connections to the store were in use until the deadline; allow more with ?max_connections= in its URL, or allow more time",
                    ),
                });
            } else if clock::passed(try_at) {
                (state.shut, state.try_at) = (state.shut - 1, from_now(SELDOM));
                state.line.pop_front();
            } else {
                state = bell.wait(state, until.min(try_at));
            }
        }
        state.wake_first();
        #[cfg(feature = "servers")]
        if state.moved_at > begun {
            super::stream::put_off_until(deadline, Instant::now() + patience);
        }
        Ok(state.idle.pop())
    }

    /// Closes those that nobody uses. The next to come opens another.
    pub(crate) fn close_idle(&self) {
        let idle = mem::take(&mut self.state.lock().idle);
        drop(idle);
    }

    /// One that is open already, to be lent first. Its minute begins with the next that comes back: a process that has only
    /// opened a store may fork yet, and had better have no threads.
    pub(crate) fn keep(&self, connection: C) {
        // No thread would end its turn.
        if !is_scarce(&connection) {
            self.state.lock().keep(Idle { connection, until: idle_until::<C>(), turn_ends: NEVER });
        }
    }

    fn give_back(&self, idle: Option<Idle<C>>) {
        let mut state = self.state.lock();
        if let Some(mut idle) = idle {
            // A server that doesn't tell its room, such as a pooler, is known to be full only by its refusal.
            let is_full = state.refusal.as_ref().is_some_and(|(_, until)| !clock::passed(*until));
            if is_full && idle.connection.room().is_none() {
                idle.turn_ends = idle.turn_ends.min(from_now(TURN));
            }
            idle.until = idle.until.min(idle.turn_ends);
            state.keep(idle);
            state.set_alarm();
            if state.shut > 0 && !state.line.is_empty() {
                state.moved_at = clock::now();
            }
        }
        match state.line.pop_front() {
            Some(next) => next.notify_one(),
            None => state.free += 1,
        }
    }

    /// For what its owner does without a connection.
    ///
    /// # Errors
    /// [`Forked`](crate::ErrorKind::Forked): a parent process made this.
    pub(crate) fn check_fork(&self) -> Result<(), Error> {
        self.state.check_fork()
    }
}

impl<C> State<C> {
    /// So that the first is closed in time.
    fn set_alarm(&mut self) {
        if let Some(first) = self.idle.first().filter(|first| first.until < self.alarm_at) {
            self.timer.set(first.until, Weak::clone(&self.this), Alarm::Expiry);
            self.alarm_at = first.until;
        }
    }

    fn keep(&mut self, idle: Idle<C>) {
        let place = self.idle.partition_point(|other| other.until <= idle.until);
        self.idle.insert(place, idle);
    }

    /// Shuts a place that was taken, and the free ones that have no connection.
    fn shut(&mut self) {
        let empty = self.free.saturating_sub(self.idle.len());
        self.free -= empty;
        self.shut += empty + 1;
        // At random, or the same process would always be the first to find room.
        let soon = SOON + SOON * u32::from(RandomState::new().hash_one(()).to_le_bytes()[0]) / 128;
        self.try_at = from_now(if self.shut == self.max { soon } else { SELDOM });
        self.wake_first();
    }

    /// The first in line watches the time for the places that are shut.
    fn wake_first(&self) {
        if let Some(first) = self.line.front().filter(|_| self.shut > 0) {
            first.notify_one();
        }
    }
}

/// A file has no line to a server.
#[cfg(not(feature = "servers"))]
fn put_off(deadline: Instant) -> Instant {
    deadline
}

/// For one that is idle from now on.
fn idle_until<C: Lent>() -> Moment {
    C::IDLE.map_or(NEVER, |idle| clock::after(clock::span(idle)))
}

impl<C: Lent> Alarmed for Mutex<State<C>> {
    /// Closes what has been idle for too long.
    fn ring(&self, _: Alarm) {
        let mut state = self.lock();
        let now = clock::now();
        let old = state.idle.partition_point(|idle| idle.until <= now);
        let old: Vec<_> = state.idle.drain(..old).collect();
        if state.alarm_at <= now {
            state.alarm_at = NEVER;
        }
        state.set_alarm();
        drop(state);
        drop(old);
    }
}

/// A connection on loan; dropping it gives it back.
pub(crate) struct Pooled<'a, C: Lent> {
    pool: &'a Pool<C>,
    /// `None` only while it is being opened or given back.
    connection: Option<C>,
    /// Until when it might have been idle, had it not been lent. 0: it is new.
    until: Moment,
    turn_ends: Moment,
    /// Whether this is a use that keeps it open.
    counts: bool,
    /// False while it waits for another place, since the server was full.
    has_place: bool,
}

impl<'a, C: Lent> Pooled<'a, C> {
    /// A place that was taken, without a connection yet.
    fn new(pool: &'a Pool<C>) -> Self {
        Self { pool, connection: None, until: 0, turn_ends: NEVER, counts: true, has_place: true }
    }

    /// Gives back the place alone: the connection is closed.
    pub(crate) fn broken(mut self) {
        drop(self.connection.take());
    }

    fn idle_until(&self) -> Moment {
        if self.counts {
            idle_until::<C>()
        } else {
            clock::after(clock::span(BRIEFLY)).max(self.until)
        }
    }

    /// Takes the connection that lay idle, or opens one. While the server is full, it waits for either.
    fn fill(&mut self, mut idle: Option<Idle<C>>, deadline: Instant) -> Result<(), Error> {
        loop {
            if let Some(Idle { connection, until, turn_ends }) = idle {
                (self.until, self.turn_ends) = (until, turn_ends);
                self.connection.insert(connection).doubt();
                return Ok(());
            }
            let begun = Instant::now();
            match (self.pool.open)(put_off(deadline)) {
                Ok(new) => {
                    let has_turn = is_scarce(&new);
                    let turn = TURN.max(4 * begun.elapsed());
                    (self.until, self.turn_ends) =
                        (0, if has_turn { from_now(turn) } else { NEVER });
                    self.connection = Some(new);
                    if !has_turn {
                        // The server may have room for one more.
                        let mut state = self.pool.state.lock();
                        state.try_at = 0;
                        state.wake_first();
                    }
                    return Ok(());
                }
                Err(error) if error.is_full() => {
                    let mut state = self.pool.state.lock();
                    state.refusal = Some((error, from_now(SELDOM)));
                    state.shut();
                    self.has_place = false;
                    idle = Pool::take_place(state, deadline, true)?;
                    self.has_place = true;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

impl<C: Lent> Deref for Pooled<'_, C> {
    type Target = C;

    fn deref(&self) -> &C {
        self.connection.as_ref().expect("a loan has its connection until it ends")
    }
}

impl<C: Lent> DerefMut for Pooled<'_, C> {
    fn deref_mut(&mut self) -> &mut C {
        self.connection.as_mut().expect("a loan has its connection until it ends")
    }
}

impl<C: Lent> Drop for Pooled<'_, C> {
    fn drop(&mut self) {
        if self.pool.state.is_forked() {
            mem::forget(self.connection.take());
            return;
        }
        // After a panic nobody knows in the middle of what it is.
        if std::thread::panicking() || self.connection.as_ref().is_some_and(|it| !it.lasts()) {
            drop(self.connection.take());
        }
        if self.connection.is_some() && clock::passed(self.turn_ends) {
            // The pause that follows is the other processes' chance.
            drop(self.connection.take());
            self.pool.state.lock().shut();
        } else if self.has_place {
            let (until, turn_ends) = (self.idle_until(), self.turn_ends);
            let idle =
                self.connection.take().map(|connection| Idle { connection, until, turn_ends });
            self.pool.give_back(idle);
        }
    }
}

#[cfg(test)]
mod tests;
