//! What a leader reads and changes while its lead stays live: the lease, the checkpoint, and the text of a failure.

use std::time::Duration;

use super::book::HeldLead;
use super::{HeldLeads, failure, up};
use crate::error::{Error, ErrorKind};
use crate::idempotency::callers::Led;
use crate::idempotency::checks::{check_lease, check_len};
use crate::platform::clock::{self, NEVER, ending};
use crate::store::{RecordKey, Response, Settled};

impl HeldLeads {
    /// Whether it still has anything to settle, as far as this process knows.
    pub fn is_live(&self, number: u64) -> bool {
        !self.forked() && self.book.led(number).is_ok()
    }

    /// A lead as its caller sees it.
    pub(super) fn led(&self, number: u64) -> Result<HeldLead, Error> {
        self.check_fork()?;
        self.book.led(number).inspect_err(|_| up(&self.tally.stale))
    }

    /// The fence, the attempt and the checkpoint of a live lead.
    pub fn details(&self, number: u64) -> Result<Led, Error> {
        Ok(self.led(number)?.given_as(number))
    }

    /// The stale result that a lead renews.
    pub fn stale_of(&self, number: u64) -> Option<Response> {
        self.check_fork().ok()?;
        self.book.led(number).ok()?.renewal?.old()
    }

    /// Makes the lease end `lease` from now; `None`: as long as it was granted.
    pub fn renew(&self, number: u64, lease: Option<Duration>) -> Result<(), Error> {
        check_lease(lease)?;
        self.alter(number, |lead| {
            let lease = lease.map_or(lead.lease, ending);
            // Said first: a heartbeat that is under way must not make it what it was.
            let before = self.book.set_lease(number, lease);
            let sent = clock::now();
            let renewed = self.tell(number, lead, |store, deadline| {
                store.renew(&lead.key, lead.held, lease, deadline)
            });
            match renewed {
                Ok(Settled::Done) => self.book.renewed(number, lease, sent),
                Ok(Settled::Stale) => {}
                Err(_) => {
                    self.book.set_lease(number, before);
                    // It may have reached the store, and be shorter: what is renewed now lasts for certain.
                    self.book.care(number, |lead| if lead.lease.is_some() { sent } else { NEVER });
                }
            }
            renewed
        })
    }

    /// Leaves bytes for a successor.
    pub fn checkpoint(&self, number: u64, data: &[u8]) -> Result<(), Error> {
        let limit = ("max_response_len", self.config.max_response_len);
        check_len("checkpoint", data.len(), limit, "leave a shorter one")?;
        self.alter(number, |lead| {
            let sealed = lead.duties.sealed_checkpoint(data);
            let settled = self.tell(number, lead, |store, deadline| {
                store.checkpoint(&lead.key, lead.held, &sealed, deadline)
            })?;
            if settled == Settled::Done {
                self.book.change(number, |lead| lead.checkpoint = Some(data.into()));
            }
            Ok(settled)
        })
    }

    /// Changes the terms of a lead that stays live.
    fn alter(
        &self,
        number: u64,
        change: impl FnOnce(&HeldLead) -> Result<Settled, Error>,
    ) -> Result<(), Error> {
        let lead = self.led(number)?;
        match change(&lead)? {
            Settled::Done => Ok(()),
            // A settle under way has reached the store before this. It has the answer for the followers.
            Settled::Stale if self.book.get(number).is_some_and(|lead| lead.settling) => {
                up(&self.tally.stale);
                Err(ErrorKind::Stale.into())
            }
            Settled::Stale => Err(self.stale(number)),
        }
    }

    /// Says what went wrong: stored when the lead is settled.
    pub fn set_failure(&self, number: u64, text: &str) -> Result<(), Error> {
        self.led(number)?;
        self.book.change(number, |lead| lead.failure = Some(failure::bounded(text)));
        Ok(())
    }

    /// The same in a leader's place, if it hasn't said it.
    pub fn explain_failure(&self, number: u64, text: &str) -> Result<(), Error> {
        self.led(number)?;
        self.book.change(number, |lead| {
            lead.failure.get_or_insert_with(|| failure::bounded(text));
        });
        Ok(())
    }

    /// What the last attempt failed with.
    pub fn last_failure(&self, number: u64) -> Result<Option<String>, Error> {
        self.failure_of(&self.led(number)?.key)
    }

    /// What the last attempt at a key failed with.
    pub fn failure_of(&self, key: &RecordKey) -> Result<Option<String>, Error> {
        self.check_fork()?;
        failure::read(&*self.store, key, self.deadline())
    }
}
