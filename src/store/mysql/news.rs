//! Hears of settled records by looking, since the server tells nobody of anything.
//!
//! A process asks for all the keys that it waits for at once, by their ids. It looks again after a hundredth of the time for which the
//! last of its waits has gone on: so a short wait ends at once, and a long one is no load.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::connection::{MysqlConnection, MysqlServer};
use super::wire::value;
use crate::error::Error;
use crate::platform::clock::{self, Moment, Span};
use crate::platform::sync::{Condvar, Mutex};
use crate::store::owned::Owned;
use crate::store::pool::spare;
use crate::store::{Heard, News, RecordId};

/// Between two looks, at least and at most.
const SOON: Span = 1_000_000;
const LATE: Span = 50_000_000;

/// A wait for a key is told to look for itself after so long, and forgotten: whoever still waits, claims again.
const A_WHILE: Duration = Duration::from_secs(5);

/// How many ends are kept for other listeners of the same store.
const KEPT: usize = 4096;

/// How many ids a question has.
const AT_ONCE: usize = 1000;

/// The keys that a store's callers wait for.
#[derive(Default)]
pub(super) struct MysqlWaits {
    state: Mutex<State>,
    one_more: Condvar,
}

#[derive(Default)]
struct State {
    /// With the lead's epoch, and until when the wait is remembered.
    open: HashMap<RecordId, (u64, Moment)>,
    /// When the last one began.
    begun: Moment,
    /// Those that ended last, and how many ended in all.
    ended: VecDeque<RecordId>,
    count: u64,
}

impl State {
    fn end(&mut self, id: RecordId) {
        self.open.remove(&id);
        self.ended.push_back(id);
        self.count += 1;
        if self.ended.len() > KEPT {
            self.ended.pop_front();
        }
    }
}

impl MysqlWaits {
    /// Somebody waits for this lead, as the last claim said it.
    pub(super) fn begin(&self, id: RecordId, epoch: u64) {
        let until = clock::after(clock::span(A_WHILE));
        let mut state = self.state.lock();
        if state.open.len() == state.open.capacity() {
            // A full server has no listener, which would end these waits.
            let old = clock::now().saturating_sub(clock::span(A_WHILE));
            state.open.retain(|_, (_, until)| *until > old);
        }
        let before = state.open.insert(id, (epoch, until));
        if before.is_none_or(|(known, _)| known != epoch) {
            state.begun = clock::now();
            self.one_more.notify_all();
        }
    }
}

pub(super) struct MysqlListener {
    /// `None` once it has failed.
    connection: Owned<Option<MysqlConnection>>,
    waits: Arc<MysqlWaits>,
    /// How many ends it has told.
    told: u64,
    /// When it looked last, and how long that took.
    looked: (Moment, Span),
}

impl MysqlListener {
    pub(super) fn open(
        server: &Arc<MysqlServer>,
        waits: &Arc<MysqlWaits>,
        deadline: Instant,
    ) -> Result<Self, Error> {
        let connection = Owned::new(Some(spare(MysqlConnection::open(server, deadline)?)?));
        let told = waits.state.lock().count;
        Ok(Self { connection, waits: Arc::clone(waits), told, looked: (0, 0) })
    }

    /// Tells what has ended since the last time. Whether there was anything.
    fn tell(&mut self, state: &State, heard: &mut Vec<Heard>) -> bool {
        let new = usize::try_from(state.count - self.told).unwrap_or(usize::MAX);
        self.told = state.count;
        if new > state.ended.len() {
            heard.push(Heard::Any);
        } else {
            heard.extend(state.ended.iter().rev().take(new).map(|id| Heard::Record(*id)));
        }
        new > 0
    }

    /// Which of these leads are still as they were.
    fn look(
        &mut self,
        leads: &[(RecordId, u64)],
        until: Instant,
    ) -> Result<HashMap<RecordId, u64>, Error> {
        let Some(connection) = &mut *self.connection else {
            return Err(Error::store("the connection for news has failed; listen again"));
        };
        let mut same = HashMap::new();
        for leads in leads.chunks(AT_ONCE) {
            let ids: Vec<_> = leads.iter().map(|(id, _)| format!("x'{id}'")).collect();
            let text = format!(
                "SELECT id, epoch + (coalesce(status, 0) < 0) FROM onceflight_records WHERE id IN ({}) AND state = 1 AND token <> repeat(x'00', 16)",
                ids.join(",")
            );
            let reply = connection.ask(&text, until)?;
            let lead = |row| Some((RecordId(value(row, 0)?), value(row, 1)?));
            same.extend(reply.results.iter().flatten().filter_map(lead));
        }
        Ok(same)
    }
}

impl News for MysqlListener {
    fn wait(&mut self, until: Instant, heard: &mut dyn FnMut(Heard)) -> Result<(), Error> {
        self.connection.check_fork()?;
        let end = clock::after(clock::span(until.saturating_duration_since(Instant::now())));
        let waits = Arc::clone(&self.waits);
        let mut news = Vec::new();
        let mut state = waits.state.lock();
        while !self.tell(&state, &mut news) {
            let (last, took) = self.looked;
            let age = clock::now().saturating_sub(state.begun);
            // A server that is slow to answer is asked less often.
            let next = last.max(state.begun) + (age / 100).clamp(SOON, LATE).max(took);
            if state.open.is_empty() || !clock::passed(next) {
                if clock::passed(end) {
                    break;
                }
                let next = if state.open.is_empty() { end } else { next.min(end) };
                state = waits.one_more.wait(state, next);
                continue;
            }
            let leads: Vec<_> = state.open.iter().map(|(id, (epoch, _))| (*id, *epoch)).collect();
            drop(state);
            let begun = clock::now();
            let same = self.look(&leads, until.max(Instant::now() + Duration::from_secs(1)));
            let same = same.inspect_err(|_| drop(self.connection.take()))?;
            self.looked = (clock::now(), clock::now() - begun);
            state = waits.state.lock();
            for (id, epoch) in leads {
                // Meanwhile somebody may have begun to wait for the next lead.
                let wait = state.open.get(&id).copied().filter(|(known, _)| *known == epoch);
                if wait
                    .is_some_and(|(_, until)| same.get(&id) != Some(&epoch) || clock::passed(until))
                {
                    state.end(id);
                    waits.one_more.notify_all();
                }
            }
        }
        drop(state);
        news.into_iter().for_each(heard);
        Ok(())
    }
}
