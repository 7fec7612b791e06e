//! One request to the inner service, as all its readers share it.
//!
//! | stage | |
//! |-|-|
//! | asking | others may join |
//! | streaming | the head is there; nobody joins any more, since pieces may be gone |
//! | over | the body has ended or failed, the response went to one reader, or all have left. Only a kept response can be joined |
//!
//! No user code runs under the lock: what is polled, woken or cloned is taken out first, and what is dropped goes with
//! [`Locked`], after the lock.

use std::any::Any;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Wake, Waker};

use ::http::{HeaderMap, Response, response};

use super::buffer::{Buffer, SENDER};
use super::identity::{Compared, FetchKey, Identity};
use super::search::Search;
use super::sharing::{Kept, RequestFacts, Sharing};
use crate::layers::body::Boxed;
use crate::layers::memory::BodyRoom;
use crate::platform::sync::{Mutex, MutexGuard};
use crate::table::Role;

/// The inner service's error, whatever its type.
pub(super) type InnerFailure = Box<dyn Any + Send>;

/// The inner service's answer.
pub(super) type InnerAnswer =
    Pin<Box<dyn Future<Output = Result<Response<Boxed>, InnerFailure>> + Send>>;

pub(super) struct Fetch {
    pub sent: SentRequest,
    /// What may be done with its response, before any reader hears of that.
    pub sharing: OnceLock<Sharing>,
    /// For an idempotency key in its page, once a reader looks.
    pub search: Mutex<Option<Box<Search>>>,
    state: Mutex<State>,
}

/// The request that the inner service has got.
pub(super) struct SentRequest {
    pub key: FetchKey,
    pub compared: Arc<Compared>,
    pub facts: RequestFacts,
    /// By which it was compared.
    pub identity: Arc<Identity>,
    /// How many writes had succeeded before.
    pub writes_before: u64,
}

pub(super) struct State {
    pub stage: Stage,
    /// The response's, once others than its sender have it.
    pub head: Option<Arc<response::Parts>>,
    pub buffer: Buffer,
    /// Whether the inner service has woken us since it began to be polled.
    pub was_woken: bool,
    /// What another reader has polled for the sender, whose request can't be sent again.
    pub for_sender: Option<ReaderNews>,
}

/// The state, locked. What was dropped meanwhile is destroyed after the lock is open.
pub(super) struct Locked<'f> {
    /// `None` at the very end.
    state: Option<MutexGuard<'f, State>>,
}

impl Deref for Locked<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        self.state.as_ref().expect("it is locked")
    }
}

impl DerefMut for Locked<'_> {
    fn deref_mut(&mut self) -> &mut State {
        self.state.as_mut().expect("it is locked")
    }
}

impl Drop for Locked<'_> {
    fn drop(&mut self) {
        let dropped = std::mem::take(&mut self.buffer.dropped);
        self.state = None;
        drop(dropped);
    }
}

/// What a reader polls is `None` while one does.
pub(super) enum Stage {
    Asking(Option<InnerAnswer>),
    Streaming(Option<Boxed>),
    Over(Result<(), Arc<str>>),
}

/// What a reader learns first.
pub(super) enum ReaderNews {
    /// The head of a response that others have too. The reader is its body.
    Shared(Arc<response::Parts>),
    /// No other reader has this response.
    Own(Response<Boxed>, Role),
    /// The response or the error went to another reader, or the inner service has panicked.
    Nothing,
    Failed(InnerFailure),
}

impl ReaderNews {
    /// The response's, if the reader gets one.
    pub fn headers(&self) -> Option<&HeaderMap> {
        match self {
            Self::Shared(head) => Some(&head.headers),
            Self::Own(response, _) => Some(response.headers()),
            Self::Nothing | Self::Failed(_) => None,
        }
    }
}

impl Fetch {
    /// With a seat for its sender.
    pub fn new(sent: SentRequest, asking: InnerAnswer, room: BodyRoom) -> Self {
        let state = State {
            stage: Stage::Asking(Some(asking)),
            head: None,
            buffer: Buffer::new(room),
            was_woken: false,
            for_sender: None,
        };
        Self { sent, sharing: OnceLock::new(), search: Mutex::new(None), state: Mutex::new(state) }
    }

    /// A seat for one more reader. `None`: it is too late.
    pub fn enter(&self) -> Option<usize> {
        let mut state = self.lock();
        let joins = match &state.stage {
            Stage::Asking(_) => state.buffer.present > 0,
            Stage::Streaming(_) => false,
            Stage::Over(_) => state.kept().is_some(),
        };
        joins.then(|| state.buffer.enter())
    }

    pub fn lock(&self) -> Locked<'_> {
        Locked { state: Some(self.state.lock()) }
    }

    /// Whether its response has still to come.
    pub fn is_asking(&self) -> bool {
        matches!(self.lock().stage, Stage::Asking(_))
    }

    /// Of a response that is replayed.
    pub fn kept(&self) -> Option<Kept> {
        self.lock().kept()
    }

    /// What it takes of the window.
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
    /// What a reader learns once nobody is asked any more.
    pub fn news(&mut self, seat: usize) -> ReaderNews {
        if seat == SENDER
            && let Some(for_sender) = self.for_sender.take()
        {
            return for_sender;
        }
        if let Some(head) = &self.head {
            return ReaderNews::Shared(Arc::clone(head));
        }
        assert!(seat != SENDER, "the inner service panicked");
        ReaderNews::Nothing
    }

    /// All of it is there, to be replayed.
    pub fn kept(&self) -> Option<Kept> {
        self.buffer.keeps.filter(|_| matches!(self.stage, Stage::Over(Ok(()))))
    }

    /// A reader has gone. If it was the last, what it leaves.
    pub fn leave(&mut self, seat: usize) -> Option<(Stage, Option<ReaderNews>)> {
        self.buffer.leave(seat);
        if self.buffer.present > 0 || self.kept().is_some() {
            return None;
        }
        self.buffer.close();
        let stage = std::mem::replace(&mut self.stage, Stage::Over(Err("nobody waits".into())));
        Some((stage, self.for_sender.take()))
    }
}
