//! One public [`Error`], told apart by its [`kind`](Error::kind).
//!
//! An error is cheap to clone, so that every follower of a flight can have it. Its text says what happened and what to do. A program
//! decides by the kind. The C ABI maps each kind to one code, in one exhaustive match.

use std::borrow::Cow;
use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;

/// What went wrong, or why there is no response.
///
/// ```
/// use onceflight::{DedupTable, ErrorKind};
/// use std::time::Duration;
///
/// let table: DedupTable<String, u64> = DedupTable::new();
/// let lead = table.begin("answer")?;
/// let error = table.begin_timeout("answer", Duration::ZERO).unwrap_err();
/// assert_eq!(error.kind(), ErrorKind::Timeout); // the leader is still working
/// # drop(lead);
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// An argument can't be used as it is.
    Invalid,
    /// The caller's time was up, and the leader was still working. The leader goes on.
    Timeout,
    /// This lead was settled before, or another leader has taken over. Nothing was changed.
    Stale,
    /// The leader cancelled, and the table is set to fail all followers then ([`OnCancel::FailAll`](crate::OnCancel)).
    Cancelled,
    /// The key is in use with another fingerprint: the same key, another payload.
    Mismatch,
    /// The wait would never end: the thread would wait for itself, directly or through other threads.
    WouldDeadlock,
    /// A limit of the table is reached: keys in flight, or followers of this key.
    Overloaded,
    /// The key, the response or the checkpoint is larger than the table allows.
    TooLarge,
    /// The table, or the queue, is closed.
    Closed,
    /// The process forked, and this object was made by the parent.
    Forked,
    /// The store failed or can't be reached. After a `begin` with this error, no work was started.
    Store,
    /// An earlier attempt may have taken effect, and the table is set not to repeat it ([`OnLeaseExpired::Hold`](crate::OnLeaseExpired)).
    Unknown,
    /// The work was done, but its response wasn't kept: it was too large, or couldn't be written as bytes.
    NotKept,
    /// This build lacks the feature.
    Unsupported,
    /// There is no such session: it has expired, was ended or dropped, or never existed.
    Expired,
    /// A later incarnation of this client has registered.
    Fenced,
    /// The client has acknowledged this sequence number, so its response is gone.
    SeqStale,
    /// The client has too many requests without an acknowledgement. Nothing was executed.
    WindowFull,
    /// The sequence number is in use with another payload.
    Conflict,
    /// The request contradicts itself. Nothing was executed.
    Malformed,
    /// The snapshot is damaged, or has a version that this library doesn't know.
    Format,
}

impl ErrorKind {
    /// The text of an error without details.
    const fn text(self) -> &'static str {
        match self {
            Self::Invalid => "invalid argument",
            Self::Timeout => {
                "another caller is still working on this key; wait longer, or try again with the same key"
            }
            Self::Stale => {
                "this lead was settled before, or another leader has taken over; nothing was changed; don't do the work again"
            }
            Self::Cancelled => "the leader cancelled; begin again",
            Self::Mismatch => {
                "this key was used with another payload (fingerprint); for the earlier result, send the earlier payload; only new work needs a new key"
            }
            Self::WouldDeadlock => {
                "this wait would never end: the thread would wait for itself, directly or through others; don't begin a key within its own work"
            }
            Self::Overloaded => "a limit of the table is reached; raise it, or try again later",
            Self::TooLarge => "larger than the table allows; make it smaller, or raise the limit",
            Self::Closed => "the table or queue is closed; open a new one",
            Self::Forked => {
                "this was made by the parent process, before a fork; open a new one in the child"
            }
            Self::Store => "the store failed or can't be reached; try again later",
            Self::Unknown => {
                "an earlier attempt may have taken effect; check, then begin again with `recover`, or remove the key (`forget`, over a store `evict`)"
            }
            Self::NotKept => {
                "the work was done, but its response wasn't kept; look for its effect, and don't do the work again"
            }
            Self::Unsupported => "this build lacks the feature; use one that has it",
            Self::Expired => {
                "there is no such session, and it is unknown which of its requests were executed; check the state, then register again"
            }
            Self::Fenced => {
                "a client with the same name has registered since; stop, or register again"
            }
            Self::SeqStale => {
                "the client has acknowledged this sequence number, so its response is gone; use a new number for a new request"
            }
            Self::WindowFull => {
                "the client has too many requests without an acknowledgement; acknowledge earlier responses, then send this request again"
            }
            Self::Conflict => {
                "this sequence number is in use with another payload; a new request needs a new one"
            }
            Self::Malformed => "the request contradicts itself; nothing was executed; correct it",
            Self::Format => {
                "this snapshot is damaged, or has a version that this library doesn't know; use another one, or upgrade"
            }
        }
    }
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

/// Why a call has no outcome. Its text says what happened and what to do; [`kind`](Self::kind) is for programs.
///
/// ```
/// use onceflight::{DedupTable, ErrorKind};
///
/// let table: DedupTable<String, u64> = DedupTable::new();
/// table.close();
/// let error = table.run("answer", || 42).unwrap_err();
/// assert_eq!(error.kind(), ErrorKind::Closed);
/// println!("{error}");
/// ```
///
/// If a store's driver or the operating system caused the error, that error is its
/// [`source`](std::error::Error::source). Two errors are equal if their kinds and texts are.
#[derive(Clone, Debug)]
pub struct Error {
    kind: ErrorKind,
    detail: Detail,
    /// Of `not_kept`; or [`AWAY`]. (Not an `Option`: it stands where there was padding, and errors are returned on fast paths.)
    status: i32,
}

/// The text and the source of an error. Errors are returned on fast paths, so the rare variant with
/// a source is behind a pointer and does not enlarge the others.
#[derive(Clone, Debug)]
enum Detail {
    None,
    Text(Cow<'static, str>),
    #[cfg(feature = "store")]
    Caused(Arc<Caused>),
}

#[cfg(feature = "store")]
#[derive(Debug)]
struct Caused {
    text: Cow<'static, str>,
    /// The source is never mutated, so a panic cannot leave it inconsistent.
    source: std::panic::AssertUnwindSafe<Arc<dyn std::error::Error + Send + Sync>>,
}

/// The status of an error that says that there is no server, or not yet.
#[cfg(feature = "store")]
const AWAY: i32 = 1;
/// The same if a server takes no more connections.
#[cfg(feature = "store")]
const FULL: i32 = 2;

impl Error {
    pub(crate) fn new(kind: ErrorKind, detail: impl Into<Cow<'static, str>>) -> Self {
        Self { kind, detail: Detail::Text(detail.into()), status: 0 }
    }

    /// An error of kind [`Store`](ErrorKind::Store): for implementations of [`Store`](crate::store::Store).
    #[cfg(feature = "store")]
    pub fn store(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorKind::Store, detail)
    }

    /// Attaches the driver's error as the [`source`](std::error::Error::source): for
    /// implementations of [`Store`](crate::store::Store).
    #[cfg(feature = "store")]
    #[must_use]
    pub fn with_source(self, source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        self.caused_by(Arc::from(source.into()))
    }

    /// Gives this error the source of `other`, which it restates or reclassifies.
    #[cfg(feature = "store")]
    pub(crate) fn with_source_of(self, other: &Self) -> Self {
        let Detail::Caused(other) = &other.detail else { return self };
        self.caused_by(Arc::clone(&other.source.0))
    }

    #[cfg(feature = "store")]
    fn caused_by(self, source: Arc<dyn std::error::Error + Send + Sync>) -> Self {
        let (kind, status) = (self.kind, self.status);
        let caused =
            Caused { text: self.into_detail(), source: std::panic::AssertUnwindSafe(source) };
        Self { kind, detail: Detail::Caused(Arc::new(caused)), status }
    }

    /// The same if no server answers: it may be starting.
    #[cfg(feature = "servers")]
    pub(crate) fn away(detail: impl Into<Cow<'static, str>>) -> Self {
        Self { status: AWAY, ..Self::store(detail) }
    }

    #[cfg(feature = "store")]
    pub(crate) fn is_away(&self) -> bool {
        self.kind == ErrorKind::Store && matches!(self.status, AWAY | FULL)
    }

    /// The same if a server takes no more connections: it may have room in a moment.
    #[cfg(any(feature = "servers", all(test, feature = "sqlite")))]
    pub(crate) fn full(detail: impl Into<Cow<'static, str>>) -> Self {
        Self { status: FULL, ..Self::store(detail) }
    }

    #[cfg(feature = "store")]
    pub(crate) fn is_full(&self) -> bool {
        self.kind == ErrorKind::Store && self.status == FULL
    }

    /// The work was done, with that status, but its response wasn't kept.
    pub(crate) fn not_kept(status: i32) -> Self {
        let detail = format!("{} (its status was {status})", ErrorKind::NotKept);
        Self { status, ..Self::new(ErrorKind::NotKept, detail) }
    }

    /// What went wrong, for a program to decide by.
    pub const fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The status that the leader gave, if the kind is [`NotKept`](ErrorKind::NotKept) and the table is over a store.
    pub const fn status(&self) -> Option<i32> {
        if matches!(self.kind, ErrorKind::NotKept) && !matches!(self.detail, Detail::None) {
            Some(self.status)
        } else {
            None
        }
    }

    /// Adds the cause that only programs in Rust can have.
    #[cold]
    pub(crate) fn for_rust(self) -> Self {
        if self != ErrorKind::WouldDeadlock.into() {
            return self;
        }
        let advice = "if the work is parallel by rayon, put `onceflight::isolate` (feature `rayon`) around it";
        Self::new(self.kind, format!("{self}; {advice}"))
    }

    pub(crate) fn into_detail(self) -> Cow<'static, str> {
        match self.detail {
            Detail::None => Cow::Borrowed(self.kind.text()),
            Detail::Text(text) => text,
            #[cfg(feature = "store")]
            Detail::Caused(caused) => caused.text.clone(),
        }
    }

    /// Returns the error's own text, if it has one beside that of its kind.
    fn detail(&self) -> Option<&str> {
        match &self.detail {
            Detail::None => None,
            Detail::Text(text) => Some(text),
            #[cfg(feature = "store")]
            Detail::Caused(caused) => Some(&caused.text),
        }
    }
}

impl PartialEq for Error {
    fn eq(&self, other: &Self) -> bool {
        (self.kind, self.status, self.detail()) == (other.kind, other.status, other.detail())
    }
}

impl Eq for Error {}

impl From<ErrorKind> for Error {
    fn from(kind: ErrorKind) -> Self {
        Self { kind, detail: Detail::None, status: 0 }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.detail().unwrap_or(self.kind.text()))
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match &self.detail {
            Detail::None | Detail::Text(_) => None,
            #[cfg(feature = "store")]
            Detail::Caused(caused) => Some(&*caused.source.0),
        }
    }
}

/// The error of [`try_run`](crate::DedupTable::try_run) and
/// [`try_run_async`](crate::DedupTable::try_run_async). It displays as the error that it contains.
///
/// ```
/// use onceflight::RunError;
/// use std::io;
///
/// fn status(error: &RunError<io::Error>) -> u16 {
///     match error {
///         RunError::Work(error) if error.kind() == io::ErrorKind::NotFound => 404,
///         RunError::Work(_) => 500,
///         RunError::Table(_) => 503,
///     }
/// }
/// ```
///
/// # With `anyhow`
///
/// `E` need not implement [`std::error::Error`], so the work may return an `anyhow::Error`. For the
/// same reason, the work's error is not a [`source`](std::error::Error::source). After `?` has
/// converted a `RunError`, downcast to it to reach that error:
///
/// ```
/// use onceflight::{DedupTable, RunError};
/// use std::{fs, io};
///
/// fn load(files: &DedupTable<String, String>, path: &str) -> anyhow::Result<String> {
///     Ok(files.try_run(path, || fs::read_to_string(path))?.value)
/// }
///
/// let error = load(&DedupTable::new(), "missing.html").unwrap_err();
/// let Some(RunError::Work(cause)) = error.downcast_ref::<RunError<io::Error>>() else {
///     panic!("the table has failed: {error}");
/// };
/// assert_eq!(cause.kind(), io::ErrorKind::NotFound);
/// ```
#[derive(Debug, PartialEq, Eq)]
pub enum RunError<E> {
    /// The work has failed. All callers that waited for it share this error.
    Work(Arc<E>),
    /// The table has refused this caller, or its time was up.
    Table(Error),
}

impl<E> RunError<E> {
    pub(crate) fn of_work(error: E) -> Self {
        Self::Work(Arc::new(error))
    }
}

impl RunError<Infallible> {
    pub(crate) fn into_table_error(self) -> Error {
        match self {
            Self::Work(never) => match *never {},
            Self::Table(error) => error,
        }
    }
}

impl<E> Clone for RunError<E> {
    fn clone(&self) -> Self {
        match self {
            Self::Work(error) => Self::Work(Arc::clone(error)),
            Self::Table(error) => Self::Table(error.clone()),
        }
    }
}

impl<E> From<Error> for RunError<E> {
    fn from(error: Error) -> Self {
        Self::Table(error)
    }
}

impl<E: fmt::Display> fmt::Display for RunError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Work(error) => error.fmt(f),
            Self::Table(error) => error.fmt(f),
        }
    }
}

impl<E: fmt::Debug + fmt::Display> std::error::Error for RunError<E> {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Work(_) => None,
            Self::Table(error) => error.source(),
        }
    }
}

/// What a refused call gives back is its error, too.
macro_rules! refusal {
    ($refused:ty $(; $($generics:tt)+)?) => {
        impl$(<$($generics)+>)? From<$refused> for $crate::error::Error {
            fn from(refused: $refused) -> Self {
                refused.error
            }
        }

        impl$(<$($generics)+>)? std::fmt::Display for $refused {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                self.error.fmt(f)
            }
        }

        impl$(<$($generics)+>)? std::error::Error for $refused {
            fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
                self.error.source()
            }
        }
    };
}
pub(crate) use refusal;

#[cfg(test)]
mod tests {
    use crate::{Begin, DedupTable};

    #[test]
    fn source_does_not_enlarge_the_error() {
        assert_eq!(size_of::<super::Error>(), size_of::<String>() + 8);
    }

    #[test]
    fn a_refused_completion_is_an_error_like_any_other() {
        fn late(table: &DedupTable<u8, u8>) -> Result<(), Box<dyn std::error::Error + '_>> {
            let Begin::Lead(lead) = table.begin(&1)? else { panic!("a vacant key") };
            lead.renew(std::time::Duration::from_nanos(1))?;
            let Begin::Lead(_successor) = table.begin(&1)? else { panic!("the lease has passed") };
            lead.complete(1)?;
            Ok(())
        }
        let table = DedupTable::new();
        assert!(late(&table).unwrap_err().to_string().contains("another leader has taken over"));
    }
}
