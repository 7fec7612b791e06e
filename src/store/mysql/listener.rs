//! Polls for settled records, because MySQL has no notifications.
//!
//! One query covers all keys that the process waits for. The polling interval is one hundredth of
//! the time since the newest wait started, so short waits end promptly and long ones cause little
//! load.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::connection::{MysqlConnection, MysqlServer};
use super::wire::value;
use crate::error::Error;
use crate::platform::clock::{self, Nanos, Timestamp};
use crate::platform::sync::{Condvar, Mutex};
use crate::store::common::process_local::ProcessLocal;
use crate::store::pool::{Poolable, require_spare_capacity};
use crate::store::{Heard, News, RecordId};

/// Bounds of the polling interval, in nanoseconds.
const MIN_INTERVAL: Nanos = 1_000_000;
const MAX_INTERVAL: Nanos = 50_000_000;

/// After this long, a wait is reported as ended and dropped. A caller that is still waiting then
/// claims the key again, which registers a new wait.
const WAIT_TTL: Duration = Duration::from_secs(5);

/// Number of ended waits that are retained for other listeners of the same store.
const MAX_ENDED_WAITS: usize = 4096;

/// Maximum number of IDs per query.
const MAX_IDS: usize = 1000;

/// The keys that a store's callers wait for.
#[derive(Default)]
pub(super) struct MysqlWaits {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The active waits, each with its lead's epoch and its expiry.
    active: HashMap<RecordId, (u64, Timestamp)>,
    /// When the newest wait started.
    newest_start: Timestamp,
    /// The waits that ended most recently. `ended_count` is the total number of waits that have
    /// ever ended.
    ended: VecDeque<RecordId>,
    ended_count: u64,
}

impl State {
    fn end(&mut self, id: RecordId) {
        self.active.remove(&id);
        self.ended.push_back(id);
        self.ended_count += 1;
        if self.ended.len() > MAX_ENDED_WAITS {
            self.ended.pop_front();
        }
    }
}

impl MysqlWaits {
    /// Registers a wait for a lead. `epoch` is the lead's epoch, as returned by the last claim.
    pub(super) fn begin(&self, id: RecordId, epoch: u64) {
        let until = clock::after(clock::span(WAIT_TTL));
        let mut state = self.state.lock();
        if state.active.len() == state.active.capacity() {
            // Remove expired waits here too. The listener normally removes them, but the store has
            // no listener if the server is at its connection limit.
            let old = clock::now().saturating_sub(clock::span(WAIT_TTL));
            state.active.retain(|_, (_, until)| *until > old);
        }
        let before = state.active.insert(id, (epoch, until));
        if before.is_none_or(|(waited_epoch, _)| waited_epoch != epoch) {
            state.newest_start = clock::now();
            self.changed.notify_all();
        }
    }
}

pub(super) struct MysqlListener {
    /// `None` after the connection has failed.
    connection: ProcessLocal<Option<MysqlConnection>>,
    waits: Arc<MysqlWaits>,
    /// The number of ended waits that this listener has reported.
    reported: u64,
    /// The time and duration of the last poll.
    last_poll: (Timestamp, Nanos),
}

impl MysqlListener {
    pub(super) fn open(
        server: &Arc<MysqlServer>,
        waits: &Arc<MysqlWaits>,
        deadline: Instant,
    ) -> Result<Self, Error> {
        let mut connection = require_spare_capacity(MysqlConnection::open(server, deadline)?)?;
        // A poll must notice soon if the connection was dropped since the previous one.
        connection.mark_reused();
        let connection = ProcessLocal::new(Some(connection));
        let reported = waits.state.lock().ended_count;
        Ok(Self { connection, waits: Arc::clone(waits), reported, last_poll: (0, 0) })
    }

    /// Collects the waits that have ended since the last call, and returns whether there were any.
    fn collect_ended(&mut self, state: &State, out: &mut Vec<Heard>) -> bool {
        let new = usize::try_from(state.ended_count - self.reported).unwrap_or(usize::MAX);
        self.reported = state.ended_count;
        if new > state.ended.len() {
            out.push(Heard::Any);
        } else {
            out.extend(state.ended.iter().rev().take(new).map(|id| Heard::Record(*id)));
        }
        new > 0
    }

    /// Returns the current epochs of those `leads` whose records are still in progress.
    fn poll(
        &mut self,
        leads: &[(RecordId, u64)],
        until: Instant,
    ) -> Result<HashMap<RecordId, u64>, Error> {
        let Some(connection) = &mut *self.connection else {
            return Err(Error::store("the notification connection has failed; listen again"));
        };
        let mut in_progress = HashMap::new();
        for leads in leads.chunks(MAX_IDS) {
            let ids: Vec<_> = leads.iter().map(|(id, _)| format!("x'{id}'")).collect();
            let text = format!(
                "SELECT id, epoch + (coalesce(status, 0) < 0) FROM onceflight_records WHERE id IN ({}) AND state = 1 AND token <> repeat(x'00', 16)",
                ids.join(",")
            );
            let reply = connection.query(&text, until)?;
            let lead = |row| Some((RecordId(value(row, 0)?), value(row, 1)?));
            in_progress.extend(reply.results.iter().flatten().filter_map(lead));
        }
        Ok(in_progress)
    }
}

impl News for MysqlListener {
    fn wait(&mut self, until: Instant, out: &mut dyn FnMut(Heard)) -> Result<(), Error> {
        self.connection.check_fork()?;
        let end = clock::after(clock::span(until.saturating_duration_since(Instant::now())));
        let waits = Arc::clone(&self.waits);
        let mut notifications = Vec::new();
        let mut state = waits.state.lock();
        while !self.collect_ended(&state, &mut notifications) {
            let (last, took) = self.last_poll;
            let age = clock::now().saturating_sub(state.newest_start);
            // A slow server is polled less often.
            let next = last.max(state.newest_start)
                + (age / 100).clamp(MIN_INTERVAL, MAX_INTERVAL).max(took);
            if state.active.is_empty() || !clock::passed(next) {
                if clock::passed(end) {
                    break;
                }
                let next = if state.active.is_empty() { end } else { next.min(end) };
                state = waits.changed.wait(state, next);
                continue;
            }
            let leads: Vec<_> = state.active.iter().map(|(id, (epoch, _))| (*id, *epoch)).collect();
            drop(state);
            let started = clock::now();
            let in_progress = self.poll(&leads, until.max(Instant::now() + Duration::from_secs(1)));
            let in_progress = in_progress.inspect_err(|_| drop(self.connection.take()))?;
            self.last_poll = (clock::now(), clock::now() - started);
            state = waits.state.lock();
            for (id, epoch) in leads {
                // Skip the key if a caller began to wait for a newer lead during the poll.
                let wait = state
                    .active
                    .get(&id)
                    .copied()
                    .filter(|(waited_epoch, _)| *waited_epoch == epoch);
                if wait.is_some_and(|(_, until)| {
                    in_progress.get(&id) != Some(&epoch) || clock::passed(until)
                }) {
                    state.end(id);
                    waits.changed.notify_all();
                }
            }
        }
        drop(state);
        notifications.into_iter().for_each(out);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: usize) -> RecordId {
        RecordId((number as u128).to_be_bytes())
    }

    #[test]
    fn listener_wakes_all_callers_only_if_it_has_missed_ended_waits() {
        let mut listener = MysqlListener {
            connection: ProcessLocal::new(None),
            waits: Arc::default(),
            reported: 0,
            last_poll: (0, 0),
        };
        let mut state = State::default();
        let mut end_waits = |count| {
            (0..count).for_each(|number| state.end(id(number)));
            let mut notifications = Vec::new();
            assert!(listener.collect_ended(&state, &mut notifications));
            notifications
        };
        assert_eq!(end_waits(1), [Heard::Record(id(0))]);
        assert_eq!(end_waits(MAX_ENDED_WAITS + 1), [Heard::Any]);
        assert_eq!(state.ended.len(), MAX_ENDED_WAITS);
    }

    #[test]
    fn expired_waits_are_removed_before_the_map_grows() {
        const EXPIRED: Timestamp = 0;
        let mut active = HashMap::with_capacity(8);
        let capacity = active.capacity();
        active.extend((0..capacity).map(|number| (id(number), (1, EXPIRED))));
        let waits = MysqlWaits::default();
        waits.state.lock().active = active;
        waits.begin(id(capacity), 1);
        assert_eq!(waits.state.lock().active.len(), 1);
    }
}
