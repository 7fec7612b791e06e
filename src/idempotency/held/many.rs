//! Many leads in one call to the store: completions, and heartbeats that are due together. What the store doesn't do there is left to the
//! calls for one lead.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::HeldLeads;
use super::book::HeldLead;
use crate::error::{Error, ErrorKind};
use crate::idempotency::callers::Stamp;
use crate::idempotency::pool::Lane;
use crate::platform::clock;
use crate::platform::signals::survive;
use crate::store::many::parts;
use crate::store::{Completion, RecordKey, Response};

/// Fewer heartbeats go one by one, on threads of their own.
const TOGETHER: usize = 8;

/// A lead that is being completed. Nobody else settles it until this is dropped.
struct Saving<'a> {
    leads: &'a HeldLeads,
    /// Its place among the caller's.
    at: usize,
    number: u64,
    lead: HeldLead,
    response: &'a Response,
    stamp: Stamp,
}

impl Drop for Saving<'_> {
    fn drop(&mut self) {
        self.leads.book.change(self.number, |lead| lead.settling = false);
    }
}

impl Saving<'_> {
    /// Whether the store gets the response and nothing else: no text of a failure has to be written first.
    fn is_plain(&self) -> bool {
        let lead = &self.lead;
        let needs_one_call =
            lead.renewal.is_none() && lead.duties.is_empty() && lead.note.is_none();
        needs_one_call
            && !lead.unsure
            && !lead.has_recovered
            && lead.failure.is_none()
            && (lead.attempt == 1 || !lead.at_most_once)
    }

    /// The store has the response, so the followers here get it.
    fn share(self) {
        self.leads.tidy.count_completion(self.lead.ttl);
        if let Some(settled) = self.leads.book.remove(self.number) {
            self.leads.share(&settled, self.response, self.stamp);
        }
    }
}

impl HeldLeads {
    /// [`complete`](Self::complete) for each lead.
    pub fn complete_many(&self, all: &[(u64, &Response)]) -> Vec<Result<(), Error>> {
        let mut results = vec![Ok(()); all.len()];
        // All responses are noted first. If the store fails, the table sends them once the caller gives up.
        let mut savings = Vec::new();
        for (at, &(number, response)) in all.iter().enumerate() {
            match self.begin_saving(at, number, response) {
                Ok(saving) => savings.push(Some(saving)),
                Err(error) => results[at] = Err(error),
            }
        }
        let keys = savings.iter().flatten().map(|it| (&*it.lead.key, it.response.data().len()));
        let (mut outage, mut last_server) = (None, None);
        for part in parts(&*self.store, keys) {
            if last_server.replace(part.server) != Some(part.server) {
                outage = None;
            }
            let part = part.places.into_iter().filter_map(|at| savings[at].take());
            let (mut plain, others): (Vec<_>, Vec<_>) = part.partition(Saving::is_plain);
            if outage.is_none() && plain.len() > 1 {
                outage = self.save_together(&mut plain).err();
            }
            for saving in plain.into_iter().chain(others) {
                let (at, number, response) = (saving.at, saving.number, saving.response);
                if let Some(error) = &outage {
                    // Each would wait as long for nothing.
                    self.book.put_back(number, true);
                    results[at] = Err(error.clone());
                    continue;
                }
                drop(saving);
                results[at] = self.complete(number, response, None);
                outage = results[at].clone().err().filter(|it| it.kind() == ErrorKind::Store);
            }
        }
        results
    }

    fn begin_saving<'a>(
        &'a self,
        at: usize,
        number: u64,
        response: &'a Response,
    ) -> Result<Saving<'a>, Error> {
        self.check_fork()?;
        if let Err(error) = self.check_response_len(response) {
            self.note_result(number, Response::unkept(response.status()), None)?;
            return Err(error);
        }
        let taken = self.book.completes(number, response.clone(), None);
        let taken = taken.and_then(|_| self.book.take(number, false));
        let lead = taken.inspect_err(|_| super::up(&self.tally.stale))?;
        let stamp = self.callers.stamp(&lead.key);
        Ok(Saving { leads: self, at, number, lead, response, stamp })
    }

    /// Leaves those that the store hasn't completed. The error: it has taken all its time.
    fn save_together(&self, savings: &mut Vec<Saving<'_>>) -> Result<(), Error> {
        let all = savings.iter().map(|Saving { lead, response, .. }| Completion {
            key: &lead.key,
            held: lead.held,
            response,
            ttl: lead.ttl,
        });
        let deadline = self.deadline();
        let saved = self.store.complete_many(&all.collect::<Vec<_>>(), deadline);
        let mut saved = self.heard(saved, deadline)?.into_iter();
        for saving in std::mem::take(savings) {
            if saved.next() == Some(true) {
                saving.share();
            } else {
                savings.push(saving);
            }
        }
        Ok(())
    }

    /// Which keys the store has done. After an error that has left time, none: one key may be the cause, and single calls find out.
    fn heard(&self, done: Result<Vec<bool>, Error>, deadline: Instant) -> Result<Vec<bool>, Error> {
        let counts = match &done {
            Ok(done) => !done.is_empty(),
            Err(error) => error.kind() == ErrorKind::Store && Instant::now() >= deadline,
        };
        if !counts {
            return Ok(Vec::new());
        }
        self.health.note(&done);
        done
    }

    /// [`give_up`](Self::give_up) for each lead, in the time that the store has for one call. Threads of the table do the rest.
    pub fn give_up_many(&self, numbers: impl IntoIterator<Item = u64>) {
        if self.forked() {
            return;
        }
        let deadline = self.deadline();
        for number in numbers {
            self.give_up(number, deadline.min(self.last_deadline()));
        }
    }

    /// Has leads renewed together if many are due. Returns those that need care one by one.
    pub(super) fn renew_together(
        self: &Arc<Self>,
        due: Vec<(u64, Arc<RecordKey>)>,
    ) -> Vec<(u64, Arc<RecordKey>)> {
        if due.len() < TOGETHER {
            return due;
        }
        for part in parts(&*self.store, due.iter().map(|(_, key)| (&**key, 0))) {
            let numbers: Vec<_> = part.places.iter().map(|at| due[*at].0).collect();
            let (me, lane) = (Arc::clone(self), Lane::Renew(part.server));
            self.pool.run(lane, move || {
                for number in survive(|| me.renew_many(&numbers)).unwrap_or(numbers) {
                    let also = Arc::clone(&me);
                    me.pool.run(lane, move || also.care_for(number));
                }
            });
        }
        Vec::new()
    }

    /// Returns the leads that still need care.
    fn renew_many(&self, numbers: &[u64]) -> Vec<u64> {
        let beats = |lead: &HeldLead| {
            !lead.is_due() && !clock::passed(lead.lease_until.min(lead.beats_until))
        };
        let leads = numbers.iter().filter_map(|&number| Some((number, self.book.get(number)?)));
        let leads: Vec<_> = leads.collect();
        let lease = leads.iter().find_map(|(_, lead)| lead.lease.filter(|_| beats(lead)));
        let (alike, others): (Vec<_>, Vec<_>) =
            leads.into_iter().partition(|(_, lead)| beats(lead) && lead.lease == lease);
        if lease.is_none() || alike.len() < 2 {
            return numbers.to_vec();
        }
        let mut left: Vec<_> = others.into_iter().map(|(number, _)| number).collect();
        let patience = self.config.store_timeout.min(lease.unwrap_or(Duration::MAX) / 4);
        let (sent, deadline) = (clock::now(), clock::instant_after(patience));
        let held: Vec<_> = alike.iter().map(|(_, lead)| (&*lead.key, lead.held)).collect();
        let renewed = self.heard(self.store.renew_many(&held, lease, deadline), deadline);
        // The same moment for all, so that they are due together again.
        let again = clock::from_now(Duration::from_millis(10));
        for (at, &(number, _)) in alike.iter().enumerate() {
            // Its holder may have set another lease meanwhile, which this has overwritten.
            let is_same = || self.book.get(number).is_some_and(|lead| lead.lease == lease);
            match &renewed {
                Ok(done) if done.get(at) == Some(&true) && is_same() => {
                    self.book.renewed(number, lease, sent);
                }
                Ok(_) => left.push(number),
                Err(_) => self.book.care(number, |lead| again.min(lead.lease_until)),
            }
        }
        left
    }
}
