//! Streams the response of an execution to its client, while the body is also collected for the
//! store.
//!
//! The execution's task reads the whole body, whatever the client does, and then settles the lead.
//! The client gets the end of the body only after the lead is settled, so a client that has
//! received a complete response can rely on its replay.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http_body::{Body as _, Frame};

use super::body::Collected;
use super::memory::Reservation;
use super::{Body, HttpBody, Polled, Task};
use crate::platform::oneshot;
use crate::platform::sync::Mutex;

type Shared<B> = Arc<Mutex<State<B>>>;

struct State<B> {
    chunks: VecDeque<Bytes>,
    end: Option<Body<B>>,
    /// The chunks' share of the memory limit. It is held until the client has read the chunks or
    /// has disconnected.
    reservation: Option<Reservation>,
    waker: Option<Waker>,
}

/// The execution's end of the pipe. Dropping it without calling `end` fails the body.
pub(super) struct PipeWriter<B>(Shared<B>);

/// The client's end of the pipe.
pub(super) struct PipeReader<B> {
    shared: Shared<B>,
    /// The remainder of the body, once the client has read all chunks.
    end: Option<Body<B>>,
    /// The remainder of the execution, if it couldn't be spawned. Each poll of the body then also
    /// polls this future.
    pub execution: Option<Task>,
    _reader: oneshot::Sender<()>,
}

/// Creates a pipe, and a future that completes when the reader is dropped.
pub(super) fn pipe<B>()
-> (PipeWriter<B>, PipeReader<B>, impl Future<Output = Option<()>> + Send + use<B>) {
    let state = State { chunks: VecDeque::new(), end: None, reservation: None, waker: None };
    let shared = Arc::new(Mutex::new(state));
    let writer = PipeWriter(Arc::clone(&shared));
    let (reader, reader_dropped) = oneshot::channel();
    (writer, PipeReader { shared, end: None, execution: None, _reader: reader }, reader_dropped)
}

impl<B> PipeWriter<B> {
    pub fn pass(&self, bytes: &Bytes) {
        self.update(|state| state.chunks.push_back(bytes.clone()));
    }

    pub fn end(self, mut end: Collected<B>, reservation: Reservation) {
        // The buffered chunks have already been sent to the client.
        match &mut end {
            Collected::Whole(bytes, _) => *bytes = Bytes::new(),
            Collected::Partial(start, ..) => start.clear(),
            Collected::Broken(_) => {}
        }
        self.update(|state| {
            (state.end, state.reservation) = (Some(end.into_body()), Some(reservation));
        });
    }

    fn update(&self, change: impl FnOnce(&mut State<B>)) {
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

impl<B> Drop for PipeWriter<B> {
    fn drop(&mut self) {
        self.update(|state| {
            let cancelled = || Collected::Broken("the execution was cancelled".into()).into_body();
            state.end.get_or_insert_with(cancelled);
        });
    }
}

impl<B: HttpBody> PipeReader<B> {
    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> Polled {
        if let Some(end) = &mut self.end {
            return Pin::new(end).poll_frame(cx);
        }
        self.execution.take_if(|execution| execution.as_mut().poll(cx).is_ready());
        let waker = cx.waker().clone();
        let mut state = self.shared.lock();
        if let Some(bytes) = state.chunks.pop_front() {
            return Poll::Ready(Some(Ok(Frame::data(bytes))));
        }
        let Some(end) = state.end.take() else {
            let before = state.waker.replace(waker);
            drop(state);
            drop(before);
            return Poll::Pending;
        };
        state.reservation = None;
        drop(state);
        Pin::new(self.end.insert(end)).poll_frame(cx)
    }

    pub fn is_finished(&self) -> bool {
        self.end.as_ref().is_some_and(Body::is_end_stream)
    }
}
