//! Same-transaction mode: the record and the caller's own rows commit together, or not at all.
//!
//! | step | in this process | in the database |
//! |-|-|-|
//! | `claim_in` | joins the group, or speaks for it | the claim, which nobody sees yet; others wait for its row |
//! | `complete_in` | nothing | the response, which nobody sees yet |
//! | `commit` | the followers have the response | all of it |
//! | any of them dropped | the next follower has its turn | the caller's rollback |
//!
//! There is no lease and no heartbeat: a process that dies takes its transaction with it.

use std::any::Any;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::callers::{Begun, GroupAnswer, NOT_FROM_STORE, kept, remembered};
use super::claim::{ClaimAttempt, ClaimTurn, Turned};
use super::duties::LeadDuties;
use super::request::Request;
use super::table::StoreTable;
use crate::error::{Error, ErrorKind};
use crate::platform::clock;
use crate::store::{Claimed, Held, RecordKey, Release, Response, Settled, Transaction};

/// What [`Request::claim_in`] returns.
///
/// ```
/// use onceflight::idempotency::BeginIn;
/// use onceflight::store::Transaction;
/// use onceflight::{Error, IdempotencyTable, Response};
///
/// fn pay<T: Transaction>(table: &IdempotencyTable, mut transaction: T) -> Result<Response, Error> {
///     match table.request("order 7").claim_in(&mut transaction)? {
///         BeginIn::Lead(lead) => {
///             let receipt = Response::new(201, b"paid"); // write your own rows here
///             lead.complete_in(&mut transaction, receipt.clone())?.commit(transaction)?;
///             Ok(receipt)
///         }
///         BeginIn::Shared(receipt) | BeginIn::Replayed(receipt) => Ok(receipt),
///         BeginIn::Bypass => unreachable!("no leader here declines to share"),
///     }
/// }
/// ```
#[must_use = "a dropped claim passes to the next in line"]
#[derive(Debug)]
pub enum BeginIn<'t> {
    /// This caller does the work, inside its transaction.
    Lead(LeadIn<'t>),
    /// The response of the leader that this caller waited for.
    Shared(Response),
    /// A response that was kept.
    Replayed(Response),
    /// The leader declined to share its response. Do the work yourself; there is nothing to settle.
    Bypass,
}

/// A lead inside the caller's transaction. To cancel, drop it and roll back.
///
/// ```
/// use onceflight::idempotency::LeadIn;
///
/// /// What another system gets along with the request, to refuse a leader that is late.
/// fn header(lead: &LeadIn<'_>) -> String {
///     format!("Fence: {}", lead.fence())
/// }
/// ```
#[must_use = "a dropped lead passes to the next in line"]
pub struct LeadIn<'t> {
    claimed: Box<Inside<'t>>,
    attempt: u32,
    checkpoint: Option<Box<[u8]>>,
}

/// A response inside the caller's transaction. Only [`commit`](Self::commit) publishes it. To cancel, drop it and roll back.
///
/// ```
/// use onceflight::idempotency::LeadIn;
/// use onceflight::store::Transaction;
/// use onceflight::{Error, Response};
///
/// fn publish<T: Transaction>(lead: LeadIn<'_>, mut transaction: T) -> Result<(), Error> {
///     let uncommitted = lead.complete_in(&mut transaction, Response::new(201, b"paid"))?;
///     uncommitted.commit(transaction)
/// }
/// ```
#[must_use = "only a commit publishes the response"]
pub struct Uncommitted<'t> {
    claimed: Box<Inside<'t>>,
    response: Response,
    /// It was given back: the response is for those who wait, and no record has it.
    is_free: bool,
}

/// What a lead in a transaction holds: its turn here, and its name in the record.
struct Inside<'t> {
    shared: &'t Arc<StoreTable>,
    turn: ClaimTurn,
    key: Arc<RecordKey>,
    held: Held,
    ttl: Duration,
    taken_over: bool,
    duties: LeadDuties,
}

impl BeginIn<'_> {
    fn without_lead(begun: Begun) -> Self {
        match begun {
            Begun::Shared(response) => Self::Shared(response),
            Begun::Replayed(response) => Self::Replayed(response),
            Begun::Bypass => Self::Bypass,
            Begun::Lead(_) => unreachable!("only a claim leads"),
        }
    }
}

impl<'t> Request<'t, '_> {
    /// Leads inside the caller's transaction, or waits for the leader: first for callers of this process, and then for the
    /// commit or rollback of the other transaction.
    ///
    /// Claim the key before the transaction writes anything else, because its locks stay while it waits here. `docs/stores.md`
    /// has an example.
    ///
    /// # Errors
    /// Those of [`begin`](Self::begin), and [`Invalid`](ErrorKind::Invalid): the transaction belongs to another kind of store.
    /// [`Timeout`](ErrorKind::Timeout): the key is in progress outside of a transaction, or another transaction holds it for
    /// longer than the database's lock timeout. Roll back, and begin again later.
    pub fn claim_in<T: Transaction>(self, tx: &mut T) -> Result<BeginIn<'t>, Error> {
        let (shared, mut asking) = (self.shared(), self.asking()?);
        let store = the_store::<T>(shared)?;
        let long_from = clock::from_now(shared.config.log_wait_after);
        let mut turn = match ClaimAttempt::new(shared, asking.clone(), None).until_turn()? {
            Turned::Turn(turn) => turn,
            Turned::Begun(begun) => return Ok(BeginIn::without_lead(begun)),
        };
        // Not for long: the caller's transaction may have locked what this writes.
        let deadline = clock::instant_after(Duration::from_millis(250));
        shared.find_former_name(&mut asking, deadline)?;
        if let Some((stamp, answer)) = shared.unrecorded_answer(&asking, turn.awaited, deadline) {
            let begun = answer.outcome();
            // The store had less time than others give it: after an error the next follower asks.
            if stamp != NOT_FROM_STORE {
                turn.answer_all(shared, stamp, answer);
            }
            return begun.map(BeginIn::without_lead);
        }
        turn.waits_for_others(long_from); // for as long as another transaction holds the key
        // No mark that somebody waits: it would be inside the transaction, where nobody sees it.
        let (claimed, duties) = shared.claim_inside((tx, store), &mut asking, &turn)?;
        match claimed {
            Claimed::Lead(grant) => {
                shared.count_lead(grant.attempt, grant.taken_over);
                turn.leads_here();
                let held = Held { token: turn.token, epoch: grant.epoch };
                let (key, ttl) = (asking.key, asking.ttl);
                let taken_over = grant.taken_over;
                let claimed = Box::new(Inside { shared, turn, key, held, ttl, taken_over, duties });
                let (attempt, checkpoint) = (grant.attempt, grant.checkpoint);
                Ok(BeginIn::Lead(LeadIn { claimed, attempt, checkpoint }))
            }
            // What a transaction sees may be older than those who follow it, or its own: they ask the store.
            Claimed::Completed(response) => {
                let response = kept(&response)?;
                shared.count(&Ok(Begun::Replayed(response.clone())));
                Ok(BeginIn::Replayed(response))
            }
            Claimed::InProgress { .. } => Err(Error::new(
                ErrorKind::Timeout,
                "the key is in progress outside of this transaction; roll back, and begin again later",
            )),
            Claimed::Mismatch => Err(ErrorKind::Mismatch.into()),
            Claimed::Unknown => Err(ErrorKind::Unknown.into()),
        }
    }
}

impl<'t> LeadIn<'t> {
    /// Grows with every leader of the key: see [`Lead::fence`](super::Lead::fence).
    pub fn fence(&self) -> u64 {
        self.claimed.held.epoch
    }

    /// 1 for the first leader, and one more for each that took over.
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// The bytes that an earlier leader left.
    pub fn checkpoint(&self) -> Option<&[u8]> {
        self.checkpoint.as_deref()
    }

    /// How long its response is kept, in place of the ttl of the request or the table.
    pub(crate) fn keep_for(&mut self, ttl: Duration) {
        self.claimed.ttl = ttl;
    }

    /// Writes the response inside the transaction. It is kept for the ttl of the request or the table.
    ///
    /// # Errors
    /// [`RefusedIn`] gives back the response, and also the lead unless the error is [`Stale`](ErrorKind::Stale). Write another
    /// response, or roll back.
    pub fn complete_in<T: Transaction>(
        self,
        tx: &mut T,
        response: Response,
    ) -> Result<Uncommitted<'t>, RefusedIn<'t>> {
        match self.write(tx, &response) {
            Ok(Settled::Done) => {
                Ok(Uncommitted { claimed: self.claimed, response, is_free: false })
            }
            Ok(Settled::Stale) => {
                Err(RefusedIn { error: ErrorKind::Stale.into(), response, lead: None })
            }
            Err(error) => Err(RefusedIn { error, response, lead: Some(self) }),
        }
    }

    /// Gives the key back inside the transaction, whose other rows commit: it is as it was before. Callers that wait get
    /// the response, which isn't kept.
    pub(crate) fn cancel_in<T: Transaction>(
        self,
        tx: &mut T,
        response: Response,
    ) -> Result<Uncommitted<'t>, RefusedIn<'t>> {
        let Inside { shared, key, held, ttl, taken_over, duties, .. } = &*self.claimed;
        let release = if *taken_over {
            Release::Abandon
        } else {
            Release::Cancel { successor: false, keep: remembered(*ttl) }
        };
        let released = the_store::<T>(shared)
            .and_then(|it| duties.release_in((tx, it), (key, *held), release));
        match released {
            Ok(_) => Ok(Uncommitted { claimed: self.claimed, response, is_free: true }),
            Err(error) => Err(RefusedIn { error, response, lead: Some(self) }),
        }
    }

    fn write<T: Transaction>(&self, tx: &mut T, response: &Response) -> Result<Settled, Error> {
        let Inside { shared, key, held, ttl, duties, .. } = &*self.claimed;
        shared.check_response_len(response)?;
        duties.complete_in((tx, the_store::<T>(shared)?), (key, *held), response, *ttl)
    }
}

/// A completion that wasn't written. It gives back the response.
///
/// ```
/// use onceflight::idempotency::LeadIn;
/// use onceflight::store::Transaction;
/// use onceflight::{Error, Response};
///
/// fn publish<T: Transaction>(lead: LeadIn<'_>, mut transaction: T, page: Response) -> Result<(), Error> {
///     let written = lead.complete_in(&mut transaction, page).or_else(|refused| match refused.lead {
///         Some(lead) => lead.complete_in(&mut transaction, Response::new(413, b"")),
///         None => Err(refused),
///     });
///     written?.commit(transaction)
/// }
/// ```
#[derive(Debug)]
pub struct RefusedIn<'t> {
    /// Why it wasn't written.
    pub error: Error,
    /// The response that wasn't written.
    pub response: Response,
    /// The lead, if it can still be settled.
    pub lead: Option<LeadIn<'t>>,
}

crate::error::refusal!(RefusedIn<'_>);

impl Uncommitted<'_> {
    /// Commits the caller's transaction, and shares the response with all callers that wait.
    ///
    /// If the answer to the commit is lost, this asks the store whether the response is there. If it is, the caller's rows are
    /// there, too.
    ///
    /// # Errors
    /// The transaction's error, if nothing is committed yet. A server that lost its connection may still commit later: the next
    /// caller with the key finds out. [`Store`](ErrorKind::Store): the store can't be asked. Begin again with the same key.
    pub fn commit<T: Transaction>(self, tx: T) -> Result<(), Error> {
        let Self { claimed, response, is_free } = self;
        let Inside { shared, mut turn, key, held, ttl, duties, .. } = *claimed;
        turn.wait_for(held.epoch);
        let stamp = shared.callers.stamp(&key);
        if let Err(error) = tx.commit() {
            if is_free {
                return Err(error); // no record would tell
            }
            // Sent again outside the transaction, a completion that was committed is done, and one that
            // wasn't has no record to complete.
            let again = shared.persist(|store, deadline| {
                store.complete(&key, held, &duties.sealed(&response), ttl, deadline)
            })?;
            if again == Settled::Stale {
                return Err(error);
            }
        }
        turn.answer_or_pass_on(shared, stamp, GroupAnswer::Shared(response));
        Ok(())
    }
}

/// The table's store, as transactions of that kind need it.
fn the_store<T: Transaction>(shared: &StoreTable) -> Result<&T::Store, Error> {
    let store: &dyn Any = &*shared.store;
    store.downcast_ref().ok_or_else(|| {
        Error::new(
            ErrorKind::Invalid,
            "the transaction belongs to another kind of database than the table's store; use one of that store",
        )
    })
}

impl fmt::Debug for LeadIn<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeadIn").field("fence", &self.fence()).finish_non_exhaustive()
    }
}

impl fmt::Debug for Uncommitted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Uncommitted").field("response", &self.response).finish_non_exhaustive()
    }
}
