//! `try_run` over a store, and the cache operations that only in-memory tables support.

use std::any::TypeId;
use std::fmt::Display;
use std::sync::Arc;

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
    /// an [`Arc`], so `E` need not be `Clone`. The error is never cached, and a
    /// [stale](super::Builder::stale_for) response stays in place. With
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
    /// [`Request::begin`].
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

impl Request<'_, '_> {
    /// Runs fallible work with this request's options. See [`IdempotencyTable::try_run`].
    pub fn try_run<E: Display + Send + Sync + 'static>(
        self,
        work: impl FnOnce() -> Result<Response, E>,
    ) -> Result<Outcome<Response>, RunError<E>> {
        let request = self.for_run();
        let error_type = Some(TypeId::of::<E>());
        let claim_request = ClaimRequest { error_type, ..request.claim_request()? };
        let (value, role) = match request.begin_as(claim_request).map_err(to_run_error)? {
            Begin::Lead(lead) => match work() {
                Ok(response) => (response.clone(), publish(lead, response)),
                Err(error) => {
                    let _ = lead.set_failure(&format!("{error:#}"));
                    (lead.fail(Arc::new(error))?, Role::Replayed)
                }
            },
            Begin::Shared(response) => (response, Role::Shared),
            Begin::Replayed(response) => (response, Role::Replayed),
            Begin::Bypass => (work().map_err(RunError::from_work)?, Role::Bypassed),
        };
        Ok(Outcome { value, role })
    }
}
