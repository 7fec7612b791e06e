//! `run_async_scoped` for the store-backed table. The leader awaits its work itself. A follower
//! polls the key's shared work as in `run.rs`, because its leader may have called `run_async`.

use std::convert::Infallible;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use super::StoreBegin;
use super::run::{begin_polling_work, run_work};
use super::store::TableHandle;
use crate::error::{Error, RunError};
use crate::idempotency::internal::{ClaimRequest, WorkOfKey};
use crate::idempotency::{FallibleRequest, IdempotencyTable, Request};
use crate::store::Response;
use crate::table::internal::{Refresh, Share};
use crate::table::{Outcome, Role};

impl IdempotencyTable {
    /// Like [`run_async`](Self::run_async), for work that borrows or is not `Send`. The returned
    /// future is `Send` if the work is.
    ///
    /// As with the [in-memory table](crate::DedupTable::run_async_scoped), only this caller polls
    /// `work`. If the leader's future is dropped or its work panics, the key is abandoned. The
    /// caller that refreshes a [stale](crate::idempotency::Builder::stale_for) response waits for
    /// the new one.
    ///
    /// ```
    /// # pollster::block_on(async {
    /// use onceflight::store::MemoryStore;
    /// use onceflight::{IdempotencyTable, Response};
    /// use std::sync::Arc;
    ///
    /// let table = IdempotencyTable::over(Arc::new(MemoryStore::new()))?;
    /// let order = String::from("3 teas");
    /// let work = async { Response::new(201, order.as_bytes()) };
    /// assert_eq!(table.run_async_scoped("order 7", work).await?.value.data(), b"3 teas");
    /// # Ok::<(), onceflight::Error>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Deadlocks
    /// Work that asks for its own key hangs, and a leader that is neither polled nor dropped stalls
    /// its followers in all processes. [`max_lead`](crate::idempotency::Builder::max_lead) limits
    /// both waits.
    ///
    /// # Errors
    /// The errors of [`Request::begin`].
    pub fn run_async_scoped<Q, W>(
        &self,
        key: &Q,
        work: W,
    ) -> impl Future<Output = Result<Outcome<Response>, Error>> + use<Q, W>
    where
        Q: AsRef<[u8]> + ?Sized,
        W: Future<Output = Response>,
    {
        self.request(key).run_async_scoped(work)
    }

    /// Like [`run_async_scoped`](Self::run_async_scoped), for work that can fail. Errors are shared
    /// and recorded exactly as with [`try_run`](Self::try_run).
    pub fn try_run_async_scoped<Q, W, E>(
        &self,
        key: &Q,
        work: W,
    ) -> impl Future<Output = Result<Outcome<Response>, RunError<E>>> + use<Q, W, E>
    where
        Q: AsRef<[u8]> + ?Sized,
        W: Future<Output = Result<Response, E>>,
        E: Display + Send + Sync + 'static,
    {
        self.request(key).try_run_async_scoped(work)
    }
}

impl Request<'_, '_> {
    /// See [`IdempotencyTable::run_async_scoped`]. The [`timeout`](Self::timeout) limits only the
    /// wait for another caller's work.
    pub fn run_async_scoped<W>(
        self,
        work: W,
    ) -> impl Future<Output = Result<Outcome<Response>, Error>> + use<W>
    where
        W: Future<Output = Response>,
    {
        let run = self.try_run_async_scoped(async move { Ok::<_, Infallible>(work.await) });
        async move { run.await.map_err(RunError::into_table_error) }
    }

    /// See [`IdempotencyTable::try_run_async_scoped`].
    pub fn try_run_async_scoped<W, E>(
        self,
        work: W,
    ) -> impl Future<Output = Result<Outcome<Response>, RunError<E>>> + use<W, E>
    where
        W: Future<Output = Result<Response, E>>,
        E: Display + Send + Sync + 'static,
    {
        FallibleRequest::uncached(self).try_run_async_scoped(work)
    }
}

impl<F> FallibleRequest<'_, '_, F> {
    /// See [`IdempotencyTable::try_run_async_scoped`].
    pub fn try_run_async_scoped<W, E>(
        self,
        work: W,
    ) -> impl Future<Output = Result<Outcome<Response>, RunError<E>>> + use<F, W, E>
    where
        F: FnOnce(&E) -> Option<Duration>,
        W: Future<Output = Result<Response, E>>,
        E: Display + Send + Sync + 'static,
    {
        // Each nested future below reserves space for its own copy of the work, which may be large.
        let work = Box::pin(work);
        let table = TableHandle::new(self.request.shared());
        let request = self.claim_request::<E>();
        let ttl_of = self.ttl_of;
        async move {
            let shared = &table.0;
            let request = ClaimRequest { refresh: Refresh::BackOff, ..request? };
            let key_work = WorkOfKey::new(Arc::clone(shared), &request)?;
            let share = Share::new(key_work.work(), request.timeout)?;
            let (value, role) = match begin_polling_work(shared, request, &share).await? {
                StoreBegin::Lead(lead) => {
                    // This caller no longer waits for the shared work, and must not keep it alive.
                    drop(share);
                    run_work(lead, work, ttl_of).await?
                }
                StoreBegin::Shared(response) => (response, Role::Shared),
                StoreBegin::Replayed(response) => {
                    share.work().assist().await;
                    (response, Role::Replayed)
                }
                StoreBegin::Bypass => {
                    drop(share);
                    (work.await.map_err(RunError::from_work)?, Role::Bypassed)
                }
            };
            Ok(Outcome { value, role })
        }
    }
}
