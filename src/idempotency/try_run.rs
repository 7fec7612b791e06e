//! `try_run` over a store, and the cache operations that only in-memory tables support.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use super::request::publish;
use super::shared_work::WorkOfKey;
use super::{Begin, IdempotencyTable, Request};
use crate::error::{Error, ErrorKind, RunError};
use crate::store::Response;
use crate::table::internal::Share;
use crate::table::{Outcome, Role};

impl IdempotencyTable {
    /// Like [`run`](Self::run), for work that can fail.
    ///
    /// If `work` returns an error, the error is shared with the callers of `try_run` and
    /// [`try_run_async`](Self::try_run_async) that were waiting in this process. They receive it in
    /// an [`Arc`], so `E` need not be `Clone`. The error is never cached, and a
    /// [stale](super::Builder::stale_for) response stays in place. If a refresh fails, only the
    /// caller that ran the refresh gets the error.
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
        let (shared, claim_request) = (request.shared(), request.claim_request()?);
        // The caller registers before it begins, so that it cannot miss an error. The caller never
        // polls asynchronous work, so it can't be part of a deadlock between tasks. The zero
        // timeout excludes it from that deadlock detection.
        let of_key = WorkOfKey::new(Arc::clone(shared), &claim_request)?;
        let share = Share::new(of_key.work(), Duration::ZERO)?;
        let begun = request.begin_as(claim_request);
        if let Some(error) = share.take_failure() {
            if let Ok(Begin::Lead(unused)) = begun {
                shared.driver.release_unused(unused.into_granted().id);
            }
            return Err(RunError::Work(error));
        }
        let (value, role) = match begun? {
            Begin::Lead(lead) => match work() {
                Ok(response) => (response.clone(), publish(lead, response)),
                Err(error) => {
                    let (text, error) = (format!("{error:#}"), Arc::new(error));
                    // If another caller has taken over, `set_failure` fails, so the error isn't
                    // shared and the followers wait for the new leader. The error of a refresh
                    // isn't shared, because the other callers may be about to receive the stale
                    // response.
                    if lead.set_failure(&text).is_ok() && lead.stale().is_none() {
                        share.work().fail(&error);
                    }
                    // If the store is unavailable, the table retries in the background.
                    let _ = lead.abandon();
                    return Err(RunError::Work(error));
                }
            },
            Begin::Shared(response) => (response, Role::Shared),
            Begin::Replayed(response) => (response, Role::Replayed),
            Begin::Bypass => (work().map_err(RunError::from_work)?, Role::Bypassed),
        };
        Ok(Outcome { value, role })
    }
}
