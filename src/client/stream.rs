//! A stream of events or of JSON lines, which all callers with the same request read from its beginning.
//!
//! Its leader completes as soon as the head is there, and the table keeps the stream for as long as new callers may read it. The reader
//! that is ahead reads the connection for all, so a slow one holds up nobody. The connection closes with the last holder of the stream.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read};
use std::sync::Arc;

use ureq::http::Response;
use ureq::{Body, BodyReader};

use super::parts::{Broken, ResponseHead};
use crate::platform::clock::NEVER;
use crate::platform::signals::{spawn, survive};
use crate::platform::sync::{Condvar, Mutex, MutexGuard};

pub(super) struct SharedStream {
    head: ResponseHead,
    terms: StreamTerms,
    state: Mutex<State>,
    came: Condvar,
}

/// What counts of the request that was sent.
pub(super) struct StreamTerms {
    /// So many bytes are kept for new readers, or for a slow one.
    pub most: usize,
    /// Whether later callers get the whole response.
    pub is_kept: bool,
    /// It is read to its end though nobody listens: a caller with a key will come back.
    pub finishes: bool,
    pub close: Box<Close>,
}

/// Keeps new callers from the stream. It gets the whole body, if that is there and is kept.
type Close = dyn Fn(&SharedStream, Option<Vec<u8>>) + Send + Sync;

#[derive(Default)]
struct State {
    /// `None` while somebody reads it.
    source: Option<BodyReader<'static>>,
    body: VecDeque<u8>,
    /// How many bytes were dropped before `body`.
    dropped: usize,
    /// How many bytes each reader has had.
    places: BTreeMap<u64, usize>,
    last_number: u64,
    is_too_long: bool,
    end: Option<Result<(), Broken>>,
}

impl SharedStream {
    pub fn new(terms: StreamTerms, head: ResponseHead, source: BodyReader<'static>) -> Arc<Self> {
        let state = Mutex::new(State { source: Some(source), ..State::default() });
        Arc::new(Self { head, terms, state, came: Condvar::default() })
    }

    /// The response for one more reader.
    pub fn respond(self: &Arc<Self>) -> Response<Body> {
        self.head.clone().respond(self.reader(self.terms.finishes))
    }

    fn reader(self: &Arc<Self>, finishes: bool) -> StreamReader {
        let mut state = self.state.lock();
        state.last_number += 1;
        let number = state.last_number;
        state.places.insert(number, 0);
        StreamReader { stream: Arc::clone(self), number, finishes }
    }

    /// Reads a piece, or waits for the reader that does.
    fn advance<'s>(&'s self, mut state: MutexGuard<'s, State>) -> MutexGuard<'s, State> {
        let Some(mut source) = state.source.take() else { return self.came.wait(state, NEVER) };
        drop(state);
        let mut piece = [0; 1 << 13];
        let read = survive(|| source.read(&mut piece));
        let read = read.unwrap_or_else(|| Err(io::Error::other("the body's reader panicked")));
        let mut state = self.state.lock();
        let was_too_long = state.is_too_long;
        let end = match read {
            Ok(0) => Some(Ok(())),
            Ok(len) => {
                state.add(&piece[..len], self.terms.most);
                None
            }
            Err(error) => Some(Err(Broken::by(error.into()))),
        };
        if !was_too_long && (end.is_some() || state.is_too_long) {
            let is_kept = matches!(end, Some(Ok(()))) && self.terms.is_kept;
            let whole = is_kept.then(|| state.body.iter().copied().collect());
            drop(state);
            (self.terms.close)(self, whole);
            state = self.state.lock();
        }
        (state.source, state.end) = (Some(source), end);
        self.came.notify_all();
        state
    }
}

impl State {
    fn add(&mut self, piece: &[u8], most: usize) {
        let before = self.body.len();
        self.body.extend(piece);
        self.is_too_long |= self.body.len() > most;
        if self.is_too_long {
            let had_by_all =
                self.places.values().min().map_or(0, |it| it.saturating_sub(self.dropped));
            let gone = had_by_all.max(before.saturating_sub(most));
            self.body.drain(..gone);
            self.dropped += gone;
        }
    }
}

struct StreamReader {
    stream: Arc<SharedStream>,
    number: u64,
    /// If it is the last to leave, a thread reads on.
    finishes: bool,
}

impl Read for StreamReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.stream.state.lock();
        loop {
            let place = state.places[&self.number];
            let Some(at) = place.checked_sub(state.dropped) else {
                let most = self.stream.terms.most;
                let why = format!(
                    "this reader is more than {most} bytes behind another one; read faster, or alone"
                );
                return Err(io::Error::other(why));
            };
            if at < state.body.len() || buffer.is_empty() {
                let len = buffer.len().min(state.body.len() - at);
                buffer.iter_mut().zip(state.body.range(at..)).for_each(|(to, from)| *to = *from);
                state.places.insert(self.number, place + len);
                return Ok(len);
            }
            match &state.end {
                Some(Ok(())) => return Ok(0),
                Some(Err(broken)) => return Err(broken.take().into_io()),
                None => state = self.stream.advance(state),
            }
        }
    }
}

impl Drop for StreamReader {
    fn drop(&mut self) {
        let mut state = self.stream.state.lock();
        state.places.remove(&self.number);
        if !state.places.is_empty() || state.end.is_some() || state.is_too_long {
            return;
        }
        drop(state);
        if self.finishes {
            // Without a thread this reader is dropped, and closes the stream.
            let mut rest = self.stream.reader(false).take(self.stream.terms.most as u64 + 1);
            let _ = spawn("onceflight-body", move || drop(io::copy(&mut rest, &mut io::sink())));
        } else {
            (self.stream.terms.close)(&self.stream, None);
        }
    }
}
