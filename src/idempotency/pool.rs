//! The threads of a table, and the schedule that says when. It knows work and alarms, and nothing of tables.
//!
//! | lane | the work in it | places |
//! |-|-|-|
//! | `Renew` | heartbeats; a lane for each server of the store | 12 |
//! | `Settle` | what callers have left to the table | 16 |
//! | `Answer` | answers that are here, for callers that don't block | 16 |
//! | `Ask` | questions to the store, for callers that don't block | 16 |
//! | `Tidy` | purges, and leads that nobody holds any more | 1 |
//!
//! Any work may hang in the store. Since each lane has places of its own, it never holds up another lane. A free thread takes the
//! lanes in this order. A thread is started when there is work that no other is free for, and ends when it has been idle for a
//! while; one stays.
//!
//! Alarms ring on a thread that never calls the store. So a lease that ends, a caller's deadline and a table that closes are
//! noticed in time, whatever the store does.
//!
//! Lock order: this lock is a leaf. Work and alarms run without it.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::error::{Error, ErrorKind};
use crate::platform::clock::{self, Moment, NEVER, Span};
use crate::platform::signals::{self, survive};
use crate::platform::sync::{Condvar, Mutex};
use crate::platform::thread::serial;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// The number names the server.
    Renew(u64),
    Settle,
    Answer,
    Ask,
    Tidy,
}

impl Lane {
    const fn places(self) -> usize {
        match self {
            Self::Renew(_) => 12,
            Self::Settle | Self::Answer | Self::Ask => 16,
            Self::Tidy => 1,
        }
    }
}

/// What an alarm is for. It mustn't block.
pub(crate) trait OnAlarm: Send + Sync {
    fn ring(self: Arc<Self>);
}

/// An alarm that can be set. Dropping it takes it out of the schedule.
pub(crate) struct PoolAlarm {
    pub number: u64,
    pool: WorkPool,
    whom: Weak<dyn OnAlarm>,
}

impl PoolAlarm {
    pub fn new(pool: &WorkPool, whom: Weak<dyn OnAlarm>) -> Self {
        let mut page = pool.0.page.lock();
        page.last_alarm += 1;
        Self { number: page.last_alarm, pool: pool.clone(), whom }
    }

    /// Rings then, and not before. [`NEVER`]: not at all.
    pub fn ring_at(&self, at: Moment) {
        self.set(at, |_, _| true);
    }

    /// Rings by then at the latest.
    pub fn ring_by(&self, at: Moment) {
        self.set(at, |before, now| now < before);
    }

    fn set(&self, at: Moment, is_better: impl FnOnce(Moment, Moment) -> bool) {
        let book = &self.pool.0;
        let mut page = book.page.lock();
        let before = page.times.get(&self.number).copied().unwrap_or(NEVER);
        if !is_better(before, at) {
            return;
        }
        let earlier = page.alarms.remove(&(before, self.number));
        let first = page.alarms.first_key_value().map_or(NEVER, |(first, _)| first.0);
        if at == NEVER {
            page.times.remove(&self.number);
        } else {
            page.times.insert(self.number, at);
            page.alarms.insert((at, self.number), Weak::clone(&self.whom));
            // Without one, the next alarm or begin tries again.
            let _ = book.start_alarms(&mut page);
        }
        let wakes = at < first || page.closed;
        drop(page);
        drop(earlier);
        if wakes {
            book.alarms_changed.notify_one();
        }
    }
}

impl Drop for PoolAlarm {
    fn drop(&mut self) {
        self.ring_at(NEVER);
    }
}

#[derive(Clone, Default)]
pub(crate) struct WorkPool(Arc<PoolBook>);

#[derive(Default)]
struct PoolBook {
    page: Mutex<PoolPage>,
    /// For free threads: there is work, or they may go.
    work: Condvar,
    /// For the thread of the alarms.
    alarms_changed: Condvar,
    /// For those who wait until work is done, or threads have ended.
    done: Condvar,
}

#[derive(Default)]
struct PoolPage {
    lanes: BTreeMap<Lane, LaneQueue>,
    /// For each lead that has work queued or under way: what is to be done for it after that.
    lines: HashMap<u64, VecDeque<PoolAct>>,
    alarms: BTreeMap<(Moment, u64), Weak<dyn OnAlarm>>,
    /// When each rings, by its number.
    times: HashMap<u64, Moment>,
    last_alarm: u64,
    /// How much work of `Settle` isn't done.
    unsettled: usize,
    /// The threads that do work, and how many of them are free.
    workers: Vec<u32>,
    free: usize,
    /// Started, and not yet in `workers`.
    starting: usize,
    has_alarm_thread: bool,
    /// When that thread means to look at the schedule next.
    wakes_at: Option<Moment>,
    /// When the last standstill of this process ended, and how long it was at least.
    stood_still: (Moment, Span),
    /// All threads, from before their start until they hold nothing any more.
    present: usize,
    closed: bool,
}

#[derive(Default)]
struct LaneQueue {
    waiting: VecDeque<PoolWork>,
    busy: usize,
}

type PoolAct = Box<dyn FnOnce() + Send>;

/// What is to be done, and the lead that it is done for, if others have to wait for it.
struct PoolWork(Option<u64>, PoolAct);

/// How long a thread stays that has nothing to do.
const REST: Duration = Duration::from_secs(10);

/// The time of a wait stands still while the machine sleeps. So late at most after that does an alarm ring.
const AFTER_SLEEP: Duration = Duration::from_secs(1);

/// An alarm thread that is later than this has stood still. For ten seconds, no shorter standstill takes the place of that one.
const LATE: Span = 250_000_000;
const LATELY: Span = 10_000_000_000;

impl WorkPool {
    /// Has a thread do that, as soon as its lane has a place.
    pub fn run(&self, lane: Lane, act: impl FnOnce() + Send + 'static) {
        let mut page = self.0.page.lock();
        page.push(lane, PoolWork(None, Box::new(act)));
        // Without a new thread, those that there are do it later.
        let _ = self.0.hire(&mut page);
        drop(page);
        self.0.work.notify_one();
    }

    /// Has a thread do that in `Settle`, for a lead one thing after the other, in the order of the calls. The error: there is no
    /// thread, and none can be started.
    pub fn run_for(
        &self,
        lead: Option<u64>,
        act: impl FnOnce() + Send + 'static,
    ) -> Result<(), Error> {
        let mut page = self.0.page.lock();
        if let Some(line) = lead.and_then(|lead| page.lines.get_mut(&lead)) {
            line.push_back(Box::new(act));
            page.unsettled += 1;
            return Ok(());
        }
        page.push(Lane::Settle, PoolWork(lead, Box::new(act)));
        if let Err(error) = self.0.hire(&mut page) {
            page.unsettled -= 1;
            let refused =
                page.lanes.get_mut(&Lane::Settle).and_then(|lane| lane.waiting.pop_back());
            drop(page);
            drop(refused); // it may hold the caller's own values
            return Err(no_thread(&error));
        }
        if let Some(lead) = lead {
            page.lines.insert(lead, VecDeque::new());
        }
        drop(page);
        self.0.work.notify_one();
        Ok(())
    }

    /// Blocks until all work of `Settle` is done, or `until`: a completion that nobody awaits must reach the store before its program
    /// ends. It doesn't block a thread that does such work.
    pub fn finish(&self, until: Moment) {
        let mut page = self.0.page.lock();
        while page.unsettled > 0 && !page.workers.contains(&serial()) && !clock::passed(until) {
            page = self.0.done.wait(page, until);
        }
    }

    /// Has at least one thread ready for work, and one for alarms.
    pub fn start(&self) -> Result<(), Error> {
        let mut page = self.0.page.lock();
        self.0.start_alarms(&mut page).map_err(|error| no_thread(&error))?;
        if page.workers.is_empty() && page.starting == 0 {
            self.0.worker(&mut page).map_err(|error| no_thread(&error))?;
        }
        Ok(())
    }

    /// Starts a thread for what never ends while the table is open.
    pub fn spawn(&self, name: &str, act: impl FnOnce() + Send + 'static) -> io::Result<()> {
        self.0.thread(&mut self.0.page.lock(), name, act)
    }

    /// When this process woke up, if it has lately stood still for so long: the machine slept, or the process was stopped.
    pub fn stood_still_for(&self, time: Duration) -> Option<Moment> {
        let mut page = self.0.page.lock();
        if page.note_standstill() {
            self.0.alarms_changed.notify_one();
        }
        let (woke, length) = page.stood_still;
        (length > clock::span(time) && clock::before(woke + LATELY)).then_some(woke)
    }

    /// Threads go once there is nothing left to do.
    pub fn close(&self) {
        self.0.page.lock().closed = true;
        self.0.work.notify_all();
        self.0.alarms_changed.notify_one();
    }

    /// Blocks until all threads have ended, or `until`.
    pub fn see_off(&self, until: Moment) {
        let mut page = self.0.page.lock();
        while page.present > 0 && !clock::passed(until) {
            page = self.0.done.wait(page, until);
        }
    }
}

impl PoolPage {
    /// Whether the alarm thread is late. Any thread may be the first to run after a standstill.
    fn note_standstill(&mut self) -> bool {
        let now = clock::now();
        let Some(due) = self.wakes_at.take_if(|due| now.saturating_sub(*due) > LATE) else {
            return false;
        };
        let (woke, length) = self.stood_still;
        if now - due > length || now > woke + LATELY {
            self.stood_still = (now, now - due);
        }
        true
    }

    fn push(&mut self, lane: Lane, work: PoolWork) {
        self.unsettled += usize::from(lane == Lane::Settle);
        self.lanes.entry(lane).or_default().waiting.push_back(work);
    }

    /// Of the first lane that has both work and a place.
    fn next(&mut self) -> Option<(Lane, PoolWork)> {
        self.lanes.iter_mut().find_map(|(lane, queue)| {
            let work = (queue.busy < lane.places()).then(|| queue.waiting.pop_front()).flatten()?;
            queue.busy += 1;
            Some((*lane, work))
        })
    }

    /// How much work could be begun now.
    fn ready(&self) -> usize {
        let ready = |(lane, queue): (&Lane, &LaneQueue)| {
            queue.waiting.len().min(lane.places() - queue.busy)
        };
        self.lanes.iter().map(ready).sum()
    }

    /// What was done is over, and the next in its line may be done, by whoever is free.
    fn end(&mut self, lane: Lane, lead: Option<u64>) {
        if let Some(queue) = self.lanes.get_mut(&lane) {
            queue.busy -= 1;
        }
        self.unsettled -= usize::from(lane == Lane::Settle);
        let Some(lead) = lead else { return };
        match self.lines.get_mut(&lead).and_then(VecDeque::pop_front) {
            Some(next) => {
                self.unsettled -= 1; // it was counted in its line
                self.push(lane, PoolWork(Some(lead), next));
            }
            None => drop(self.lines.remove(&lead)),
        }
    }
}

impl PoolBook {
    /// One more thread, if nobody is free for some work. The error: there is none at all.
    fn hire(self: &Arc<Self>, page: &mut PoolPage) -> io::Result<()> {
        if page.ready() <= page.free + page.starting {
            return Ok(());
        }
        match self.worker(page) {
            Err(error) if page.workers.is_empty() && page.starting == 0 => Err(error),
            _ => Ok(()),
        }
    }

    fn worker(self: &Arc<Self>, page: &mut PoolPage) -> io::Result<()> {
        let book = Arc::clone(self);
        self.thread(page, "onceflight-store", move || book.work())?;
        page.starting += 1;
        Ok(())
    }

    fn thread(
        self: &Arc<Self>,
        page: &mut PoolPage,
        name: &str,
        act: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        let book = Arc::clone(self);
        let started = signals::spawn(name, move || {
            let _ = survive(act);
            book.page.lock().present -= 1;
            book.done.notify_all();
        });
        page.present += usize::from(started.is_ok());
        started
    }

    fn start_alarms(self: &Arc<Self>, page: &mut PoolPage) -> io::Result<()> {
        if !page.has_alarm_thread {
            let book = Arc::clone(self);
            self.thread(page, "onceflight-times", move || book.ring_alarms())?;
            (page.has_alarm_thread, page.wakes_at) = (true, Some(clock::now()));
        }
        Ok(())
    }

    fn work(self: &Arc<Self>) {
        let mut page = self.page.lock();
        page.starting -= 1;
        page.workers.push(serial());
        loop {
            if let Some((lane, PoolWork(lead, act))) = page.next() {
                drop(page);
                let _ = survive(act);
                page = self.page.lock();
                page.end(lane, lead);
                self.done.notify_all();
                continue;
            }
            page.free += 1;
            let until = clock::from_now(REST);
            if !page.closed {
                page = self.work.wait(page, until);
            }
            page.free -= 1;
            let is_needed = page.ready() > 0 || !page.closed && page.free == 0;
            if !is_needed && (page.closed || clock::passed(until)) {
                page.workers.retain(|thread| *thread != serial());
                return;
            }
        }
    }

    fn ring_alarms(&self) {
        let mut page = self.page.lock();
        loop {
            page.note_standstill();
            page.wakes_at = Some(clock::now());
            let first = page.alarms.first_key_value().map(|(key, _)| *key);
            if let Some(key) = first.filter(|(at, _)| clock::passed(*at)) {
                let whom = page.alarms.remove(&key).and_then(|whom| whom.upgrade());
                page.times.remove(&key.1);
                drop(page);
                let _ = survive(|| whom.map(OnAlarm::ring));
                page = self.page.lock();
            } else if page.closed && first.is_none() {
                (page.has_alarm_thread, page.wakes_at) = (false, None);
                return;
            } else {
                let slice = clock::from_now(AFTER_SLEEP);
                let until = first.map_or(slice, |(at, _)| at.min(slice));
                page.wakes_at = Some(until);
                page = self.alarms_changed.wait(page, until);
            }
        }
    }
}

fn no_thread(error: &io::Error) -> Error {
    let detail = format!("the table can't start a thread for the store: {error}; try again later");
    Error::new(ErrorKind::Overloaded, detail)
}
