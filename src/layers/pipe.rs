//! The response to an execution, for a client that reads it while all of it is still being collected.
//!
//! The task of the execution reads the body to its end, whatever the client does, and then settles. Only after that the client
//! gets the end: a client that has seen a whole response finds it again.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http_body::{Body as _, Frame};

use super::body::Gathered;
use super::memory::BodyRoom;
use super::{Body, HttpBody, Polled, Task};
use crate::platform::oneshot;
use crate::platform::sync::Mutex;

type Shared<B> = Arc<Mutex<State<B>>>;

struct State<B> {
    pieces: VecDeque<Bytes>,
    end: Option<Body<B>>,
    /// What the pieces take, until the client has read them or left.
    room: Option<BodyRoom>,
    waker: Option<Waker>,
}

/// The execution's side. If it is dropped without an end, the response has broken off.
pub(super) struct Inlet<B>(Shared<B>);

/// The client's side.
pub(super) struct Outlet<B> {
    shared: Shared<B>,
    /// What comes behind the pieces, once the client has read them all.
    end: Option<Body<B>>,
    /// The rest of the execution, if no runtime has it: then it goes on while the client reads.
    pub execution: Option<Task>,
    _reader: oneshot::Sender<()>,
}

/// The future ends when the client's side is dropped.
pub(super) fn pipe<B>() -> (Inlet<B>, Outlet<B>, impl Future<Output = Option<()>> + Send + use<B>) {
    let state = State { pieces: VecDeque::new(), end: None, room: None, waker: None };
    let shared = Arc::new(Mutex::new(state));
    let (inlet, (reader, has_left)) = (Inlet(Arc::clone(&shared)), oneshot::channel());
    (inlet, Outlet { shared, end: None, execution: None, _reader: reader }, has_left)
}

impl<B> Inlet<B> {
    pub fn pass(&self, bytes: &Bytes) {
        self.tell(|state| state.pieces.push_back(bytes.clone()));
    }

    pub fn end(self, mut end: Gathered<B>, room: BodyRoom) {
        // The client has got these pieces.
        match &mut end {
            Gathered::Whole(bytes, _) => *bytes = Bytes::new(),
            Gathered::Begun(start, ..) => start.clear(),
            Gathered::Broken(_) => {}
        }
        self.tell(|state| (state.end, state.room) = (Some(end.into_body()), Some(room)));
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
            let cut_off = || Gathered::Broken("the execution was cut off".into()).into_body();
            state.end.get_or_insert_with(cut_off);
        });
    }
}

impl<B: HttpBody> Outlet<B> {
    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> Polled {
        if let Some(end) = &mut self.end {
            return Pin::new(end).poll_frame(cx);
        }
        self.execution.take_if(|execution| execution.as_mut().poll(cx).is_ready());
        let waker = cx.waker().clone();
        let mut state = self.shared.lock();
        if let Some(bytes) = state.pieces.pop_front() {
            return Poll::Ready(Some(Ok(Frame::data(bytes))));
        }
        let Some(end) = state.end.take() else {
            let before = state.waker.replace(waker);
            drop(state);
            drop(before);
            return Poll::Pending;
        };
        state.room = None;
        drop(state);
        Pin::new(self.end.insert(end)).poll_frame(cx)
    }

    pub fn is_over(&self) -> bool {
        self.end.as_ref().is_some_and(Body::is_end_stream)
    }
}
