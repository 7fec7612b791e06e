//! A request's handle to a fetch (`fetch.rs`). The handle yields the response head, and then serves
//! as the body.
//!
//! A reader that has consumed all buffered chunks polls the inner service for the next one. No
//! reader therefore depends on another, and no task is needed. While one reader polls, the others
//! wait to be woken.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use ::http::Response;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

use super::allowance::Allowance;
use super::buffer::{Chunk, SENDER};
use super::fetch::{Fetch, HeadOutcome, InnerFuture, SentRequest, Stage};
use super::overdue::advance_timeout;
use super::registry::{Registry, Settings};
use crate::layers::body::Boxed;
use crate::layers::{BoxError, Polled};
use crate::table::Role;

pub(super) struct FetchReader {
    registry: Arc<Registry>,
    fetch: Arc<Fetch>,
    cursor: usize,
    /// The number of unread bytes, if the body declares its length.
    remaining: Option<u64>,
}

/// Fails the fetch and wakes its readers if the inner service panics while it is polled.
struct PanicGuard<'f>(&'f FetchReader);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let FetchReader { registry, fetch, .. } = self.0;
            let has_head = {
                let mut state = fetch.lock();
                state.stage = Stage::Done(Err("the inner service panicked".into()));
                state.head.is_some()
            };
            if has_head { fetch.wake_by_ref() } else { registry.stop_joins(fetch) }
        }
    }
}

impl FetchReader {
    /// Creates a fetch, and returns its first reader.
    pub fn sender(registry: &Arc<Registry>, sent: SentRequest, future: InnerFuture) -> Self {
        let allowance = Allowance::start(registry, sent.key, sent.compared.reads);
        let reservation = registry.settings.memory.reservation_for_response(sent.compared.reads);
        let fetch = Fetch::new(sent, allowance, future, reservation);
        Self {
            registry: Arc::clone(registry),
            fetch: Arc::new(fetch),
            cursor: SENDER,
            remaining: None,
        }
    }

    /// Adds a reader. Returns `None` if the fetch can no longer be joined.
    pub fn join(registry: &Arc<Registry>, fetch: &Arc<Fetch>) -> Option<Self> {
        Some(Self::at(registry, fetch, fetch.add_cursor()?))
    }

    /// Returns a reader that runs ahead of this one, while the chunks stay in the buffer. Returns
    /// `None` if this reader was disconnected.
    pub fn prefetcher(&self) -> Option<Self> {
        let cursor = self.fetch.lock().buffer.add_prefetcher(self.cursor)?;
        Some(Self::at(&self.registry, &self.fetch, cursor))
    }

    fn at(registry: &Arc<Registry>, fetch: &Arc<Fetch>, cursor: usize) -> Self {
        Self { registry: Arc::clone(registry), fetch: Arc::clone(fetch), cursor, remaining: None }
    }

    /// Returns whether this reader is still connected, and the buffer has capacity for its
    /// prefetcher.
    pub fn may_prefetch(&self) -> bool {
        self.fetch.lock().buffer.may_prefetch(self.cursor)
    }

    pub fn settings(&self) -> &Settings {
        &self.registry.settings
    }

    pub fn fetch(&self) -> &Arc<Fetch> {
        &self.fetch
    }

    /// Polls for the response head.
    pub fn poll_head(&mut self, cx: &mut Context<'_>) -> Poll<HeadOutcome> {
        let waker = cx.waker().clone();
        let (future, old_waker) = {
            let mut state = self.fetch.lock();
            let Stage::AwaitingHead(future) = &mut state.stage else {
                let outcome = state.outcome(self.cursor);
                self.remaining = state.buffer.len;
                return Poll::Ready(outcome);
            };
            let future = future.take();
            state.was_woken &= future.is_none();
            (future, state.buffer.cursor(self.cursor).waker.replace(waker))
        };
        drop(old_waker);
        let Some(mut future) = future else { return Poll::Pending };
        let shared_waker = Waker::from(Arc::clone(&self.fetch));
        let guard = PanicGuard(self);
        advance_timeout(&self.fetch, self.settings());
        let result = future.as_mut().poll(&mut Context::from_waker(&shared_waker));
        drop(guard);
        let Poll::Ready(inner_result) = result else {
            self.put_back(Stage::AwaitingHead(Some(future)));
            return Poll::Pending;
        };
        drop(future);
        Poll::Ready(match inner_result {
            Ok(response) => self.on_response(response),
            Err(failure) => self.deliver_unshared(HeadOutcome::Failed(failure)),
        })
    }

    /// Puts a pending future or body back into the fetch. If other readers were woken while this
    /// reader held it, they found nothing to poll. They are woken again, because this reader may be
    /// dropped without polling again.
    fn put_back(&self, polled: Stage) {
        let was_woken = {
            let mut state = self.fetch.lock();
            state.stage = polled;
            state.was_woken
        };
        if was_woken {
            self.fetch.wake_by_ref();
        }
    }

    /// Handles the response head. The response is shared if it is shareable, fits in memory, and is
    /// needed by another reader or the cache.
    fn on_response(&mut self, response: Response<Boxed>) -> HeadOutcome {
        let (head, body) = response.into_parts();
        let len = body.size_hint();
        // An empty body is never polled, so the end of such a body must be detected here.
        let is_end = body.is_end_stream();
        let sharing = self.registry.classify(&self.fetch.sent, &head, len.lower());
        let is_shareable = self.fetch.sharing.get_or_init(|| sharing).depends.is_ok();
        let mut state = self.fetch.lock();
        let is_needed = state.buffer.reader_count > 1 || sharing.cached.is_some();
        if !(is_shareable && is_needed && state.buffer.try_reserve(len.exact())) {
            drop(state);
            let role = if is_shareable { Role::Led } else { Role::Bypassed };
            return self.deliver_unshared(HeadOutcome::Own(Response::from_parts(head, body), role));
        }
        let head = Arc::new(head);
        let mut body = Some(body);
        state.head = Some(Arc::clone(&head));
        state.buffer.caching = sharing.cached;
        state.stage = if is_end { Stage::Done(Ok(())) } else { Stage::Streaming(body.take()) };
        let old_waker = state.buffer.cursor(self.cursor).waker.take();
        drop(state);
        self.remaining = len.exact();
        self.registry.stop_joins(&self.fetch);
        drop((old_waker, body));
        if let Some(cached) = sharing.cached.filter(|_| is_end) {
            self.registry.cache(&self.fetch, cached);
        }
        HeadOutcome::Shared(head)
    }

    /// Delivers an error or an unshared response to the sender. If the sender was cancelled, this
    /// reader gets the outcome instead. The exception is an unshareable response, which is then
    /// dropped because only the sender may see it.
    fn deliver_unshared(&self, outcome: HeadOutcome) -> HeadOutcome {
        let is_senders_only = self.fetch.sharing.get().is_some_and(|it| it.depends.is_err());
        let mut outcome = Some(outcome);
        let mut state = self.fetch.lock();
        state.stage = Stage::Done(Err("the response went to another reader".into()));
        let has_sender = state.buffer.has_sender();
        if self.cursor != SENDER && has_sender {
            state.for_sender = outcome.take();
        }
        let discarded = outcome.take_if(|_| is_senders_only && !has_sender);
        let old_waker = state.buffer.cursor(self.cursor).waker.take();
        drop(state);
        self.registry.stop_joins(&self.fetch);
        drop((old_waker, discarded));
        outcome.unwrap_or(HeadOutcome::Nothing)
    }

    fn consume(&mut self, read: Result<Chunk, BoxError>) -> Result<Frame<Bytes>, BoxError> {
        let chunk = read?;
        self.remaining =
            self.remaining.map(|remaining| remaining.saturating_sub(chunk.len() as u64));
        Ok(chunk.into())
    }

    /// Returns whether this is the only remaining reader.
    pub fn is_last(&self) -> bool {
        self.fetch.lock().buffer.reader_count == 1
    }
}

impl Body for FetchReader {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let waker = cx.waker().clone();
        let (body, old_waker) = {
            let mut state = self.fetch.lock();
            if let Some(read) = state.buffer.read(self.cursor) {
                drop(state);
                if let Err(why) = &read {
                    log::warn!(target: "onceflight", "a shared response failed for one of its readers: {why}");
                }
                return Poll::Ready(Some(self.consume(read)));
            }
            match &mut state.stage {
                Stage::Streaming(body) => {
                    let body = body.take();
                    state.was_woken &= body.is_none();
                    (body, state.buffer.cursor(self.cursor).waker.replace(waker))
                }
                Stage::Done(Err(why)) => return Poll::Ready(Some(Err(why.to_string().into()))),
                Stage::Done(Ok(())) | Stage::AwaitingHead(_) => return Poll::Ready(None),
            }
        };
        drop(old_waker);
        let Some(mut body) = body else { return Poll::Pending };
        let shared_waker = Waker::from(Arc::clone(&self.fetch));
        let guard = PanicGuard(&self);
        let polled = body.as_mut().poll_frame(&mut Context::from_waker(&shared_waker));
        let is_end = body.is_end_stream();
        drop(guard);
        let Poll::Ready(polled) = polled else {
            self.put_back(Stage::Streaming(Some(body)));
            return Poll::Pending;
        };
        let read = polled.map(|frame| frame.map(Chunk::from));
        // The trailers count as the end of the body, because hyper doesn't poll a body after them.
        let is_end = is_end || matches!(read, Some(Ok(Chunk::Trailers(_))));
        let mut body = Some(body);
        let (cached, old_waker) = {
            let mut state = self.fetch.lock();
            if let Some(Ok(chunk)) = &read {
                state.buffer.push(chunk.clone(), self.cursor, self.registry.settings.max_body);
            }
            state.stage = match &read {
                Some(Ok(_)) if !is_end => Stage::Streaming(body.take()),
                Some(Err(error)) => Stage::Done(Err(error.to_string().into())),
                _ => Stage::Done(Ok(())),
            };
            (state.cached(), state.buffer.cursor(self.cursor).waker.take())
        };
        drop(old_waker);
        drop(body);
        if let Some(cached) = cached {
            self.registry.cache(&self.fetch, cached);
        }
        self.fetch.wake_by_ref();
        Poll::Ready(read.map(|read| self.consume(read)))
    }

    fn is_end_stream(&self) -> bool {
        let mut state = self.fetch.lock();
        matches!(state.stage, Stage::Done(Ok(()))) && state.buffer.has_read_all(self.cursor)
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining.map_or_else(SizeHint::new, SizeHint::with_exact)
    }
}

impl Drop for FetchReader {
    fn drop(&mut self) {
        let last = self.fetch.lock().leave(self.cursor);
        if matches!(last, Some((Stage::AwaitingHead(_), _))) {
            self.registry.stop_joins(&self.fetch);
        }
        // The inner service's future or body is dropped outside the lock.
        drop(last);
    }
}
