//! Leads that their callers have dropped: the table ends them. `unrecorded.rs` and `tidy.rs` go on if the store is away.

use std::time::{Duration, Instant};

use super::book::{HeldLead, LeadPhase};
use super::tidy::LeadEnd;
use super::{A_TRY, HeldLeads, failure};
use crate::platform::clock;
use crate::platform::signals::survive;
use crate::table::internal::Settle;

impl HeldLeads {
    /// For a lead that its caller drops: it is abandoned, unless its caller has said more. If the store is away, the table goes on trying. A
    /// response that it couldn't be told stays in this process meanwhile.
    pub fn give_up(&self, number: u64, deadline: Instant) {
        if let Ok(lead) = self.book.take(number, false) {
            // Its caller may have waited for the store's whole timeout already.
            let soon = clock::instant_after(A_TRY);
            let deadline = if lead.unsure { deadline.min(soon) } else { deadline };
            self.settle_left(number, &lead, deadline);
        }
    }

    /// The same for one that its caller has dropped before, or can't settle any more.
    pub(crate) fn clear_up(&self, number: u64, deadline: Instant) {
        if let Ok(lead) = self.book.take(number, true) {
            self.settle_left(number, &lead, deadline);
        }
    }

    /// The same when its time has come. A large response gets longer with each try: a tunnel or a pooler may take it at once, and
    /// pass it on slowly. Its heart beats meanwhile.
    pub(super) fn send_again(&self, number: u64) {
        let Ok(lead) = self.book.take(number, true) else { return };
        self.book.care(number, |lead| lead.next_beat());
        let longer = match &lead.phase {
            LeadPhase::Unrecorded { result, refusals, .. } => {
                // Two seconds for each megabyte at first, and two minutes at last.
                let micros = (result.response.data().len() as u64) << (*refusals).min(7);
                Duration::from_micros(micros)
            }
            _ => Duration::ZERO,
        };
        self.settle_left(number, &lead, self.last_deadline() + longer);
    }

    fn settle_left(&self, number: u64, lead: &HeldLead, deadline: Instant) {
        let is_done = lead.phase.result().is_some();
        let release = || {
            if is_done {
                return self.record_result(lead, deadline).map(drop);
            }
            let end = LeadEnd::of(lead);
            let is_lost = !matches!(end, LeadEnd::Cancelled(..));
            let _ = failure::leave(&*self.store, lead, is_lost, deadline); // the lead counts more than its text
            end.tell(&*self.store, &lead.key, deadline)
        };
        // A drop that unwinds while its thread does would end the process.
        let released = Instant::now() < deadline && matches!(survive(release), Some(Ok(())));
        if released {
            self.end_note_later(lead);
            return self.drop_lead(number);
        }
        if self.book.keep_unrecorded(number) {
            let group = self.book.part(number);
            return group.into_iter().for_each(|group| self.callers.pass_on(group));
        }
        self.drop_lead(number);
        if is_done {
            log::warn!(target: "onceflight", "a table was closed before the store had taken the response of a leader; the work may run again");
        }
        self.tidy.give_back_lead(lead);
        if !is_done {
            self.end_note_later(lead);
        }
    }

    /// For a lead that its caller never saw, which the book knows: the next in line leads.
    pub fn pass(&self, number: u64) {
        let taken_over = self.book.get(number).is_some_and(|lead| lead.taken_over);
        // The lead that was lost stays known, and this one isn't counted.
        if taken_over || self.settle(number, Settle::Cancel).is_err() {
            self.clear_up(number, self.last_deadline());
        }
    }
}
