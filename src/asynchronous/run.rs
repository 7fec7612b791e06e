//! `run` for asynchronous work, over a store: `begin_async`, and work that all callers in this process poll (`table/work.rs`).

use std::convert::Infallible;
use std::fmt::Display;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use super::store::{Hold, begin};
use super::{StoreBegin, StoreLead};
use crate::error::{Error, RunError};
use crate::idempotency::internal::{ClaimRequest, WorkOfKey};
use crate::idempotency::{IdempotencyTable, Request};
use crate::platform::clock::FOREVER;
use crate::store::Response;
use crate::table::internal::{Refresh, Runtime, Share, SharedWork};
use crate::table::{Outcome, Role};

impl IdempotencyTable {
    /// Awaits `work`, or the work of the caller that came first, in any process. It blocks no thread, and needs no particular
    /// runtime. The future holds the table open, and can go to another task.
    ///
    /// The work belongs to all callers of `run_async` in this process that wait for it, as [in memory](crate::DedupTable::run_async).
    /// When the last of them is dropped, so is the work, and its key is abandoned. If it must not stop halfway, as a payment
    /// mustn't, spawn this future as a task.
    ///
    /// ```
    /// # pollster::block_on(async {
    /// use onceflight::store::MemoryStore;
    /// use onceflight::{IdempotencyTable, Response};
    /// use std::sync::Arc;
    ///
    /// let table = IdempotencyTable::over(Arc::new(MemoryStore::new()))?;
    /// let receipt = table.run_async("order 7", async { Response::new(201, b"paid") }).await?;
    /// assert_eq!(receipt.value.data(), b"paid");
    /// # Ok::<(), onceflight::Error>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Those of [`Request::begin`].
    pub fn run_async<Q, W>(
        &self,
        key: &Q,
        work: W,
    ) -> impl Future<Output = Result<Outcome<Response>, Error>> + Send + use<Q, W>
    where
        Q: AsRef<[u8]> + ?Sized,
        W: Future<Output = Response> + Send + 'static,
    {
        self.request(key).run_async(work)
    }

    /// [`run_async`](Self::run_async) for work that may fail. The callers that wait in this process share its error, which needn't
    /// be `Clone`.
    ///
    /// The key is abandoned, and the error's text becomes its [`last_failure`](Self::last_failure). So any other caller does the
    /// work again, or with [`at_most_once`](crate::idempotency::Builder::at_most_once) gets
    /// [`Unknown`](crate::ErrorKind::Unknown). To keep a refusal, return it as a response.
    pub fn try_run_async<Q, W, E>(
        &self,
        key: &Q,
        work: W,
    ) -> impl Future<Output = Result<Outcome<Response>, RunError<E>>> + Send + use<Q, W, E>
    where
        Q: AsRef<[u8]> + ?Sized,
        W: Future<Output = Result<Response, E>> + Send + 'static,
        E: Display + Send + Sync + 'static,
    {
        self.request(key).try_run_async(work)
    }
}

impl Request<'_, '_> {
    /// See [`IdempotencyTable::run_async`]. The [`timeout`](Self::timeout) limits the wait for another caller's work, and not this
    /// one's.
    pub fn run_async<W>(
        self,
        work: W,
    ) -> impl Future<Output = Result<Outcome<Response>, Error>> + Send + use<W>
    where
        W: Future<Output = Response> + Send + 'static,
    {
        let run = self.try_run_async(async move { Ok::<_, Infallible>(work.await) });
        async move { run.await.map_err(RunError::into_table_error) }
    }

    /// See [`IdempotencyTable::try_run_async`].
    pub fn try_run_async<W, E>(
        self,
        work: W,
    ) -> impl Future<Output = Result<Outcome<Response>, RunError<E>>> + Send + use<W, E>
    where
        W: Future<Output = Result<Response, E>> + Send + 'static,
        E: Display + Send + Sync + 'static,
    {
        let (hold, request) = (Hold::on(self.shared()), self.claim_request());
        async move {
            let (shared, refresher) = (&hold.0, &hold.0.refresher);
            // Without a runtime the refresh is in the foreground, where the limit does not apply.
            let refresh = Runtime::current().map_or(Refresh::BackOff, |_| refresher.policy());
            let request = ClaimRequest { refresh, ..request? };
            let (of_key, timeout) =
                (WorkOfKey::new(Arc::clone(shared), &request)?, request.timeout);
            let share = Share::new(of_key.work(), timeout)?;
            let mut wait = pin!(begin(shared, request));
            let begun = match poll_fn(|cx| share.follow(wait.as_mut(), cx)).await {
                Ok(begun) => begun?,
                Err((error, begun)) => {
                    if let Some(Ok(StoreBegin::Lead(unused))) = begun {
                        unused.pass();
                    }
                    return Err(RunError::Work(error));
                }
            };
            let (value, role) = match begun {
                StoreBegin::Lead(lead) => {
                    if let Some(old) = lead.stale()
                        && let Some(runtime) = Runtime::current()
                    {
                        // Other tasks may have reached the limit while this one awaited the store.
                        if refresher.policy() == Refresh::Never {
                            lead.pass();
                        } else {
                            let share = Share::new(of_key.work(), Duration::ZERO)?;
                            let refresh = attempt(lead, of_key.work(), work);
                            refresher.spawn_task(&runtime, share, refresh, of_key);
                        }
                        return Ok(Outcome { value: old, role: Role::Replayed });
                    }
                    // No timeout limits a leader, so from now on this wait may be a part of a ring.
                    let as_leader;
                    let share = if timeout == FOREVER {
                        &share
                    } else {
                        as_leader = Share::new(of_key.work(), FOREVER)?;
                        &as_leader
                    };
                    share.lead(attempt(lead, Arc::clone(share.work()), work)).await?
                }
                StoreBegin::Shared(response) => (response, Role::Shared),
                StoreBegin::Replayed(response) => (response, Role::Replayed),
                StoreBegin::Bypass => {
                    drop(share); // it waits for nobody's work
                    (work.await.map_err(RunError::of_work)?, Role::Bypassed)
                }
            };
            Ok(Outcome { value, role })
        }
    }
}

/// Does the work, and settles its lead.
async fn attempt<E: Display + Send + Sync + 'static>(
    lead: StoreLead,
    callers: Arc<SharedWork>,
    work: impl Future<Output = Result<Response, E>>,
) -> Result<(Response, Role), RunError<E>> {
    match work.await {
        Ok(response) => Ok((response.clone(), lead.publish(response).await)),
        Err(error) => {
            let (text, error) = (format!("{error:#}"), Arc::new(error));
            // It is refused if the lead is another caller's by now. Then the others wait for that one.
            // The error of a refresh isn't shared, because the other callers may be about to
            // receive the stale response.
            if lead.show(|lead| lead.set_failure(&text)).is_ok() && lead.stale().is_none() {
                callers.fail(&error);
            }
            // If the store is away, this process tells it later.
            let _ = lead.abandon().await;
            Err(RunError::Work(error))
        }
    }
}
