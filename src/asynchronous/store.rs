//! Keys that outlive the process, without blocking a thread that polls.
//!
//! What blocks is the synchronous call itself, on a thread of the table. A store in memory doesn't block, and is
//! asked at once: two switches of threads would cost many times what it does.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;

use crate::error::{Error, ErrorKind};
use crate::idempotency::internal::{
    Begun, BlockingTask, ClaimAttempt, ClaimRequest, GrantedLead, PendingBegin, StoreTable,
    publish, spawn_blocking,
};
use crate::idempotency::{Begin, Lead, Refused, Request};
use crate::platform::signals;
use crate::platform::sync::Mutex;
use crate::store::Response;
use crate::table::internal::Waker;
use crate::table::{Outcome, Role};

/// Holds a table open: the last hold that goes closes it.
pub(super) struct Hold(pub Arc<StoreTable>);

impl Hold {
    pub fn on(shared: &Arc<StoreTable>) -> Self {
        shared.acquire_handle();
        Self(Arc::clone(shared))
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if self.0.release_handle() {
            let shared = Arc::clone(&self.0);
            // It waits for the table's threads, and so isn't one of them.
            if signals::spawn("onceflight-close", move || shared.shutdown()).is_err() {
                self.0.shutdown();
            }
        }
    }
}

impl Request<'_, '_> {
    /// [`run`](Self::run) for work that owns what it uses. A thread of its own renews a [stale](Self::stale_for) response, so this caller
    /// gets the old one at once, too. That thread holds the table open. While 64 refreshes of the table
    /// are running in the background, callers receive the stale response without starting another.
    pub fn run_detached(
        self,
        work: impl FnOnce() -> Response + Send + 'static,
    ) -> Result<Outcome<Response>, Error> {
        let refresher = &self.shared().refresher;
        let refresh = refresher.policy();
        let begun = self.begin_as(ClaimRequest { thread: 0, refresh, ..self.claim_request()? })?;
        let old = if let Begin::Lead(lead) = &begun { lead.stale() } else { None };
        Ok(match (begun, old) {
            (Begin::Lead(lead), Some(value)) => {
                let lead = StoreLead::new(self.shared(), lead.into_granted());
                refresher.spawn_thread(move || {
                    let response = work();
                    lead.publish_blocking(response);
                });
                Outcome { value, role: Role::Replayed }
            }
            (begun, _) => begun.run(work),
        })
    }

    /// Leads, or waits for the outcome, without blocking the thread. The future holds the table open, and can go to another
    /// task. [`same_thread`](Self::same_thread) says nothing here.
    ///
    /// # Errors
    /// As [`begin`](Self::begin).
    pub fn begin_async(self) -> impl Future<Output = Result<StoreBegin, Error>> + Send + use<> {
        let (hold, request) = (Hold::on(self.shared()), self.claim_request());
        async move { begin(&hold.0, request?).await }
    }
}

/// Leads, or waits for the outcome, without blocking the thread.
pub(super) async fn begin(
    shared: &Arc<StoreTable>,
    request: ClaimRequest,
) -> Result<StoreBegin, Error> {
    let request = ClaimRequest { thread: 0, ..request };
    let begun = match at_once(shared, &request) {
        Some(begun) => begun,
        None => by_threads(shared, request)?.await,
    };
    Ok(match begun? {
        Begun::Lead(granted) => StoreBegin::Lead(StoreLead::new(shared, granted)),
        Begun::Shared(response) => StoreBegin::Shared(response),
        Begun::Replayed(response) => StoreBegin::Replayed(response),
        Begun::Bypass => StoreBegin::Bypass,
    })
}

/// The outcome, if nobody has to be waited for, neither a store nor another caller.
fn at_once(shared: &Arc<StoreTable>, request: &ClaimRequest) -> Option<Result<Begun, Error>> {
    if !shared.is_in_memory() {
        return None;
    }
    let once = ClaimRequest { timeout: Duration::ZERO, ..request.clone() };
    let begun = ClaimAttempt::new(shared, once, None).step()?;
    let in_flight = matches!(&begun, Err(error) if error.kind() == ErrorKind::Timeout);
    if in_flight && !request.timeout.is_zero() {
        return None;
    }
    shared.driver.count_outcome(&begun);
    Some(begun)
}

/// A begin that the threads of the table make.
fn by_threads(
    shared: &Arc<StoreTable>,
    request: ClaimRequest,
) -> Result<impl Future<Output = Result<Begun, Error>> + use<>, Error> {
    let task = Arc::new(WaitingTask::default());
    let mut pending = PendingBegin::begin(shared, request, Arc::clone(&task) as Arc<dyn Waker>)?;
    Ok(poll_fn(move |cx| {
        let before = task.0.lock().replace(cx.waker().clone());
        drop(before); // a user's, and so with nothing locked
        pending.poll().map_or(Poll::Pending, Poll::Ready)
    }))
}

#[derive(Default)]
struct WaitingTask(Mutex<Option<task::Waker>>);

impl Waker for WaitingTask {
    fn wake(&self) {
        let waker = self.0.lock().take();
        waker.inspect(Waker::wake);
    }
}

/// What [`begin_async`](Request::begin_async) returns.
///
/// ```
/// # pollster::block_on(async {
/// use onceflight::asynchronous::StoreBegin;
/// use onceflight::store::MemoryStore;
/// use onceflight::{IdempotencyTable, Response};
/// use std::sync::Arc;
///
/// let table = IdempotencyTable::over(Arc::new(MemoryStore::new()))?;
/// let receipt = match table.request("order 7").begin_async().await? {
///     StoreBegin::Lead(lead) => {
///         let receipt = Response::new(201, b"paid"); // await what you need here
///         lead.complete(receipt.clone()).await?;
///         receipt
///     }
///     StoreBegin::Shared(receipt) | StoreBegin::Replayed(receipt) => receipt,
///     StoreBegin::Bypass => Response::new(201, b"paid"), // do your own work
/// };
/// assert_eq!(receipt.status(), 201);
/// # Ok::<(), onceflight::Error>(())
/// # }).unwrap();
/// ```
#[must_use = "a dropped lead abandons its key"]
#[derive(Debug)]
pub enum StoreBegin {
    /// This caller does the work, and settles the lead.
    Lead(StoreLead),
    /// The response of the leader that this caller waited for, in this process or in another one.
    Shared(Response),
    /// A response that was kept.
    Replayed(Response),
    /// The leader declined to share its response. Do the work yourself; there is nothing to settle.
    Bypass,
}

/// A [`Lead`] for asynchronous programs. It holds its table open, can go to another task, and its methods don't block.
///
/// What you call is done in the order of the calls, and a future only tells how it ended: whoever drops it, even before the
/// first poll, stops nothing. If you drop the lead, a thread of the table abandons it.
///
/// ```
/// use onceflight::asynchronous::StoreBegin;
/// use onceflight::store::MemoryStore;
/// use onceflight::{IdempotencyTable, Response};
/// use std::sync::Arc;
///
/// let table = IdempotencyTable::over(Arc::new(MemoryStore::new()))?;
/// pollster::block_on(async {
///     if let StoreBegin::Lead(lead) = table.request("order 7").begin_async().await? {
///         lead.set_checkpoint(b"charged".to_vec()).await?;
///         lead.complete(Response::new(201, b"paid")).await.map_err(|refused| refused.error)?;
///     }
///     Ok::<(), onceflight::Error>(())
/// })?;
/// # Ok::<(), onceflight::Error>(())
/// ```
#[must_use = "a dropped lead abandons its key"]
pub struct StoreLead {
    hold: Hold,
    /// `None` once it is settled.
    granted: Option<GrantedLead>,
}

/// A completion that failed. It gives back the response.
///
/// ```
/// use onceflight::Response;
/// use onceflight::asynchronous::{StoreLead, StoreRefused};
///
/// async fn complete(lead: StoreLead) {
///     if let Err(StoreRefused { error, response, .. }) = lead.complete(Response::new(201, b"paid")).await {
///         eprintln!("{} bytes aren't stored: {error}", response.data().len());
///     }
/// }
/// ```
#[derive(Debug)]
pub struct StoreRefused {
    /// Why it failed.
    pub error: Error,
    /// The response that wasn't stored.
    pub response: Response,
    /// The lead, if it can still be settled.
    pub lead: Option<StoreLead>,
}

#[allow(clippy::redundant_closure_for_method_calls)] // a method itself is one lifetime's
impl StoreLead {
    fn new(shared: &Arc<StoreTable>, granted: GrantedLead) -> Self {
        Self { hold: Hold::on(shared), granted: Some(granted) }
    }

    /// See [`Lead::fence`].
    pub fn fence(&self) -> u64 {
        self.granted().fence
    }

    /// See [`Lead::attempt`].
    pub fn attempt(&self) -> u32 {
        self.granted().attempt
    }

    /// See [`Lead::stale`].
    pub fn stale(&self) -> Option<Response> {
        self.hold.0.driver.outdated_response(self.granted().id)
    }

    /// See [`Lead::checkpoint`].
    pub fn checkpoint(&self) -> Option<&[u8]> {
        self.granted().checkpoint.as_deref()
    }

    /// See [`Lead::complete`].
    pub fn complete(
        self,
        response: Response,
    ) -> impl Future<Output = Result<(), StoreRefused>> + Send + use<> {
        self.finish(response, None)
    }

    /// See [`Lead::complete_for`].
    pub fn complete_for(
        self,
        response: Response,
        ttl: Duration,
    ) -> impl Future<Output = Result<(), StoreRefused>> + Send + use<> {
        self.finish(response, Some(ttl))
    }

    settles! {
        impl Future<Output = Result<(), Error>> + Send + use<>:
        complete_unkept(status: i32), cancel(), cancel_with(response: Response), abandon(),
        abandon_with(response: Response), decline()
    }

    /// See [`Lead::renew`].
    pub fn renew(&self, lease: Duration) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        self.alter(move |shared, id| shared.driver.renew(id, Some(lease)))
    }

    /// See [`Lead::set_checkpoint`].
    pub fn set_checkpoint(
        &self,
        data: Vec<u8>,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        self.alter(move |shared, id| shared.driver.checkpoint(id, &data))
    }

    /// Shows the synchronous lead, of which nothing may block.
    pub(crate) fn show<T>(&self, look: impl FnOnce(&Lead<'_>) -> T) -> T {
        let lead = Lead::new(&self.hold.0, self.granted().clone());
        let seen = look(&lead);
        drop(lead.into_granted());
        seen
    }

    /// The longest response that its table keeps.
    pub(crate) fn max_response_len(&self) -> usize {
        self.hold.0.config().max_response_len
    }

    fn granted(&self) -> &GrantedLead {
        self.granted.as_ref().expect("a lead that was settled is gone")
    }

    fn alter(
        &self,
        verb: impl FnOnce(&StoreTable, u64) -> Result<(), Error> + Send + 'static,
    ) -> BlockingTask<Result<(), Error>> {
        let (shared, id) = (Arc::clone(&self.hold.0), self.granted().id);
        spawn_blocking(&self.hold.0, id, move || verb(&shared, id))
    }

    /// Has the synchronous lead settled as `verb` does it, after what was called before. It goes on if the future is dropped.
    pub(crate) fn settle<T: Send + 'static>(
        mut self,
        verb: impl FnOnce(Lead<'_>) -> T + Send + 'static,
    ) -> BlockingTask<T> {
        let granted = self.granted.take().expect("a lead is settled once");
        let shared = Arc::clone(&self.hold.0);
        spawn_blocking(&shared, granted.id, move || verb(Lead::new(&self.hold.0, granted)))
    }

    /// Stores and shares what `run_async` has made.
    pub(super) fn publish(self, response: Response) -> BlockingTask<Role> {
        self.note_result(&response, None);
        self.settle(move |lead| publish(lead, response))
    }

    /// Like [`publish`](Self::publish), but calls the store on this thread.
    fn publish_blocking(mut self, response: Response) {
        let granted = self.granted.take().expect("a lead is settled once");
        publish(Lead::new(&self.hold.0, granted), response);
    }

    /// Passes the lead on, as if it had never been taken.
    pub(super) fn pass(self) {
        let shared = Arc::clone(&self.hold.0);
        drop(self.settle(move |lead| shared.driver.release_unused(lead.into_granted().id)));
    }

    /// The work was executed, even if the table is gone before its thread completes. An error will come from there, too.
    fn note_result(&self, response: &Response, ttl: Option<Duration>) {
        let shared = &self.hold.0;
        if !shared.is_in_memory() && shared.driver.check_response_len(response).is_ok() {
            shared.driver.queue_response(self.granted().id, response.clone(), ttl);
        }
    }

    fn finish(
        self,
        response: Response,
        ttl: Option<Duration>,
    ) -> BlockingTask<Result<(), StoreRefused>> {
        let shared = Arc::clone(&self.hold.0);
        self.note_result(&response, ttl);
        self.settle(move |lead| {
            let completed = match ttl {
                Some(ttl) => lead.complete_for(response, ttl),
                None => lead.complete(response),
            };
            completed.map_err(|Refused { error, response, lead }| {
                let lead = lead.map(|lead| Self::new(&shared, lead.into_granted()));
                StoreRefused { error, response, lead }
            })
        })
    }
}

impl Drop for StoreLead {
    fn drop(&mut self) {
        if let Some(granted) = self.granted.take() {
            // It doesn't hold the table open. Whoever closes that meanwhile abandons the lead, and waits until it is done.
            let shared = Arc::clone(&self.hold.0);
            drop(spawn_blocking(&self.hold.0, granted.id, move || {
                drop(Lead::new(&shared, granted));
            }));
        }
    }
}

impl fmt::Debug for StoreLead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreLead")
            .field("fence", &self.fence())
            .field("attempt", &self.attempt())
            .finish_non_exhaustive()
    }
}

crate::error::impl_rejection!(StoreRefused);
