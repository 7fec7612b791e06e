//! Makes [`RunError`] a [`std::error::Error`] that keeps the causes of the work's error.
//!
//! One implementation cannot cover both ordinary errors and containers such as `anyhow::Error`,
//! which do not implement the trait themselves. Containers therefore go through [`StdRunError`].

use std::error::Error as StdError;
use std::fmt;

use super::RunError;

/// An alias of [`std::error::Error`], with a compiler message that names the remedy.
// For the `?` operator, the compiler prints only the label.
#[diagnostic::on_unimplemented(
    message = "`RunError<{Self}>` is not an error, because `{Self}` does not implement `Error`",
    label = "call `.map_err(onceflight::RunError::into_error)` first for an `anyhow::Error` or a \
             boxed error, or `.map_err(anyhow::Error::msg)` for a string"
)]
pub trait WorkError: StdError {}

#[diagnostic::do_not_recommend]
impl<E: StdError> WorkError for E {}

/// `WorkError` is an alias of [`std::error::Error`].
impl<E: WorkError> StdError for RunError<E> {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        // `Display` prints the contained error, so reports would repeat it if it were the source.
        match self {
            Self::Work(error) => error.source(),
            Self::Table(error) => error.source(),
        }
    }
}

impl<E: AsRef<dyn StdError + Send + Sync>> RunError<E> {
    /// Converts the error of work that returns an `anyhow::Error` or a boxed error, so that `?`
    /// accepts it and keeps its causes.
    ///
    /// ```
    /// use anyhow::Context;
    /// use onceflight::{DedupTable, RunError};
    /// use std::{fs, io};
    ///
    /// fn load(files: &DedupTable<String, String>, path: &str) -> anyhow::Result<String> {
    ///     let read = || fs::read_to_string(path).context("cannot read the page");
    ///     Ok(files.try_run(path, read).map_err(RunError::into_error)?.value)
    /// }
    ///
    /// let error = load(&DedupTable::new(), "missing.html").unwrap_err();
    /// assert_eq!(error.to_string(), "cannot read the page");
    /// assert!(error.root_cause().is::<io::Error>());
    /// ```
    pub fn into_error(self) -> StdRunError<E> {
        StdRunError(self)
    }
}

/// A [`RunError`] that implements [`std::error::Error`], for work that returns an `anyhow::Error`
/// or a boxed error. [`RunError::into_error`] creates it.
///
/// Downcast to this type to tell the table's errors from those of the work:
///
/// ```
/// use onceflight::{RunError, StdRunError};
///
/// fn status(error: &anyhow::Error) -> u16 {
///     match error.downcast_ref::<StdRunError<anyhow::Error>>() {
///         Some(StdRunError(RunError::Table(_))) => 503,
///         _ => 500,
///     }
/// }
/// # let overloaded = RunError::<anyhow::Error>::Table(onceflight::ErrorKind::Overloaded.into());
/// # assert_eq!(status(&overloaded.into_error().into()), 503);
/// ```
#[derive(Debug)]
pub struct StdRunError<E>(pub RunError<E>);

impl<E> Clone for StdRunError<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<E: fmt::Display> fmt::Display for StdRunError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<E> StdError for StdRunError<E>
where
    E: AsRef<dyn StdError + Send + Sync> + fmt::Debug + fmt::Display,
{
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        match &self.0 {
            RunError::Work(error) => E::as_ref(error).source(),
            RunError::Table(error) => error.source(),
        }
    }
}
