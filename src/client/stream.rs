//! A stream of events or of JSON lines, which all callers with the same request read from its beginning.
//!
//! Its leader completes as soon as the head is there, and the table keeps the stream for as long as new callers may read it. The reader
//! that is ahead reads the connection for all, so a slow one holds up nobody. The connection closes with the last holder of the stream.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ureq::http::Response;
use ureq::{Body, BodyReader};

use super::shared::{Broken, GivenOutcome, ResponseHead, SentOutcome};
use super::{Call, ClientParts};
use crate::clock::NEVER;
use crate::signals::{spawn, survive};
use crate::sync::{Condvar, Mutex, MutexGuard};
use crate::table::Begin;

pub(super) struct SharedStream {
    head: ResponseHead,
    /// Weak, since its table holds this stream.
    client: Weak<ClientParts>,
    call: StreamTerms,
    state: Mutex<State>,
    came: Condvar,
}

/// What counts of the request that was sent.
struct StreamTerms {
    key: Vec<u8>,
    turn: u64,
    /// How long the whole response is kept.
    ttl: Duration,
    staleness: (Duration, Duration),
    /// So many bytes are kept for new readers, or for a slow one.
    most: usize,
    /// It is read to its end though nobody listens: a caller with a key will come back.
    finishes: bool,
}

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
    pub fn new(call: &Call, head: ResponseHead, source: BodyReader<'static>) -> Arc<Self> {
        let state = State {
            source: Some(source),
            body: VecDeque::new(),
            dropped: 0,
            places: BTreeMap::new(),
            last_number: 0,
            is_too_long: false,
            end: None,
        };
        let terms = StreamTerms {
            key: call.key.clone(),
            turn: call.turn,
            ttl: call.ttl_of(&head.clone().with(Vec::new(), None)),
            staleness: (call.stale_for, call.renew_before),
            most: call.options.max_response,
            finishes: call.has_key,
        };
        let (client, state) = (Arc::downgrade(&call.inner), Mutex::new(state));
        Arc::new(Self { head, client, call: terms, state, came: Condvar::default() })
    }

    /// The response for one more reader.
    pub fn respond(self: &Arc<Self>) -> Response<Body> {
        self.head.clone().respond(self.reader(self.call.finishes))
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
                state.add(&piece[..len], self.call.most);
                None
            }
            Err(error) => Some(Err(Broken::by(error.into()))),
        };
        if !was_too_long && (end.is_some() || state.is_too_long) {
            let is_kept = matches!(end, Some(Ok(()))) && !self.call.ttl.is_zero();
            let whole = is_kept.then(|| state.body.iter().copied().collect());
            drop(state);
            self.close(whole);
            state = self.state.lock();
        }
        (state.source, state.end) = (Some(source), end);
        self.came.notify_all();
        state
    }

    /// New callers don't get this stream any more. They get `whole` in its place, as any response.
    fn close(&self, whole: Option<Vec<u8>>) {
        let (Some(client), StreamTerms { key, turn, ttl, staleness, .. }) =
            (self.client.upgrade(), &self.call)
        else {
            return;
        };
        let is_this = |kept: &Arc<GivenOutcome>| matches!(&kept.outcome, SentOutcome::Stream(it) if std::ptr::eq(&raw const **it, self));
        let _alone = whole.is_some().then(|| client.beginning.write());
        if client.table.forget_if(key, is_this) != Ok(true) {
            return;
        }
        let Some(body) = whole else { return };
        let request = client.table.request(key).stale_for(staleness.0).renew_before(staleness.1);
        if let Ok(Begin::Lead(lead)) = request.timeout(Duration::ZERO).begin() {
            let given = GivenOutcome { turn: *turn, outcome: self.head.clone().with(body, None) };
            let _ = lead.complete_for(Arc::new(given), *ttl);
        }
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
                let most = self.stream.call.most;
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
            let mut rest = self.stream.reader(false).take(self.stream.call.most as u64 + 1);
            let _ = spawn("onceflight-body", move || drop(io::copy(&mut rest, &mut io::sink())));
        } else {
            self.stream.close(None);
        }
    }
}
