//! `try_run` over a store with its `error_ttl`, and the cache operations that only in-memory tables support.

use std::any::TypeId;
use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::Duration;

use super::claim_request::ClaimRequest;
use super::group::work_error::to_run_error;
use super::request::publish;
use super::{Begin, IdempotencyTable, Request};
use crate::error::{Error, ErrorKind, RunError};
use crate::store::Response;
use crate::table::{Outcome, Role};

impl IdempotencyTable {
    /// Like [`run`](Self::run), for work that can fail.
    ///
    /// If `work` returns an error, the error is shared with the callers of `try_run` and
    /// [`try_run_async`](Self::try_run_async) that were waiting in this process. They receive it in
    /// an [`Arc`], so `E` need not be `Clone`. The error is cached only with
    /// [`error_ttl`](Request::error_ttl), and a [stale](super::Builder::stale_for) response stays
    /// in place. With
    /// [`renew_before`](super::Builder::renew_before) and no `stale_for`, the caller receives the
    /// old response instead of the error, as long as that response is valid.
    ///
    /// The key is abandoned, and the error's text becomes its [`last_failure`](Self::last_failure).
    /// Any other caller then runs the work again or, with
    /// [`at_most_once`](super::Builder::at_most_once), gets [`Unknown`](ErrorKind::Unknown). To
    /// store a definite rejection, such as a declined card, return it as a response.
    ///
    /// ```
    /// use onceflight::store::MemoryStore;
    /// use onceflight::{IdempotencyTable, Response, RunError};
    /// use std::{fs, sync::Arc};
    ///
    /// let table = IdempotencyTable::over(Arc::new(MemoryStore::new()))?;
    /// let report = table.try_run("report", || fs::read("missing.pdf").map(|pdf| Response::new(200, &pdf)));
    /// assert!(matches!(report, Err(RunError::Work(_))));
    /// assert!(table.last_failure("report")?.is_some());
    /// # Ok::<(), onceflight::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`RunError::Work`] if the work failed, and [`RunError::Table`] for the errors of
    /// [`Request::begin`] and for [`WorkFailed`](ErrorKind::WorkFailed).
    pub fn try_run<E: Display + Send + Sync + 'static>(
        &self,
        key: impl AsRef<[u8]>,
        work: impl FnOnce() -> Result<Response, E>,
    ) -> Result<Outcome<Response>, RunError<E>> {
        self.request(key.as_ref()).try_run(work)
    }

    /// Always fails with [`Unsupported`](ErrorKind::Unsupported): only in-memory tables have
    /// [`get`](crate::DedupTable::get). Use [`look_up`](Self::look_up).
    #[allow(clippy::unused_self)] // It mirrors the in-memory table's method.
    pub fn get(&self, _key: impl AsRef<[u8]>) -> Result<Option<Response>, Error> {
        Err(in_memory_only("get", "use look_up to read a key's record"))
    }

    /// Always fails with [`Unsupported`](ErrorKind::Unsupported): only in-memory tables have
    /// [`insert`](crate::DedupTable::insert). Use [`run`](Self::run) to store a response.
    #[allow(clippy::unused_self)] // It mirrors the in-memory table's method.
    pub fn insert(&self, _key: impl AsRef<[u8]>, _response: Response) -> Result<(), Error> {
        Err(in_memory_only("insert", "use run to store a response, after forget to replace one"))
    }

    /// Always fails with [`Unsupported`](ErrorKind::Unsupported): only in-memory tables have
    /// [`clear`](crate::DedupTable::clear). Use [`evict_scope`](Self::evict_scope).
    #[allow(clippy::unused_self)] // It mirrors the in-memory table's method.
    pub fn clear(&self) -> Result<(), Error> {
        Err(in_memory_only("clear", "use evict_scope to drop all responses of a scope"))
    }
}

fn in_memory_only(operation: &str, alternative: &str) -> Error {
    let detail = format!("{operation} is available only for in-memory tables; {alternative}");
    Error::new(ErrorKind::Unsupported, detail)
}

impl<'t, 'r> Request<'t, 'r> {
    /// Runs fallible work with this request's options. See [`IdempotencyTable::try_run`].
    pub fn try_run<E: Display + Send + Sync + 'static>(
        self,
        work: impl FnOnce() -> Result<Response, E>,
    ) -> Result<Outcome<Response>, RunError<E>> {
        FallibleRequest::uncached(self).try_run(work)
    }

    /// Caches each error of the work for the duration that `ttl_of` returns, so that a failing
    /// upstream is not called again and again. Set the other options first.
    ///
    /// Until that duration has passed or the key is forgotten, no process runs the key's work. The
    /// leader and all other callers get the [stale](Self::stale_for) response if there is one.
    /// Otherwise the leader gets its error, and the others get
    /// [`WorkFailed`](ErrorKind::WorkFailed) with the error's text.
    ///
    /// An error is handled as without this option if `ttl_of` returns `None` or zero, or if the key
    /// has a checkpoint. A panic and a dropped future are never cached. With `at_most_once`, the
    /// request fails with [`Invalid`](ErrorKind::Invalid).
    ///
    /// ```
    /// use onceflight::store::MemoryStore;
    /// use onceflight::{ErrorKind, IdempotencyTable, RunError};
    /// use std::{io, sync::Arc, time::Duration};
    ///
    /// let table = IdempotencyTable::over(Arc::new(MemoryStore::new()))?;
    /// let ttl_of = |error: &io::Error| {
    ///     (error.kind() == io::ErrorKind::ConnectionRefused).then_some(Duration::from_secs(60))
    /// };
    /// let fetch = || Err(io::ErrorKind::ConnectionRefused.into());
    /// let price = || table.request("tea").error_ttl(ttl_of).try_run(fetch);
    /// assert!(matches!(price(), Err(RunError::Work(_))));
    /// assert!(matches!(price(), Err(RunError::Table(error)) if error.kind() == ErrorKind::WorkFailed));
    /// # Ok::<(), onceflight::Error>(())
    /// ```
    pub fn error_ttl<E, F>(self, ttl_of: F) -> FallibleRequest<'t, 'r, F>
    where
        F: FnOnce(&E) -> Option<Duration>,
    {
        FallibleRequest { request: self, ttl_of: Some(ttl_of) }
    }
}

/// A [`Request`] that caches errors of its work. See [`Request::error_ttl`].
#[must_use = "a request does nothing until it runs"]
pub struct FallibleRequest<'t, 'r, F> {
    pub(crate) request: Request<'t, 'r>,
    pub(crate) ttl_of: Option<F>,
}

impl<'t, 'r, E> FallibleRequest<'t, 'r, fn(&E) -> Option<Duration>> {
    pub(crate) fn uncached(request: Request<'t, 'r>) -> Self {
        Self { request, ttl_of: None }
    }
}

impl<F> FallibleRequest<'_, '_, F> {
    /// See [`IdempotencyTable::try_run`].
    pub fn try_run<E: Display + Send + Sync + 'static>(
        mut self,
        work: impl FnOnce() -> Result<Response, E>,
    ) -> Result<Outcome<Response>, RunError<E>>
    where
        F: FnOnce(&E) -> Option<Duration>,
    {
        self.request = self.request.for_run();
        let begun = self.request.begin_as(self.claim_request::<E>()?).map_err(to_run_error)?;
        let (value, role) = match begun.reject_failure()? {
            Begin::Lead(lead) => match work() {
                Ok(response) => (response.clone(), publish(lead, response)),
                Err(error) => {
                    let _ = lead.set_failure(&format!("{error:#}"));
                    let ttl = self.ttl_of.and_then(|ttl_of| ttl_of(&error));
                    (lead.fail(Arc::new(error), ttl)?, Role::Replayed)
                }
            },
            Begin::Shared(response) => (response, Role::Shared),
            Begin::Replayed(response) => (response, Role::Replayed),
            Begin::Bypass => (work().map_err(RunError::from_work)?, Role::Bypassed),
        };
        Ok(Outcome { value, role })
    }

    /// Returns the validated request for work that fails with an `E`.
    pub(crate) fn claim_request<E: 'static>(&self) -> Result<ClaimRequest, Error> {
        let request = self.request.claim_request()?;
        if self.ttl_of.is_some() && request.at_most_once {
            let detail = "error_ttl repeats failed work, which at_most_once forbids; use a separate table for results whose failures are cached";
            return Err(Error::new(ErrorKind::Invalid, detail));
        }
        Ok(ClaimRequest { error_type: Some(TypeId::of::<E>()), ..request })
    }
}

impl<F> fmt::Debug for FallibleRequest<'_, '_, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FallibleRequest").field("request", &self.request).finish_non_exhaustive()
    }
}
