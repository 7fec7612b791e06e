//! Writes a lead's note on a worker thread, so that no request waits for it.
//!
//! The note is written once the lead is [`DELAY`] old, or when it ends with an unknown outcome. A
//! quick request therefore causes no writes that would compete with its own response for the
//! store. If its process crashes, its key is blocked without a note.
//!
//! At most one task runs for a note at a time, so the note is never written after its deletion.
//! The lock is a leaf, and is not held during a store call.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::note::{NoteEnd, RequestNote};
use crate::idempotency::internal::{Notes, OnTimer, SettledLead, Timer, block};
use crate::platform::clock::{NEVER, from_now};
use crate::platform::sync::Mutex;
use crate::store::{RecordKey, Token};

const DELAY: Duration = Duration::from_millis(100);

pub(super) struct DelayedNote {
    note: RequestNote,
    notes: Notes,
    record: RecordKey,
    token: Token,
    timer: Timer,
    state: Mutex<State>,
}

#[derive(Clone, Copy)]
enum State {
    Unwritten,
    /// A worker is writing the note. If the lead ends meanwhile, that worker also ends the note.
    Writing(Option<NoteEnd>),
    Written,
    Ended,
}

impl DelayedNote {
    pub fn schedule(text: Arc<str>, notes: &Notes, record: &RecordKey, token: Token) -> Arc<Self> {
        let delayed = Arc::new_cyclic(|me: &Weak<Self>| Self {
            note: RequestNote::new(text),
            notes: notes.clone(),
            record: record.clone(),
            token,
            timer: notes.timer(Weak::clone(me) as Weak<dyn OnTimer>),
            state: Mutex::new(State::Unwritten),
        });
        delayed.timer.fire_at(from_now(DELAY));
        delayed
    }

    /// Stops waiting for the delay, because the work is done. Otherwise a slow store would get a
    /// note for every request.
    pub fn cancel_timer(&self) {
        self.timer.fire_at(NEVER);
    }

    /// Ends the note of a settled lead, without waiting for the store.
    pub fn finish(self: &Arc<Self>, lead: &SettledLead<'_>) {
        let end = NoteEnd::of(lead);
        let mut state = self.state.lock();
        let before = *state;
        *state = match before {
            State::Writing(earlier) => State::Writing(earlier.or(Some(end))),
            _ => State::Ended,
        };
        drop(state);
        let needs_write = match (before, end) {
            (State::Unwritten, NoteEnd::Keep | NoteEnd::Expire(_)) => true,
            (State::Unwritten, NoteEnd::Evict(_)) | (State::Written, _) => false,
            _ => return,
        };
        let me = Arc::clone(self);
        self.notes.spawn(move || {
            if needs_write {
                me.write();
            }
            me.end(end);
        });
    }

    fn write_unless_ended(&self) {
        let mut state = self.state.lock();
        if !matches!(*state, State::Unwritten) {
            return;
        }
        *state = State::Writing(None);
        drop(state);
        self.write();
        let mut state = self.state.lock();
        let State::Writing(Some(end)) = *state else {
            *state = State::Written;
            return;
        };
        *state = State::Ended;
        drop(state);
        self.end(end);
    }

    fn write(&self) {
        block(self.note.write(&self.notes, &self.record, self.token, None));
    }

    fn end(&self, end: NoteEnd) {
        if self.note.was_sent() || matches!(end, NoteEnd::Evict(_)) {
            block(self.note.finish(&self.notes, &self.record, self.token, end));
        }
    }
}

impl OnTimer for DelayedNote {
    fn fire(self: Arc<Self>) {
        let me = Arc::clone(&self);
        self.notes.spawn(move || me.write_unless_ended());
    }
}
