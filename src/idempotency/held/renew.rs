//! Heartbeats, and leases that end.
//!
//! A heartbeat comes after a quarter of the lease and is repeated every eighth of it if the store didn't
//! answer, so that one failed renewal is survived. It ends when the lead is settled, or after
//! `max_lead` if that is set. A lead whose lease has passed for certain hands on its group here: those who waited
//! for it look at the store like anybody else, where it may still renew or complete until another
//! takes over.

use std::time::Duration;

use super::HeldLeads;
use super::book::HeldLead;
use crate::platform::clock::{self, NEVER, from_now};
use crate::platform::signals::survive;
use crate::store::Settled;

/// How long after a heartbeat that failed the next one comes.
fn soon(lease: Option<Duration>) -> Duration {
    const WITHOUT_LEASE: Duration = Duration::from_secs(1);
    lease.map_or(WITHOUT_LEASE, |lease| (lease / 8).max(Duration::from_millis(10)))
}

impl HeldLeads {
    /// Called when a lead needs care.
    pub(super) fn care_for(&self, number: u64) {
        if survive(|| self.look_after(number)).is_none() {
            self.book.care(number, |lead| from_now(soon(lead.lease)));
        }
    }

    fn look_after(&self, number: u64) {
        let Some(lead) = self.book.get(number) else { return };
        if lead.is_due() {
            return self.send_again(number);
        }
        let overdue = clock::passed(lead.lease_until);
        // After a standstill, the heartbeat comes first.
        let is_spared =
            || !clock::passed(lead.beats_until) && self.spares_until(lead.lease).is_some();
        if overdue && !is_spared() {
            self.hand_on(number);
            if lead.group.is_some() && clock::now() < lead.beats_until {
                log::warn!(target: "onceflight", "a lease has ended, because no heartbeat reached the store; another process may do the same work");
            }
        }
        if clock::passed(lead.beats_until) {
            self.outlive(number, &lead, overdue);
        } else {
            self.renew_lease(number, &lead, overdue);
        }
    }

    /// No heart beats, or not any more. Once the store has forgotten the lead, so does this process.
    fn outlive(&self, number: u64, lead: &HeldLead, overdue: bool) {
        let forgotten = lead.lease_until.saturating_add(clock::span(lead.remembered()));
        if !overdue {
            self.book.care(number, |lead| lead.lease_until);
        } else if clock::now() < forgotten {
            self.book.care(number, |_| if lead.at_most_once { NEVER } else { forgotten });
        } else {
            self.book.remove(number);
        }
    }

    fn renew_lease(&self, number: u64, lead: &HeldLead, overdue: bool) {
        let now = clock::now();
        // One renewal that hangs leaves time for more. (Without a lease it is renewed once, where a beat was under way when
        // its holder made it endless.)
        let lease = lead.lease.unwrap_or(self.config.store_timeout.saturating_mul(4));
        let patience = self.config.store_timeout.min(lease / 4);
        let deadline = clock::instant_after(patience);
        let renewed = self.store.renew(&lead.key, lead.held, lead.lease, deadline);
        self.health.note(&renewed);
        match renewed {
            Ok(Settled::Done) => match self.book.get(number) {
                // Its holder has another in mind meanwhile, which this may have overwritten.
                Some(now) if now.lease != lead.lease => self.look_after(number),
                Some(_) => self.book.renewed(number, lead.lease, now),
                None => {}
            },
            Ok(Settled::Stale) => self.lost(number),
            Err(_) => {
                // Whoever has waited for the whole time stands in no line now.
                let waited = clock::now() - now >= clock::span(patience);
                let again = from_now(if waited { Duration::ZERO } else { soon(lead.lease) });
                let when =
                    |lead: &mut HeldLead| if overdue { again } else { again.min(lead.lease_until) };
                self.book.care(number, when);
            }
        }
    }

    /// Another process took over, or the record is gone, or settled without our having heard so. One
    /// that is settling, or tried to, learns what it is from the store itself; its followers look too.
    fn lost(&self, number: u64) {
        match self.book.get(number) {
            Some(lead) if lead.settling || lead.unsure => {
                self.book.care(number, |lead| {
                    lead.lease_until = lead.lease_until.min(clock::now());
                    NEVER
                });
                if !lead.settling {
                    self.hand_on(number);
                }
            }
            Some(lead) => {
                lead.group().into_iter().for_each(|group| self.callers.pass_on(group)); // first, as in `hand_on`
                self.book.remove(number);
                log::warn!(target: "onceflight", "another process took over from a leader in this process, or its record was dropped");
            }
            None => {}
        }
    }

    /// The lease has passed: followers here needn't wait for this lead any more.
    ///
    /// The group ends before the lead is parted from it. From then on nobody else would end it, and a leader that learns that it was
    /// overtaken may begin again at once: it would seem to wait for itself.
    fn hand_on(&self, number: u64) {
        if let Some(group) = self.book.get(number).and_then(|lead| lead.group()) {
            self.callers.pass_on(group);
            self.book.part(number);
        }
    }
}
