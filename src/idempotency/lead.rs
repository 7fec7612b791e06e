//! The right to settle a key.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::apart::apart;
use super::callers::Led;
use super::table::StoreTable;
use crate::error::{Error, ErrorKind};
use crate::store::Response;
use crate::table::internal::Settle;

/// A leader's right to settle its key: do the work, then call one of the settling methods.
///
/// Dropping a lead, also by a panic, abandons the key: the work may have happened, and the next caller takes over. After that,
/// every method of the old lead returns [`Stale`](crate::ErrorKind::Stale) and changes nothing. If the store can't be reached
/// for the table's `store_timeout`, a method returns [`Store`](crate::ErrorKind::Store), and the lead can still be settled.
///
/// ```
/// use onceflight::idempotency::Begin;
/// use onceflight::store::MemoryStore;
/// use onceflight::{IdempotencyTable, Response};
/// use std::sync::Arc;
///
/// let table = IdempotencyTable::over(Arc::new(MemoryStore::new()))?;
/// let Begin::Lead(lead) = table.begin("order 7")? else { panic!("the key is new") };
/// lead.set_checkpoint(b"packed")?;
/// drop(lead); // as after a panic
///
/// let Begin::Lead(next) = table.begin("order 7")? else { panic!("nobody leads") };
/// assert_eq!((next.attempt(), next.checkpoint()), (2, Some(&b"packed"[..])));
/// next.complete(Response::new(201, b"sent"))?;
/// # Ok::<(), onceflight::Error>(())
/// ```
#[must_use = "a dropped lead abandons its key"]
pub struct Lead<'t> {
    shared: &'t Arc<StoreTable>,
    led: Led,
}

/// No lead has this number.
const SETTLED: u64 = 0;

/// A completion that failed. It gives back the response.
///
/// ```
/// use onceflight::idempotency::Begin;
/// use onceflight::store::MemoryStore;
/// use onceflight::{ErrorKind, IdempotencyTable, Response};
/// use std::sync::Arc;
///
/// let table = IdempotencyTable::builder().max_response_len(4).over(Arc::new(MemoryStore::new()))?;
/// let Begin::Lead(lead) = table.begin("page")? else { panic!("the key is new") };
/// let refused = lead.complete(Response::new(200, b"too long")).unwrap_err();
/// assert_eq!(refused.error.kind(), ErrorKind::TooLarge);
/// refused.lead.expect("it is still live").complete(Response::new(200, b"ok"))?;
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Debug)]
pub struct Refused<'t> {
    /// Why it failed.
    pub error: Error,
    /// The response that wasn't stored.
    pub response: Response,
    /// The lead, if it can still be settled.
    pub lead: Option<Lead<'t>>,
}

impl<'t> Lead<'t> {
    pub(crate) fn new(shared: &'t Arc<StoreTable>, led: Led) -> Self {
        Self { shared, led }
    }

    /// Without its table, and with nothing to abandon.
    pub(crate) fn into_led(mut self) -> Led {
        let led = self.led.clone();
        self.led.number = SETTLED;
        led
    }

    /// A number that grows with every leader of the key, in all processes. Another system can refuse a number that is lower
    /// than the highest it has seen.
    pub fn fence(&self) -> u64 {
        self.led.fence
    }

    /// 1 for the first leader, and one more for each that took over.
    pub fn attempt(&self) -> u32 {
        self.led.attempt
    }

    /// How many callers of this process wait for the response. 0 after another leader has taken over.
    pub fn followers(&self) -> usize {
        self.shared.followers(self.led.number)
    }

    /// The [stale](super::Builder::stale_for) response that this lead renews. With it the leader can answer at once, and work afterwards.
    pub fn stale(&self) -> Option<Response> {
        self.shared.stale_of(self.led.number)
    }

    /// The bytes that an earlier leader left.
    pub fn checkpoint(&self) -> Option<&[u8]> {
        self.led.checkpoint.as_deref()
    }

    /// Leaves bytes for the next leader, in place of earlier ones.
    pub fn set_checkpoint(&self, data: &[u8]) -> Result<(), Error> {
        self.shared.checkpoint(self.led.number, data)
    }

    /// Describes what went wrong, for [`last_failure`](Self::last_failure) in the next attempt, and for operators. The text is
    /// stored when the lead is settled, and kept as long as a response. It is cut off after 4,096 bytes.
    ///
    /// ```
    /// use onceflight::idempotency::Begin;
    /// use onceflight::store::MemoryStore;
    /// use onceflight::IdempotencyTable;
    /// use std::sync::Arc;
    ///
    /// let table = IdempotencyTable::over(Arc::new(MemoryStore::new()))?;
    /// let Begin::Lead(lead) = table.begin("order 7")? else { panic!("the key is new") };
    /// lead.set_failure("out of stock")?;
    /// lead.cancel()?;
    /// assert_eq!(table.last_failure("order 7")?.as_deref(), Some("out of stock"));
    /// # Ok::<(), onceflight::Error>(())
    /// ```
    pub fn set_failure(&self, text: &str) -> Result<(), Error> {
        self.shared.set_failure(self.led.number, text)
    }

    /// The same in the leader's place, if it hasn't said why.
    #[cfg_attr(not(feature = "http"), allow(dead_code))]
    pub(crate) fn explain_failure(&self, text: &str) -> Result<(), Error> {
        self.shared.explain_failure(self.led.number, text)
    }

    /// Why the last attempt failed, if its leader stored a text. This asks the store.
    pub fn last_failure(&self) -> Result<Option<String>, Error> {
        self.shared.last_failure(self.led.number)
    }

    /// [`set_checkpoint`](Self::set_checkpoint) for code that doesn't have the lead in hand.
    pub(crate) fn checkpoints(&self) -> Checkpoints {
        Checkpoints { shared: Arc::downgrade(self.shared), lead: self.led.number }
    }

    /// Makes the lease end `lease` from now. `Duration::MAX` never ends.
    pub fn renew(&self, lease: Duration) -> Result<(), Error> {
        self.shared.renew(self.led.number, Some(lease))
    }

    /// Stores the response, and shares it with all callers that wait.
    ///
    /// # Errors
    /// [`Refused`] gives back the response. After [`TooLarge`](crate::ErrorKind::TooLarge) and
    /// [`Store`](crate::ErrorKind::Store) it gives back the lead, too. After `TooLarge`, complete with a shorter response; if
    /// you drop the lead, the store learns that the work was done, as by [`complete_unkept`](Self::complete_unkept). After
    /// `Store`, complete again, or drop the lead: then this process goes on storing the response.
    pub fn complete(self, response: Response) -> Result<(), Refused<'t>> {
        self.finish(response, None)
    }

    /// Does what [`complete`](Self::complete) does, and keeps the response for `ttl`. Zero shares it without keeping it.
    pub fn complete_for(self, response: Response, ttl: Duration) -> Result<(), Refused<'t>> {
        self.finish(response, Some(ttl))
    }

    /// Completes without a response, because it is too large or can't be written as bytes. All other callers get
    /// [`NotKept`](crate::ErrorKind::NotKept) with this status until the ttl has passed, and nobody does the work again.
    pub fn complete_unkept(self, status: i32) -> Result<(), Error> {
        self.finish(Response::unkept(status), None).map_err(|refused| refused.error)
    }

    fn finish(self, response: Response, ttl: Option<Duration>) -> Result<(), Refused<'t>> {
        match self.shared.complete(self.led.number, &response, ttl) {
            Ok(()) => {
                self.disarm();
                Ok(())
            }
            Err(error) => {
                if self.shared.is_live(self.led.number) {
                    return Err(Refused { error, response, lead: Some(self) });
                }
                // It has nothing to abandon. If it was lost while the store failed, that is what counts.
                let lost = matches!(error.kind(), ErrorKind::Store | ErrorKind::TooLarge);
                self.disarm();
                let error = if lost { ErrorKind::Stale.into() } else { error };
                Err(Refused { error, response, lead: None })
            }
        }
    }

    /// It has nothing to abandon any more.
    fn disarm(mut self) {
        self.led.number = SETTLED;
    }

    /// Settles: nothing happened in this attempt, and the next caller leads. If an earlier attempt was lost, the next leader
    /// still learns that from its [`attempt`](Self::attempt).
    pub fn cancel(self) -> Result<(), Error> {
        self.settle(Settle::Cancel)
    }

    /// Settles: nothing happened, and callers that wait in this process get this response instead of leading. It isn't kept.
    /// Callers that wait in other processes lead.
    pub fn cancel_with(self, response: Response) -> Result<(), Error> {
        self.settle(Settle::CancelWith(response))
    }

    /// Settles: the server has refused the request, and callers that wait get this response, in other processes, too.
    pub(crate) fn refuse_with(self, response: Response) -> Result<(), Error> {
        self.settle(Settle::Refuse(response))
    }

    /// Settles: the work may have happened. The next caller takes over, or the key is held, by the table's policy.
    pub fn abandon(self) -> Result<(), Error> {
        self.settle(Settle::Abandon)
    }

    /// Settles: the work may have happened, and callers that wait in this process get this response. It isn't kept. The next
    /// caller takes over, or the key is held, by the table's policy.
    pub fn abandon_with(self, response: Response) -> Result<(), Error> {
        self.settle(Settle::AbandonWith(response))
    }

    /// Settles: the response isn't for others. Callers that wait in this process do their own work.
    pub fn decline(self) -> Result<(), Error> {
        self.settle(Settle::Decline)
    }

    /// What failed is dropped, and so given up: if the store couldn't be told now, it will be later.
    fn settle(self, how: Settle<Response>) -> Result<(), Error> {
        let settled = self.shared.settle(self.led.number, how);
        if settled.is_ok() {
            self.disarm();
        }
        settled
    }
}

impl Drop for Lead<'_> {
    fn drop(&mut self) {
        if self.led.number != SETTLED && !self.shared.forked() {
            self.shared.give_up(self.led.number, self.shared.last_deadline());
        }
    }
}

/// Where a lead's checkpoint can be left. It keeps neither the lead nor its table: past the settle, or
/// without the table, the lead is stale.
#[derive(Clone)]
pub(crate) struct Checkpoints {
    shared: Weak<StoreTable>,
    lead: u64,
}

impl Checkpoints {
    /// [`Lead::set_checkpoint`].
    pub fn set(&self, data: &[u8]) -> Result<(), Error> {
        let shared = self.shared.upgrade().ok_or(ErrorKind::Stale)?;
        shared.checkpoint(self.lead, data)
    }

    /// The same without blocking the thread. It begins at once.
    pub fn set_async(
        &self,
        data: Vec<u8>,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let (shared, lead) = (self.shared.upgrade(), self.lead);
        let set = shared.map(|shared| {
            apart(&Arc::clone(&shared), lead, move || shared.checkpoint(lead, &data))
        });
        async move {
            match set {
                Some(set) => set.await,
                None => Err(ErrorKind::Stale.into()),
            }
        }
    }
}

impl fmt::Debug for Checkpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checkpoints").finish_non_exhaustive()
    }
}

impl fmt::Debug for Lead<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lead")
            .field("fence", &self.led.fence)
            .field("attempt", &self.led.attempt)
            .finish_non_exhaustive()
    }
}

crate::error::refusal!(Refused<'_>);
