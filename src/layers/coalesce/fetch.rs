//! The state of a *fetch*: one request to the inner service, whose response several *readers*
//! share. The *sender* is the reader whose request was sent.
//!
//! | stage | meaning |
//! |-|-|
//! | `AwaitingHead` | other requests may join |
//! | `Streaming` | the head has arrived; no request can join, because chunks may have been discarded |
//! | `Done` | the body has ended or failed, the response went to one reader, or all readers have left; only a cached response can be joined |
//!
//! No user code runs under the lock. Values are taken out before they are polled, woken or cloned,
//! and [`StateGuard`] drops discarded values after unlocking.

use std::any::Any;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Wake, Waker};

use ::http::{HeaderMap, Response, response};

use super::allowance::Allowance;
use super::buffer::{Buffer, SENDER};
use super::identity::{ComparableRequest, FetchKey, Identity};
use super::long_waits::LogDeadline;
use super::overdue::FetchTimeout;
use super::search::Search;
use super::sharing::{CacheMetadata, RequestFacts, Sharing};
use crate::layers::body::Boxed;
use crate::layers::memory::Reservation;
use crate::platform::sync::{Mutex, MutexGuard};
use crate::table::Role;

/// The inner service's type-erased error.
pub(super) type InnerError = Box<dyn Any + Send>;

/// The inner service's type-erased future.
pub(super) type InnerFuture =
    Pin<Box<dyn Future<Output = Result<Response<Boxed>, InnerError>> + Send>>;

pub(super) struct Fetch {
    pub sent: SentRequest,
    /// How the response may be shared. It is set before any reader sees the response.
    pub sharing: OnceLock<Sharing>,
    /// The search for an idempotency key in the page, once a reader has started it.
    pub search: Mutex<Option<Box<Search>>>,
    pub allowance: Allowance,
    pub timeout: FetchTimeout,
    pub log_deadline: LogDeadline,
    state: Mutex<State>,
}

/// The request that was sent to the inner service.
pub(super) struct SentRequest {
    pub key: FetchKey,
    pub compared: Arc<ComparableRequest>,
    pub facts: RequestFacts,
    /// The rules by which the request was compared.
    pub identity: Arc<Identity>,
    /// The number of writes that had succeeded when the request was sent.
    pub writes_before: u64,
}

pub(super) struct State {
    pub stage: Stage,
    /// The response head, if the response is shared.
    pub head: Option<Arc<response::Parts>>,
    pub buffer: Buffer,
    /// Whether the inner service has called the waker since its latest poll began.
    pub was_woken: bool,
    /// The sender's outcome, if another reader's poll produced it. It is stored for the sender,
    /// whose request has been consumed and can't be sent again.
    pub for_sender: Option<HeadOutcome>,
}

/// A lock guard that drops discarded values after unlocking.
pub(super) struct StateGuard<'f> {
    /// `None` only during `drop`.
    state: Option<MutexGuard<'f, State>>,
}

impl Deref for StateGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        self.state.as_ref().expect("the guard is held until drop")
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut State {
        self.state.as_mut().expect("the guard is held until drop")
    }
}

impl Drop for StateGuard<'_> {
    fn drop(&mut self) {
        let dropped = std::mem::take(&mut self.buffer.dropped);
        self.state = None;
        drop(dropped);
    }
}

/// The progress of a fetch. The future or body is `None` while a reader polls it.
pub(super) enum Stage {
    AwaitingHead(Option<InnerFuture>),
    Streaming(Option<Boxed>),
    Done(Result<(), Arc<str>>),
}

/// The result of waiting for the response head.
pub(super) enum HeadOutcome {
    /// The head of a shared response. The reader serves as its body.
    Shared(Arc<response::Parts>),
    /// A response that no other reader gets.
    Own(Response<Boxed>, Role),
    /// The response or error went to another reader, or the inner service panicked.
    Nothing,
    Failed(InnerError),
}

impl HeadOutcome {
    /// Returns the response's headers, if the reader gets a response.
    pub fn headers(&self) -> Option<&HeaderMap> {
        match self {
            Self::Shared(head) => Some(&head.headers),
            Self::Own(response, _) => Some(response.headers()),
            Self::Nothing | Self::Failed(_) => None,
        }
    }
}

impl Fetch {
    /// Creates a fetch with a cursor for its sender.
    pub fn new(
        sent: SentRequest,
        allowance: Allowance,
        future: InnerFuture,
        reservation: Reservation,
    ) -> Self {
        let state = State {
            stage: Stage::AwaitingHead(Some(future)),
            head: None,
            buffer: Buffer::new(reservation),
            was_woken: false,
            for_sender: None,
        };
        Self {
            sent,
            sharing: OnceLock::new(),
            search: Mutex::new(None),
            allowance,
            timeout: FetchTimeout::default(),
            log_deadline: LogDeadline::default(),
            state: Mutex::new(state),
        }
    }

    /// Adds a cursor for another reader. Returns `None` if the fetch can no longer be joined.
    pub fn add_cursor(&self) -> Option<usize> {
        let mut state = self.lock();
        let joins = match &state.stage {
            Stage::AwaitingHead(_) => state.buffer.reader_count > 0,
            Stage::Streaming(_) => false,
            Stage::Done(_) => state.cached().is_some(),
        };
        joins.then(|| state.buffer.add_cursor())
    }

    pub fn lock(&self) -> StateGuard<'_> {
        StateGuard { state: Some(self.state.lock()) }
    }

    pub fn is_awaiting_head(&self) -> bool {
        matches!(self.lock().stage, Stage::AwaitingHead(_))
    }

    /// Returns whether the fetch has got a response other than a failure.
    pub fn has_succeeded(&self) -> bool {
        self.sharing.get().is_some_and(|sharing| !sharing.is_failure)
    }

    /// Returns how many readers other than the sender wait for the head.
    pub fn waiting_followers(&self) -> usize {
        let state = self.lock();
        if !matches!(state.stage, Stage::AwaitingHead(_)) {
            return 0;
        }
        state.buffer.reader_count - usize::from(state.buffer.has_sender())
    }

    /// Returns the cache metadata if the response is complete and cached.
    pub fn cached(&self) -> Option<CacheMetadata> {
        self.lock().cached()
    }

    /// Returns the response's size in the cache.
    pub fn weight(&self) -> usize {
        self.lock().buffer.bytes
    }
}

impl Wake for Fetch {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let wakers = {
            let mut state = self.lock();
            state.was_woken = true;
            state.buffer.take_wakers()
        };
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl State {
    /// Returns a reader's outcome. Call this only after the stage `AwaitingHead` has ended.
    pub fn outcome(&mut self, cursor: usize) -> HeadOutcome {
        if cursor == SENDER
            && let Some(for_sender) = self.for_sender.take()
        {
            return for_sender;
        }
        if let Some(head) = &self.head {
            return HeadOutcome::Shared(Arc::clone(head));
        }
        assert!(cursor != SENDER, "the inner service panicked");
        HeadOutcome::Nothing
    }

    /// Returns the cache metadata if the response is complete and cached.
    pub fn cached(&self) -> Option<CacheMetadata> {
        self.buffer.caching.filter(|_| matches!(self.stage, Stage::Done(Ok(()))))
    }

    /// Removes a reader. If it was the last one, returns the values to drop outside the lock.
    pub fn leave(&mut self, cursor: usize) -> Option<(Stage, Option<HeadOutcome>)> {
        self.buffer.leave(cursor);
        if self.buffer.reader_count > 0 || self.cached().is_some() {
            return None;
        }
        self.buffer.close();
        let stage =
            std::mem::replace(&mut self.stage, Stage::Done(Err("all readers have left".into())));
        Some((stage, self.for_sender.take()))
    }
}
