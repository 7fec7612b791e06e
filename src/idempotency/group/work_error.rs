//! Carries the error of fallible work from a leader to its local followers.
//!
//! The error is the outcome of the leader's group, so it reaches the same callers as a response
//! would. Outcomes aren't generic, so the error travels as the source of an [`Error`]. A caller
//! accepts that outcome only if it expects the error's type, and unwraps it with [`to_run_error`].

use std::any::{Any, TypeId};
use std::error::Error as _;
use std::fmt;
use std::sync::Arc;

use crate::error::{Error, ErrorKind, RunError};
use crate::store::Response;

#[derive(Debug)]
struct WorkError(Arc<dyn Any + Send + Sync>);

/// Wraps the error of a leader's work.
pub(in crate::idempotency) fn wrap<E: Send + Sync + 'static>(error: &Arc<E>) -> Error {
    Error::from(ErrorKind::Cancelled).with_source(WorkError(Arc::clone(error) as _))
}

/// Returns the type of the work's error, or `None` for an error of the table.
pub(in crate::idempotency) fn type_of(error: &Error) -> Option<TypeId> {
    unwrap(error).map(|work_error| (**work_error).type_id())
}

/// Converts the error of a `begin` whose request has accepted errors of the type `E`.
pub(crate) fn to_run_error<E: Send + Sync + 'static>(error: Error) -> RunError<E> {
    match unwrap(&error).and_then(|work_error| Arc::clone(work_error).downcast().ok()) {
        Some(work_error) => RunError::Work(work_error),
        None => RunError::Table(error),
    }
}

/// Returns the error that `run` reports if another caller's response is a failure.
pub(crate) fn check_failure(response: &Response) -> Result<(), Error> {
    if !response.is_failure() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(response.data());
    Err(Error::new(ErrorKind::WorkFailed, format!("the work of another call has failed: {text}")))
}

fn unwrap(error: &Error) -> Option<&Arc<dyn Any + Send + Sync>> {
    Some(&error.source()?.downcast_ref::<WorkError>()?.0)
}

impl fmt::Display for WorkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the leader's work has failed")
    }
}

impl std::error::Error for WorkError {}
