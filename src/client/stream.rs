//! A shared stream of server-sent events or JSON lines. Every caller with an identical request
//! reads the stream from the beginning.
//!
//! The leader settles its lead as soon as the response head arrives, and the table holds the stream
//! for as long as new callers may join. Whichever reader is furthest ahead reads from the
//! connection, so a slow reader does not block the others. The connection closes when the last
//! reference to the stream is dropped.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::io::{self, Read};
use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::Duration;

use ureq::http::Response;
use ureq::{Body, BodyReader};

use super::parts::{BodyError, ResponseHead};
use crate::platform::clock::{self, NEVER, Timestamp};
use crate::platform::signals::{catch_panic, spawn};
use crate::platform::sync::{Condvar, Mutex, MutexGuard};

pub(super) struct SharedStream {
    pub head: ResponseHead,
    options: StreamOptions,
    state: Mutex<State>,
    progress: Condvar,
}

/// The options of the leader's request that apply to the stream.
pub(super) struct StreamOptions {
    /// Maximum number of bytes buffered for new or slow readers.
    pub max: usize,
    /// Whether the complete response is cached for later callers.
    pub is_cached: bool,
    /// Whether the stream is read to the end even after all readers are gone. A caller with an
    /// idempotency key is expected to retry, and its retry needs the whole stream.
    pub drains: bool,
    /// How long a reader waits for another reader's chunk before the wait is logged.
    pub log_wait_after: Duration,
    pub close: Box<Close>,
}

/// A callback that stops new callers from joining the stream. It receives the complete body if the
/// body is available and should be cached.
type Close = dyn Fn(&SharedStream, Option<Vec<u8>>) + Send + Sync;

#[derive(Default)]
struct State {
    /// `None` while a thread is reading from it.
    source: Option<BodyReader<'static>>,
    body: VecDeque<u8>,
    /// Number of bytes discarded from the front of `body`.
    dropped: usize,
    /// The stream offset of each reader, by reader ID.
    offsets: BTreeMap<u64, usize>,
    last_id: u64,
    /// The threads whose responses were read from, and then dropped.
    left_by: HashSet<ThreadId>,
    is_too_long: bool,
    /// When the wait for the next chunk is logged. It is `None` until a reader waits for another
    /// one, and stays [`NEVER`] once the stream has been logged.
    log_at: Option<Timestamp>,
    end: Option<Result<(), BodyError>>,
}

impl SharedStream {
    pub fn new(
        options: StreamOptions,
        head: ResponseHead,
        source: BodyReader<'static>,
    ) -> Arc<Self> {
        let state = Mutex::new(State { source: Some(source), ..State::default() });
        Arc::new(Self { head, options, state, progress: Condvar::default() })
    }

    /// Adds a reader and returns its response.
    pub fn respond(self: &Arc<Self>) -> Response<Body> {
        self.head.clone().respond(self.reader(self.options.drains))
    }

    /// Returns whether a response of the current thread was read from, and then dropped.
    pub fn was_left_by_this_thread(&self) -> bool {
        self.state.lock().left_by.contains(&thread::current().id())
    }

    fn reader(self: &Arc<Self>, drains: bool) -> StreamReader {
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.offsets.insert(id, 0);
        StreamReader { stream: Arc::clone(self), id, opened_by: thread::current().id(), drains }
    }

    /// Reads one chunk, or waits for the reader that is already doing so.
    fn advance<'s>(&'s self, mut state: MutexGuard<'s, State>) -> MutexGuard<'s, State> {
        let Some(mut source) = state.source.take() else { return self.wait_for_chunk(state) };
        drop(state);
        let mut chunk = [0; 1 << 13];
        let read = catch_panic(|| source.read(&mut chunk));
        let read = read.unwrap_or_else(|| Err(io::Error::other("the body's reader panicked")));
        let mut state = self.state.lock();
        let was_too_long = state.is_too_long;
        let end = match read {
            Ok(0) => Some(Ok(())),
            Ok(len) => {
                state.add(&chunk[..len], self.options.max);
                None
            }
            Err(error) => Some(Err(BodyError::with_original(error.into()))),
        };
        if !was_too_long && (end.is_some() || state.is_too_long) {
            let is_cached = matches!(end, Some(Ok(()))) && self.options.is_cached;
            let whole = is_cached.then(|| state.body.iter().copied().collect());
            drop(state);
            (self.options.close)(self, whole);
            state = self.state.lock();
        }
        (state.source, state.end) = (Some(source), end);
        state.log_at.take_if(|log_at| *log_at != NEVER);
        self.progress.notify_all();
        state
    }

    /// Waits for the reader that is reading from the connection, and logs a long wait. The table
    /// can't log it, because the lead ended when the head arrived.
    fn wait_for_chunk<'s>(&'s self, mut state: MutexGuard<'s, State>) -> MutexGuard<'s, State> {
        let log_at =
            *state.log_at.get_or_insert_with(|| clock::from_now(self.options.log_wait_after));
        if !clock::passed(log_at) {
            return self.progress.wait(state, log_at);
        }
        state.log_at = Some(NEVER);
        let readers = state.offsets.len();
        drop(state);
        let waited = self.options.log_wait_after.as_secs();
        log::warn!(target: "onceflight", "a shared stream has sent nothing for {waited} s; callers that read it: {readers}; ureq's `timeout_recv_body` limits its duration");
        self.state.lock()
    }
}

impl State {
    fn add(&mut self, chunk: &[u8], max: usize) {
        let before = self.body.len();
        self.body.extend(chunk);
        self.is_too_long |= self.body.len() > max;
        if self.is_too_long {
            let consumed_by_all =
                self.offsets.values().min().map_or(0, |it| it.saturating_sub(self.dropped));
            let discarded = consumed_by_all.max(before.saturating_sub(max));
            self.body.drain(..discarded);
            self.dropped += discarded;
        }
    }
}

struct StreamReader {
    stream: Arc<SharedStream>,
    id: u64,
    opened_by: ThreadId,
    /// Whether a background thread drains the stream if this is the last reader to be dropped.
    drains: bool,
}

impl Read for StreamReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.stream.state.lock();
        loop {
            let offset = state.offsets[&self.id];
            let Some(at) = offset.checked_sub(state.dropped) else {
                let max = self.stream.options.max;
                let message = format!(
                    "this reader is more than {max} bytes behind another one; read faster, or turn off coalescing for this request"
                );
                return Err(io::Error::other(message));
            };
            if at < state.body.len() || buffer.is_empty() {
                let len = buffer.len().min(state.body.len() - at);
                buffer.iter_mut().zip(state.body.range(at..)).for_each(|(to, from)| *to = *from);
                state.offsets.insert(self.id, offset + len);
                return Ok(len);
            }
            match &state.end {
                Some(Ok(())) => return Ok(0),
                Some(Err(body_error)) => return Err(body_error.take().into_io()),
                None => state = self.stream.advance(state),
            }
        }
    }
}

impl Drop for StreamReader {
    fn drop(&mut self) {
        let mut state = self.stream.state.lock();
        if state.offsets.remove(&self.id).is_some_and(|offset| offset > 0) {
            state.left_by.insert(self.opened_by);
        }
        if !state.offsets.is_empty() || state.end.is_some() || state.is_too_long {
            return;
        }
        drop(state);
        if self.drains {
            // If the thread cannot be spawned, the new reader is dropped, which closes the stream.
            let mut rest = self.stream.reader(false).take(self.stream.options.max as u64 + 1);
            let _ = spawn("onceflight-body", move || drop(io::copy(&mut rest, &mut io::sink())));
        } else {
            (self.stream.options.close)(&self.stream, None);
        }
    }
}
