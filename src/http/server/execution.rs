//! A handler's view of its execution. The handler doesn't get the lead, because the key is settled
//! solely according to the handler's response.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::error::{Error, ErrorKind};
use crate::http::outcome::OnDoubt;
use crate::idempotency::{Checkpoints, Lead, LeadIn};

/// Information about the current execution, which a handler finds in its request's extensions.
///
/// A handler that calls several systems in sequence can store its progress. With
/// [`at_most_once(false)`](super::Builder::at_most_once), the next execution resumes from there if
/// this one fails or is lost:
///
/// ```
/// use http::{Request, Response};
/// use onceflight::http::Execution;
///
/// fn ship(request: &Request<Vec<u8>>) -> Result<Response<Vec<u8>>, onceflight::Error> {
///     let execution = request.extensions().get::<Execution>().expect("a key is required");
///     let parcel = match &execution.checkpoint {
///         Some(parcel) => parcel.clone(), // packed by an earlier execution
///         None => {
///             let parcel = pack(&execution.key);
///             execution.set_checkpoint(&parcel)?;
///             parcel
///         }
///     };
///     Ok(Response::new(parcel))
/// }
/// # fn pack(key: &str) -> Vec<u8> { key.into() }
/// ```
///
/// A crash can come just before a checkpoint, so also send each system a key that is derived from
/// [`key`](Self::key). Clones can be sent to other threads.
#[derive(Clone, Debug)]
pub struct Execution {
    /// The client's key, without quotes. Pass it, or a key derived from it, to other systems.
    pub key: String,
    /// A fencing token that increases with every execution of the key, so that another system can
    /// reject writes from an outdated execution.
    pub fence: u64,
    /// The number of this attempt. It is greater than 1 if an earlier execution was lost.
    pub attempt: u32,
    /// The checkpoint of an earlier execution.
    pub checkpoint: Option<Vec<u8>>,
    target: CheckpointTarget,
    on_doubt: OnDoubt,
}

/// Where checkpoints are stored.
#[derive(Clone, Debug)]
enum CheckpointTarget {
    /// In the key's record, while the lead is live.
    Record(Checkpoints),
    /// A transaction has no checkpoints, because a rollback would discard them.
    Transaction,
    /// Keys are disabled.
    Nowhere,
}

impl Execution {
    pub(crate) fn of(key: &str, lead: &Lead<'_>, on_doubt: OnDoubt) -> Self {
        Self {
            key: key.into(),
            fence: lead.fence(),
            attempt: lead.attempt(),
            checkpoint: lead.checkpoint().map(Into::into),
            target: CheckpointTarget::Record(lead.checkpoints()),
            on_doubt,
        }
    }

    pub(super) fn in_transaction(key: &str, lead: &LeadIn<'_>) -> Self {
        Self {
            key: key.into(),
            fence: lead.fence(),
            attempt: lead.attempt(),
            checkpoint: lead.checkpoint().map(Into::into),
            target: CheckpointTarget::Transaction,
            on_doubt: OnDoubt::default(),
        }
    }

    /// Creates an execution that isn't stored, for a handler that expects one. If the request has
    /// no key, the execution gets a random key, so that downstream systems never treat it as a
    /// duplicate, even across test runs.
    pub(super) fn unrecorded(key: Option<String>) -> Self {
        static FENCE: AtomicU64 = AtomicU64::new(0);
        let fence = FENCE.fetch_add(1, Ordering::Relaxed) + 1;
        let random = || RandomState::new().hash_one(fence);
        let key = key.unwrap_or_else(|| format!("disabled-{:016x}{:016x}", random(), random()));
        Self {
            key,
            fence,
            attempt: 1,
            checkpoint: None,
            target: CheckpointTarget::Nowhere,
            on_doubt: OnDoubt::default(),
        }
    }

    /// Stores a checkpoint, replacing any earlier one. If this execution is lost or its response
    /// isn't stored, the next execution finds the data in [`checkpoint`](Self::checkpoint). A
    /// checkpoint implies an effect, so the key stays bound to its payload whatever the response
    /// is.
    ///
    /// By default, there is no next execution after a 500 or a crash, so the process logs one
    /// warning. Set [`at_most_once(false)`](super::Builder::at_most_once) to resume.
    ///
    /// This blocks on the store. It does nothing if keys are
    /// [`disabled`](super::Builder::disabled).
    ///
    /// # Errors
    /// [`Stale`](ErrorKind::Stale): the request is already settled, or another execution took over.
    /// [`TooLarge`](ErrorKind::TooLarge): the data exceeds the maximum response length.
    /// [`Store`](ErrorKind::Store): the store is unavailable. [`Invalid`](ErrorKind::Invalid): the
    /// execution runs in a [transaction](super::Idempotency::handle_in), whose rollback would
    /// discard the checkpoint.
    pub fn set_checkpoint(&self, data: &[u8]) -> Result<(), Error> {
        self.record()?.map_or(Ok(()), |record| record.set(data))
    }

    /// Like [`set_checkpoint`](Self::set_checkpoint), but doesn't block the thread.
    ///
    /// # Errors
    /// Those of [`set_checkpoint`](Self::set_checkpoint).
    pub async fn set_checkpoint_async(&self, data: Vec<u8>) -> Result<(), Error> {
        match self.record()? {
            Some(record) => record.set_async(data).await,
            None => Ok(()),
        }
    }

    /// Returns the handle for writing checkpoints, or `None` if keys are disabled.
    fn record(&self) -> Result<Option<&Checkpoints>, Error> {
        if self.on_doubt == OnDoubt::Block {
            warn_of_blocked_retries();
        }
        match &self.target {
            CheckpointTarget::Record(record) => Ok(Some(record)),
            CheckpointTarget::Transaction => {
                let detail = "checkpoints are not available in a transaction, because a lost transaction \
                     is rolled back completely; write to the transaction instead";
                Err(Error::new(ErrorKind::Invalid, detail))
            }
            CheckpointTarget::Nowhere => Ok(None),
        }
    }
}

/// Warns once per process that a checkpoint lets no failed request resume.
fn warn_of_blocked_retries() {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    if !HAS_WARNED.swap(true, Ordering::Relaxed) {
        log::warn!(
            target: "onceflight",
            "a handler stores checkpoints, but after a 500 or a crash its retries get 409 \
             outcome-unknown; set at_most_once(false), so that they resume from the checkpoint"
        );
    }
}
