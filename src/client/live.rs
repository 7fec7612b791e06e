//! A response that its caller reads as it comes. Once others wait for it, a thread reads on: that caller may keep the response unread,
//! and may even wait for one of the others meanwhile.

use std::collections::HashMap;
use std::io::{self, Read};
use std::mem;
use std::sync::{Arc, Weak};

use ureq::http::Response;
use ureq::{Body, BodyReader};

use super::exchange::Exchange;
use super::outcome::SentOutcome;
use super::parts::{Broken, ResponseHead};
use crate::platform::clock::NEVER;
use crate::platform::signals::{spawn, survive};
use crate::platform::sync::{Condvar, Mutex, MutexGuard};

/// The responses that are read so, by the hash of the request's key.
#[derive(Default)]
pub(super) struct LiveBodies(Mutex<HashMap<u64, Weak<LiveBody>>>);

impl LiveBodies {
    /// The response for the one who has sent the request.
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
            had: 0,
            end: None,
            is_read_on: false,
        };
        let body = Arc::new(LiveBody { state: Mutex::new(state), came: Condvar::default() });
        let mut bodies = self.0.lock();
        bodies.retain(|_, body| body.strong_count() > 0);
        bodies.insert(hash, Arc::downgrade(&body));
        drop(bodies);
        body.read_on(); // A caller that joins from now on finds it, and calls this.
        head.respond(Reading(body))
    }

    /// For one who has just joined the exchange: returns whether a thread reads the response.
    pub fn read_on(&self, hash: u64) -> bool {
        let body = self.0.lock().get(&hash).and_then(Weak::upgrade);
        body.is_some_and(|body| body.read_on())
    }
}

struct LiveBody {
    state: Mutex<State>,
    came: Condvar,
}

struct State {
    /// `None` while somebody reads.
    reader: Option<BodyReader<'static>>,
    /// `None` once the others have what they wait for.
    exchange: Option<(Exchange, ResponseHead)>,
    /// What has come. Without an exchange: what of that is left for the caller.
    body: Vec<u8>,
    /// How much of it the caller has had.
    had: usize,
    end: Option<Result<(), ureq::Error>>,
    is_read_on: bool,
}

impl LiveBody {
    fn read_on(self: &Arc<Self>) -> bool {
        let mut state = self.state.lock();
        let Some((exchange, _)) = &state.exchange else { return false };
        if !state.is_read_on && exchange.lead.followers() > 0 {
            let body = Arc::clone(self);
            let read = move || {
                let mut state = body.state.lock();
                while state.exchange.is_some() {
                    state = body.advance(state);
                }
            };
            state.is_read_on = spawn("onceflight-body", read).is_ok();
        }
        state.is_read_on
    }

    /// Reads a piece, or waits for the one who does.
    fn advance<'s>(&'s self, mut state: MutexGuard<'s, State>) -> MutexGuard<'s, State> {
        let Some(mut reader) = state.reader.take() else { return self.came.wait(state, NEVER) };
        drop(state);
        let mut piece = [0; 1 << 13];
        let read = survive(|| reader.read(&mut piece));
        let mut state = self.state.lock();
        let end = match read.unwrap_or_else(|| Err(io::Error::other("the body's reader panicked")))
        {
            Ok(0) => Some(Ok(())),
            Ok(len) => {
                state.body.extend_from_slice(&piece[..len]);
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
                Some(_) if state.had < len => state.body.clone(),
                Some(_) => {
                    state.had = 0;
                    mem::take(&mut state.body)
                }
            };
            drop(state);
            survive(|| match &end {
                None => exchange.decline(),
                Some(end) => {
                    let broken = end.as_ref().err().map(Broken::of);
                    exchange.end(SentOutcome::Response { head, body, broken });
                }
            });
            state = self.state.lock();
        }
        (state.reader, state.end) = (Some(reader), end);
        self.came.notify_all();
        state
    }
}

/// What the caller has of it.
struct Reading(Arc<LiveBody>);

impl Read for Reading {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.0.state.lock();
        while state.had == state.body.len() && !buffer.is_empty() {
            if state.exchange.is_none() {
                state.body.clear();
                state.had = 0;
            }
            if let Some(end) = state.end.take() {
                return end.map(|()| 0).map_err(ureq::Error::into_io);
            }
            state = self.0.advance(state);
        }
        let len = (&state.body[state.had..]).read(buffer)?;
        state.had += len;
        Ok(len)
    }
}

impl Drop for Reading {
    /// The caller has left. Who only reads can ask again. What was executed is over, and the others have what came of it.
    fn drop(&mut self) {
        self.0.read_on(); // A follower may have joined, and not have called this yet.
        let mut state = self.0.state.lock();
        let is_read_on = state.is_read_on;
        let left = state.exchange.take_if(|(exchange, _)| exchange.call.repeatable || !is_read_on);
        let Some((exchange, head)) = left else { return };
        let body = mem::take(&mut state.body);
        drop(state);
        if exchange.call.repeatable {
            exchange.cancel();
        } else {
            exchange.complete(SentOutcome::Response { head, body, broken: Some(Broken::left()) });
        }
    }
}
