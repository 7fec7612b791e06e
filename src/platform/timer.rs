//! Alarms: what must happen at a time though nobody calls.
//!
//! A lease that passes while followers wait, the deadline of a follower that doesn't block, an
//! offered lead that nobody picks up, responses past their window, waits that take long. Blocked threads need no alarm
//! for their deadlines: each wakes itself.
//!
//! The threads here serve all tables of the process. They start with the first alarm, and end with the last table.
//!
//! | kind | its threads run | so there are |
//! |-|-|-|
//! | `Transition` | code of this library, and wakers of asynchronous runtimes | one |
//! | `Reaping` | destructors of expired values, and the logger, which are code of users | one more than run destructors, up to 8 |
//!
//! The threads for destructors may have something to do although the last table is gone: a program that ends in good order waits for
//! them, or a file that a destructor writes would be cut off.
//!
//! If the system has no thread to give, the next alarm tries again, and so does every follower that blocks. Until one
//! succeeds, those followers ring the alarms themselves.
//!
//! Lock order: the lock of the alarms → the list of those whose destructors run. Neither is held while an alarm rings.

use crate::platform::clock::{self, Moment, Span};
use crate::platform::sync::{Condvar, Mutex};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

/// What rings. Times and names only: a table looks up what they mean when it is told, and an alarm
/// for something that has changed since finds nothing to do.
#[derive(Debug, Clone)]
pub(crate) enum Alarm {
    /// The lease of lead `id` may have ended, or an offer to that follower.
    Flight { hash: u32, id: u64 },
    /// The time of a follower is up that no thread blocks for. Its number is read under the lock of its shard, since it may
    /// have changed.
    Deadline { hash: u32, id: Arc<std::sync::atomic::AtomicU64> },
    /// Something that was kept has expired.
    Expiry,
    /// A wait may have taken long enough to be logged.
    LongWaits,
}

/// What an alarm is for. Called with no lock held.
pub(crate) trait Alarmed: Send + Sync {
    fn ring(&self, alarm: Alarm);
}

/// Names a set alarm, to cancel it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AlarmKey(Moment, u64);

impl AlarmKey {
    pub(crate) fn at(self) -> Moment {
        self.0
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum AlarmKind {
    Transition,
    Reaping,
}

/// A book of alarms, and the thread that rings them.
pub(crate) struct Timer(Arc<Book>);

struct Book {
    /// Of forks: another generation's has no thread here.
    generation: u64,
    kind: AlarmKind,
    page: Mutex<Page>,
    changed: Condvar,
    /// Whether there are alarms, and the thread for them couldn't be started.
    lacks_thread: AtomicBool,
}

#[derive(Default)]
struct Page {
    alarms: BTreeMap<AlarmKey, (Weak<dyn Alarmed>, Alarm)>,
    next: u64,
    /// The first is started by the first alarm: most tables never set one.
    threads: usize,
    /// Those that wait for an alarm to be due.
    idle: usize,
    stopped: bool,
}

/// So many threads run destructors at once.
const MOST: usize = 8;

/// How often a follower that blocks tries to start the thread that is missing.
const RETRY: Span = 1_000_000_000;

impl Timer {
    fn new(kind: AlarmKind) -> Self {
        Self(Arc::new(Book {
            generation: crate::platform::fork::generation(),
            kind,
            page: Mutex::default(),
            changed: Condvar::default(),
            lacks_thread: AtomicBool::new(false),
        }))
    }

    /// Rings `alarm` at `whom` as soon as it can after `at`.
    pub(crate) fn set(&self, at: Moment, whom: Weak<dyn Alarmed>, alarm: Alarm) -> AlarmKey {
        let mut page = self.0.page.lock();
        page.next += 1;
        let key = AlarmKey(at, page.next);
        let first = page.alarms.first_key_value().is_none_or(|(earliest, _)| key < *earliest);
        page.alarms.insert(key, (whom, alarm));
        self.0.ensure_thread(&mut page);
        drop(page);
        if first {
            self.0.changed.notify_one();
        }
        key
    }

    /// Called by a follower before it blocks until `deadline`. Returns when it has to call this again: before that,
    /// unless a thread rings the alarms.
    pub(crate) fn before_wait(&self, deadline: Moment) -> Moment {
        if !self.0.lacks_thread.load(Ordering::Relaxed) {
            return deadline;
        }
        self.0.ensure_thread(&mut self.0.page.lock());
        if !self.0.lacks_thread.load(Ordering::Relaxed) {
            return deadline;
        }
        let next = self.0.ring_due().unwrap_or(deadline);
        deadline.min(next).min(clock::after(RETRY))
    }

    /// The alarm won't ring; unless it is ringing now.
    pub(crate) fn cancel(&self, key: AlarmKey) {
        let cancelled = self.0.page.lock().alarms.remove(&key);
        drop(cancelled);
    }

    /// Rings what is due, in order of time. Answers when the next one is.
    #[cfg_attr(not(onceflight_shuttle), allow(dead_code))]
    pub(crate) fn ring_due(&self) -> Option<Moment> {
        self.0.ring_due()
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        // Not joined: the reaper may be inside a user's destructor that waits for this thread.
        self.0.page.lock().stopped = true;
        self.0.changed.notify_all();
    }
}

impl Book {
    fn ensure_thread(self: &Arc<Self>, page: &mut Page) {
        if page.threads == 0 {
            page.threads = usize::from(start(Arc::clone(self)));
            self.lacks_thread.store(page.threads == 0, Ordering::Relaxed);
        }
    }

    /// Has another thread wait for alarms while this one runs destructors, which may take long.
    fn keep_watched(self: &Arc<Self>, page: &mut Page) {
        if page.idle == 0 && matches!(self.kind, AlarmKind::Reaping) && page.threads < MOST {
            page.threads += usize::from(start(Arc::clone(self)));
        }
    }

    fn ring_due(&self) -> Option<Moment> {
        loop {
            let mut page = self.page.lock();
            let entry = page.alarms.first_entry()?;
            let at = entry.key().0;
            if clock::now() < at {
                return Some(at);
            }
            let (whom, alarm) = entry.remove();
            drop(page);
            if let Some(whom) = whom.upgrade() {
                whom.ring(alarm);
            }
        }
    }
}

#[cfg(not(onceflight_shuttle))]
mod service {
    use super::{AlarmKind, Alarmed, Arc, Book, Span, Timer, Weak};
    use crate::error::{Error, ErrorKind};
    use crate::platform::clock::{self, Moment, NEVER};
    use crate::platform::sync::{Condvar, StaticMutex, static_mutex};
    use crate::platform::{exit, signals};
    use std::cell::Cell;
    use std::sync::atomic::{AtomicBool, Ordering};

    /// How long a thread waits for an alarm that another one waits for, too.
    const REST: Span = 10_000_000_000;

    static TRANSITION: StaticMutex<Weak<Timer>> = static_mutex!(Weak::new());
    static REAPING: StaticMutex<Weak<Timer>> = static_mutex!(Weak::new());

    /// Whose destructors run on threads of the library.
    struct Ringing {
        /// The addresses of those whom the alarms were for.
        at: Vec<usize>,
        /// The process ends, so no more destructors begin: what they use may be gone.
        ended: bool,
    }

    static RINGING: StaticMutex<Ringing> = static_mutex!(Ringing { at: Vec::new(), ended: false });
    static RANG: Condvar = Condvar::new();
    /// Whether the process waits for them before it ends.
    static AWAITED: AtomicBool = AtomicBool::new(false);

    thread_local! {
        static RUNS_DESTRUCTORS: Cell<bool> = const { Cell::new(false) };
    }

    fn address(of: &Weak<dyn Alarmed>) -> usize {
        of.as_ptr().addr()
    }

    /// `false`: the alarm mustn't ring any more.
    fn begin(kind: AlarmKind, whom: &Weak<dyn Alarmed>) -> bool {
        if matches!(kind, AlarmKind::Transition) {
            return true;
        }
        let mut ringing = RINGING.lock();
        if !ringing.ended {
            ringing.at.push(address(whom));
        }
        !ringing.ended
    }

    fn end(kind: AlarmKind, whom: &Weak<dyn Alarmed>) {
        if matches!(kind, AlarmKind::Reaping) {
            let mut ringing = RINGING.lock();
            let found = ringing.at.iter().position(|at| *at == address(whom));
            found.map(|at| ringing.at.swap_remove(at));
            RANG.notify_all();
        }
    }

    /// Waits until all destructors have ended that run on threads of the library, for the one at that address or for anybody.
    ///
    /// # Errors
    /// `Timeout`. `WouldDeadlock`: this is such a thread.
    pub(crate) fn wait_while_ringing(whom: Option<usize>, until: Moment) -> Result<(), Error> {
        if RUNS_DESTRUCTORS.get() {
            return Err(ErrorKind::WouldDeadlock.into());
        }
        let mut ringing = RINGING.lock();
        ringing.ended |= whom.is_none();
        while ringing.at.iter().any(|at| whom.is_none_or(|whom| whom == *at)) {
            if clock::passed(until) {
                return Err(ErrorKind::Timeout.into());
            }
            ringing = RANG.wait(ringing, until);
        }
        Ok(())
    }

    /// How long a process that ends waits for destructors. One may need what the thread has that calls `exit`.
    const PATIENCE: Span = 8_000_000_000;

    extern "C" fn at_exit() {
        if wait_while_ringing(None, clock::after(PATIENCE)).is_err() {
            log::warn!(target: "onceflight", "the process ends in the midst of a destructor, which has taken more than 8 seconds");
        }
        crate::platform::sanitizer::acquire();
    }

    impl Timer {
        /// The process's timer of that kind.
        pub(crate) fn shared(kind: AlarmKind) -> Arc<Self> {
            let mut shared = match kind {
                AlarmKind::Transition => TRANSITION.lock(),
                AlarmKind::Reaping => REAPING.lock(),
            };
            // The locks of generations take turns, so it may be an old one's.
            let ours =
                |timer: &Arc<Self>| timer.0.generation == crate::platform::fork::generation();
            shared.upgrade().filter(ours).unwrap_or_else(|| {
                let timer = Arc::new(Self::new(kind));
                *shared = Arc::downgrade(&timer);
                timer
            })
        }
    }

    /// Out of threads is no reason to fail the caller. Until there is one, leases are also looked at by every begin,
    /// and expiry by every look-up.
    pub(super) fn start(book: Arc<Book>) -> bool {
        let name = match book.kind {
            AlarmKind::Transition => "onceflight-timer",
            AlarmKind::Reaping => "onceflight-reap",
        };
        if matches!(book.kind, AlarmKind::Reaping) && !AWAITED.swap(true, Ordering::Relaxed) {
            exit::first(at_exit);
        }
        signals::spawn(name, move || serve(&book)).is_ok()
    }

    fn serve(book: &Arc<Book>) {
        RUNS_DESTRUCTORS.set(matches!(book.kind, AlarmKind::Reaping));
        let mut page = book.page.lock();
        while !page.stopped {
            let next = page.alarms.first_key_value().map_or(NEVER, |(key, _)| key.0);
            if clock::passed(next)
                && let Some((_, (whom, alarm))) = page.alarms.pop_first()
            {
                if !begin(book.kind, &whom) {
                    break;
                }
                book.keep_watched(&mut page);
                drop(page);
                // A panic in a destructor of a user must not end the timer of all tables.
                let ring = || whom.upgrade().map(|whom| whom.ring(alarm));
                let _ = signals::survive(ring);
                end(book.kind, &whom);
                page = book.page.lock();
            } else {
                page.idle += 1;
                // One thread stays; another one goes if there is nothing to do for it.
                let until = if page.idle > 1 { clock::after(REST) } else { NEVER };
                page = book.changed.wait(page, next.min(until));
                page.idle -= 1;
                if page.idle > 0 && clock::passed(until) {
                    // It may have been woken for an alarm that is the other's now.
                    book.changed.notify_one();
                    break;
                }
            }
        }
        page.threads -= 1;
    }
}

#[cfg(onceflight_shuttle)]
mod service {
    use super::{AlarmKind, Arc, Book, Timer};

    impl Timer {
        /// A timer of the table's own, so that one execution leaves nothing to the next. The model
        /// rings it by hand.
        pub(crate) fn shared(kind: AlarmKind) -> Arc<Self> {
            Arc::new(Self::new(kind))
        }
    }

    pub(super) fn start(_book: Arc<Book>) -> bool {
        true
    }
}

use service::start;
#[cfg(not(onceflight_shuttle))]
pub(crate) use service::wait_while_ringing;

#[cfg(all(test, not(onceflight_shuttle)))]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;
    use crate::platform::clock::NEVER;
    use crate::platform::signals::refused;

    #[derive(Default)]
    struct Bell(AtomicUsize);

    impl Alarmed for Bell {
        fn ring(&self, _: Alarm) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Catches alarms that never ring because the system had no thread to give when the first was set.
    #[test]
    fn those_who_wait_ring_until_a_thread_can_be_started() {
        let (timer, bell) = (Timer::new(AlarmKind::Transition), Arc::new(Bell::default()));
        let set = || {
            let whom = Arc::downgrade(&bell) as Weak<dyn Alarmed>;
            timer.set(clock::now(), whom, Alarm::Expiry);
        };
        refused::set(Some("onceflight-timer"));
        set();
        assert_eq!(0, bell.0.load(Ordering::Relaxed));
        assert!(timer.before_wait(NEVER) <= clock::after(RETRY), "it comes back to try again");
        assert_eq!(1, bell.0.load(Ordering::Relaxed));
        refused::set(None);
        assert_eq!(NEVER, timer.before_wait(NEVER), "there is a thread");
    }
}
