//! What a handler finds of its execution, and what it can leave for the next one. It doesn't get the lead: only the response decides
//! how that is settled.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::{Error, ErrorKind};
use crate::idempotency::{Checkpoints, Lead, LeadIn};

/// What a handler can know about its execution. It is in the request's extensions.
///
/// A handler that works with several systems, one after the other, can store how far it got. If the execution is lost, the next
/// one continues from there:
///
/// ```
/// use http::{Request, Response};
/// use onceflight::http::Execution;
///
/// fn ship(request: &Request<Vec<u8>>) -> Result<Response<Vec<u8>>, onceflight::Error> {
///     let execution = request.extensions().get::<Execution>().expect("a key is required");
///     let parcel = match &execution.checkpoint {
///         Some(parcel) => parcel.clone(), // packed by an execution before this one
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
/// A clone may go to other threads.
#[derive(Clone, Debug)]
pub struct Execution {
    /// The client's key, without quotes. Send it to other systems, or a key made from it.
    pub key: String,
    /// Grows with every execution of the key. Another system can refuse a lower number.
    pub fence: u64,
    /// 1, or more if an earlier execution was lost.
    pub attempt: u32,
    /// The bytes that an earlier execution left.
    pub checkpoint: Option<Vec<u8>>,
    place: Place,
}

/// Where a checkpoint is left.
#[derive(Clone, Debug)]
enum Place {
    /// In the key's record, while the key is led.
    Record(Checkpoints),
    /// Inside a transaction, which takes everything with it.
    Transaction,
    /// Keys are disabled.
    Nowhere,
}

impl Execution {
    pub(crate) fn of(key: &str, lead: &Lead<'_>) -> Self {
        Self {
            key: key.into(),
            fence: lead.fence(),
            attempt: lead.attempt(),
            checkpoint: lead.checkpoint().map(Into::into),
            place: Place::Record(lead.checkpoints()),
        }
    }

    pub(super) fn inside(key: &str, lead: &LeadIn<'_>) -> Self {
        Self {
            key: key.into(),
            fence: lead.fence(),
            attempt: lead.attempt(),
            checkpoint: lead.checkpoint().map(Into::into),
            place: Place::Transaction,
        }
    }

    /// One that no store knows of, for a handler that expects one. Without a key it has one of its own:
    /// what is sent downstream with it isn't taken for the same, in the next run neither.
    pub(super) fn unrecorded(key: Option<String>) -> Self {
        static FENCE: AtomicU64 = AtomicU64::new(0);
        let fence = FENCE.fetch_add(1, Ordering::Relaxed) + 1;
        let drawn = || RandomState::new().hash_one(fence);
        let key = key.unwrap_or_else(|| format!("disabled-{:016x}{:016x}", drawn(), drawn()));
        Self { key, fence, attempt: 1, checkpoint: None, place: Place::Nowhere }
    }

    /// Leaves bytes for the next execution of the key, in place of earlier ones. If this execution is lost, or its response
    /// isn't kept, the next one finds them in [`checkpoint`](Self::checkpoint). From then on something has happened: the key
    /// stays with its payload, whatever the response is.
    ///
    /// This blocks for the store. If keys are [`disabled`](super::Builder::disabled), it does nothing.
    ///
    /// # Errors
    /// [`Stale`](ErrorKind::Stale): the request was answered, or another execution took over.
    /// [`TooLarge`](ErrorKind::TooLarge): the bytes are longer than a response may be. [`Store`](ErrorKind::Store): the store
    /// can't be reached. [`Invalid`](ErrorKind::Invalid): this is inside of a [transaction](super::Idempotency::handle_in), of
    /// which nothing is left if it is lost.
    pub fn set_checkpoint(&self, data: &[u8]) -> Result<(), Error> {
        self.record()?.map_or(Ok(()), |record| record.set(data))
    }

    /// Does what [`set_checkpoint`](Self::set_checkpoint) does, without blocking the thread.
    ///
    /// # Errors
    /// Those of [`set_checkpoint`](Self::set_checkpoint).
    pub async fn set_checkpoint_async(&self, data: Vec<u8>) -> Result<(), Error> {
        match self.record()? {
            Some(record) => record.set_async(data).await,
            None => Ok(()),
        }
    }

    /// Where it is left. `None`: nowhere.
    fn record(&self) -> Result<Option<&Checkpoints>, Error> {
        match &self.place {
            Place::Record(record) => Ok(Some(record)),
            Place::Transaction => {
                let detail = "there are no checkpoints within a transaction, because nothing is left of one that is lost; write to the transaction instead";
                Err(Error::new(ErrorKind::Invalid, detail))
            }
            Place::Nowhere => Ok(None),
        }
    }
}
