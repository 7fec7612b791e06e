//! Responses that the leader reads incrementally while followers wait for the complete body.
//!
//! As soon as there are followers, a background thread reads the body ahead of the leader. Without
//! that thread the followers could wait forever, because the leader may leave the response unread,
//! or may itself wait for a follower.

use std::collections::HashMap;
use std::io::{self, Read};
use std::mem;
use std::sync::{Arc, Weak};

use ureq::http::Response;
use ureq::{Body, BodyReader};

use super::exchange::Exchange;
use super::outcome::SharedOutcome;
use super::parts::{BodyError, ResponseHead};
use crate::platform::clock::NEVER;
use crate::platform::signals::{catch_panic, spawn};
use crate::platform::sync::{Condvar, Mutex, MutexGuard};

/// The responses being read incrementally, by the hash of the request key.
#[derive(Default)]
pub(super) struct IncrementalBodies(Mutex<HashMap<u64, Weak<IncrementalBody>>>);

impl IncrementalBodies {
    /// Registers the response and returns it to the leader.
    pub fn respond(
        &self,
        exchange: Exchange,
        head: ResponseHead,
        reader: BodyReader<'static>,
    ) -> Response<Body> {
        let hash = exchange.call.hash();
        let state = State {
            reader: Some(reader),
            exchange: Some((exchange, head.clone())),
            body: Vec::new(),
            consumed: 0,
            end: None,
            is_reading_ahead: false,
        };
        let body =
            Arc::new(IncrementalBody { state: Mutex::new(state), progress: Condvar::default() });
        let mut bodies = self.0.lock();
        bodies.retain(|_, body| body.strong_count() > 0);
        bodies.insert(hash, Arc::downgrade(&body));
        drop(bodies);
        body.read_ahead(); // Followers that join later find the body and call this themselves.
        head.respond(LeaderReader(body))
    }

    /// Starts reading the response with this key hash in the background, on behalf of a follower
    /// that has just joined. Returns `true` if a background thread is reading the response.
    pub fn read_ahead(&self, hash: u64) -> bool {
        let body = self.0.lock().get(&hash).and_then(Weak::upgrade);
        body.is_some_and(|body| body.read_ahead())
    }
}

struct IncrementalBody {
    state: Mutex<State>,
    progress: Condvar,
}

struct State {
    /// `None` while a thread is reading from it.
    reader: Option<BodyReader<'static>>,
    /// `None` once the lead has been settled.
    exchange: Option<(Exchange, ResponseHead)>,
    /// The bytes received so far. After the lead is settled, only the bytes that the leader hasn't
    /// consumed are retained.
    body: Vec<u8>,
    /// Number of bytes of `body` that the leader has consumed.
    consumed: usize,
    end: Option<Result<(), ureq::Error>>,
    is_reading_ahead: bool,
}

impl IncrementalBody {
    fn read_ahead(self: &Arc<Self>) -> bool {
        let mut state = self.state.lock();
        let Some((exchange, _)) = &state.exchange else { return false };
        if !state.is_reading_ahead && exchange.lead.followers() > 0 {
            let body = Arc::clone(self);
            let read = move || {
                let mut state = body.state.lock();
                while state.exchange.is_some() {
                    state = body.advance(state);
                }
            };
            state.is_reading_ahead = spawn("onceflight-body", read).is_ok();
        }
        state.is_reading_ahead
    }

    /// Reads one chunk, or waits for the thread that is already reading.
    fn advance<'s>(&'s self, mut state: MutexGuard<'s, State>) -> MutexGuard<'s, State> {
        let Some(mut reader) = state.reader.take() else { return self.progress.wait(state, NEVER) };
        drop(state);
        let mut chunk = [0; 1 << 13];
        let read = catch_panic(|| reader.read(&mut chunk));
        let mut state = self.state.lock();
        let end = match read.unwrap_or_else(|| Err(io::Error::other("the body's reader panicked")))
        {
            Ok(0) => Some(Ok(())),
            Ok(len) => {
                state.body.extend_from_slice(&chunk[..len]);
                if let Some((exchange, _)) = &state.exchange {
                    exchange.lead.report_progress();
                }
                None
            }
            Err(error) => Some(Err(ureq::Error::from(error))),
        };
        let len = state.body.len();
        let is_over =
            |(it, _): &mut (Exchange, _)| end.is_some() || len > it.call.options.max_response;
        if let Some((exchange, head)) = state.exchange.take_if(is_over) {
            let body = match &end {
                None => Vec::new(),
                Some(_) if state.consumed < len => state.body.clone(),
                Some(_) => {
                    state.consumed = 0;
                    mem::take(&mut state.body)
                }
            };
            drop(state);
            catch_panic(|| match &end {
                None => exchange.decline(),
                Some(end) => {
                    let body_error = end.as_ref().err().map(BodyError::of);
                    exchange.complete_or_pass_on(SharedOutcome::Response {
                        head,
                        body,
                        body_error,
                    });
                }
            });
            state = self.state.lock();
        }
        (state.reader, state.end) = (Some(reader), end);
        self.progress.notify_all();
        state
    }
}

/// The leader's body reader.
struct LeaderReader(Arc<IncrementalBody>);

impl Read for LeaderReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.0.state.lock();
        while state.consumed == state.body.len() && !buffer.is_empty() {
            if state.exchange.is_none() {
                state.body.clear();
                state.consumed = 0;
            }
            if let Some(end) = state.end.take() {
                return end.map(|()| 0).map_err(ureq::Error::into_io);
            }
            state = self.0.advance(state);
        }
        let len = (&state.body[state.consumed..]).read(buffer)?;
        state.consumed += len;
        Ok(len)
    }
}

impl Drop for LeaderReader {
    /// Handles a leader that stops reading early. The lead of a repeatable request passes to a
    /// follower, which can send it again. Any other request has been executed, so it isn't sent
    /// again. Its followers get the complete response if a background thread is reading it, and
    /// otherwise the truncated response.
    fn drop(&mut self) {
        self.0.read_ahead(); // A follower may have joined without calling this yet.
        let mut state = self.0.state.lock();
        let is_reading_ahead = state.is_reading_ahead;
        let unsettled =
            state.exchange.take_if(|(exchange, _)| exchange.call.repeatable || !is_reading_ahead);
        let Some((exchange, head)) = unsettled else { return };
        let body = mem::take(&mut state.body);
        drop(state);
        if exchange.call.repeatable {
            exchange.pass_on();
        } else {
            exchange.complete(SharedOutcome::Response {
                head,
                body,
                body_error: Some(BodyError::abandoned()),
            });
        }
    }
}
