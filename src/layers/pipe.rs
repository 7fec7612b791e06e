//! The response to an execution, for a client that reads it while all of it is still being collected.
//!
//! The task of the execution reads the body to its end, whatever the client does, and then settles. Only after that the client
//! gets the end: a client that has seen a whole response finds it again.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use ::http::HeaderMap;
use bytes::Bytes;
use http_body::Frame;

use super::memory::BodyRoom;
use super::{BoxError, HttpBody, Polled, Task};
use crate::slot::{Giver, slot};
use crate::sync::Mutex;

type Shared<B> = Arc<Mutex<State<B>>>;

struct State<B> {
    pieces: VecDeque<Bytes>,
    end: Option<PipeEnd<B>>,
    /// What the pieces take, until the client has read them or left.
    room: Option<BodyRoom>,
    waker: Option<Waker>,
}

/// How a response ends, and what was read of it.
pub(super) enum PipeEnd<B> {
    Whole(Bytes, Option<HeaderMap>),
    /// It isn't collected any more: the client reads the rest by itself.
    Rest(Vec<Bytes>, B),
    Broken(BoxError),
}

/// The execution's side. If it is dropped without an end, the response has broken off.
pub(super) struct Inlet<B>(Shared<B>);

/// The client's side.
pub(super) struct Outlet<B> {
    shared: Shared<B>,
    rest: Option<B>,
    is_over: bool,
    /// The rest of the execution, if no runtime has it: then it goes on while the client reads.
    pub execution: Option<Task>,
    _reader: Giver<()>,
}

/// The future ends when the client's side is dropped.
pub(super) fn pipe<B>() -> (Inlet<B>, Outlet<B>, impl Future<Output = Option<()>> + Send + use<B>) {
    let state = State { pieces: VecDeque::new(), end: None, room: None, waker: None };
    let shared = Arc::new(Mutex::new(state));
    let (inlet, (reader, has_left)) = (Inlet(Arc::clone(&shared)), slot());
    (
        inlet,
        Outlet { shared, rest: None, is_over: false, execution: None, _reader: reader },
        has_left,
    )
}

impl<B> Inlet<B> {
    pub fn pass(&self, bytes: &Bytes) {
        self.tell(|state| state.pieces.push_back(bytes.clone()));
    }

    /// What was read of it was passed before.
    pub fn end(self, end: PipeEnd<B>, room: BodyRoom) {
        let end = match end {
            PipeEnd::Whole(_, trailers) => PipeEnd::Whole(Bytes::new(), trailers),
            PipeEnd::Rest(_, rest) => PipeEnd::Rest(Vec::new(), rest),
            broken @ PipeEnd::Broken(_) => broken,
        };
        self.tell(|state| (state.end, state.room) = (Some(end), Some(room)));
    }

    fn tell(&self, change: impl FnOnce(&mut State<B>)) {
        let waker = {
            let mut state = self.0.lock();
            change(&mut state);
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<B> Drop for Inlet<B> {
    fn drop(&mut self) {
        self.tell(|state| {
            state.end.get_or_insert_with(|| PipeEnd::Broken("the execution was cut off".into()));
        });
    }
}

impl<B: HttpBody> Outlet<B> {
    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> Polled {
        if let Some(rest) = &mut self.rest {
            return Pin::new(rest).poll_frame(cx).map_err(Into::into);
        }
        if self.is_over {
            return Poll::Ready(None);
        }
        self.execution.take_if(|execution| execution.as_mut().poll(cx).is_ready());
        let waker = cx.waker().clone();
        let (end, before) = {
            let mut state = self.shared.lock();
            if let Some(bytes) = state.pieces.pop_front() {
                return Poll::Ready(Some(Ok(Frame::data(bytes))));
            }
            match state.end.take() {
                Some(end) => {
                    state.room = None;
                    (Some(end), None)
                }
                None => (None, state.waker.replace(waker)),
            }
        };
        drop(before);
        let Some(end) = end else { return Poll::Pending };
        self.is_over = true;
        match end {
            PipeEnd::Whole(_, trailers) => Poll::Ready(trailers.map(Frame::trailers).map(Ok)),
            PipeEnd::Broken(error) => Poll::Ready(Some(Err(error))),
            PipeEnd::Rest(_, rest) => {
                self.rest = Some(rest);
                self.poll_frame(cx)
            }
        }
    }

    pub fn is_over(&self) -> bool {
        self.rest.as_ref().map_or(self.is_over, B::is_end_stream)
    }
}
