//! One request to the inner service, and all who wait for its response.
//!
//! A reader that has read all that is there (`readers.rs`) polls the inner service for the next piece. So no reader depends on
//! another one, and no task is needed. While one polls, the others wait to be woken.
//!
//! | stage | |
//! |-|-|
//! | asking | others may join |
//! | streaming | the head is there; nobody joins any more, since pieces may be gone |
//! | over | the end is there, or nobody waits for it: the inner service's future or body was dropped |
//!
//! No user code runs under the lock: what is polled, woken or cloned is taken out first, and what is dropped goes with
//! [`Locked`], after the lock.

use std::any::Any;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker};

use ::http::{HeaderMap, Response, response};
use bytes::Bytes;
use http_body::Frame;

use super::compared::{Compared, FlightKey};
use super::part::Part;
use super::readers::{FIRST, Kept, Readers};
use super::sharing::SharedRequest;
use super::{CoalesceShared, Identity, Sharing};
use crate::layers::body::Boxed;
use crate::layers::{BoxError, Polled};
use crate::sync::{Mutex, MutexGuard};
use crate::table::Role;

/// The inner service's error, whatever its type.
pub(super) type InnerFailure = Box<dyn Any + Send>;

/// The inner service's answer.
pub(super) type InnerAnswer =
    Pin<Box<dyn Future<Output = Result<Response<Boxed>, InnerFailure>> + Send>>;

pub(super) struct CoalescedFlight {
    pub sent: SentRequest,
    /// What may be done with its response, before any reader hears of that.
    pub sharing: OnceLock<Sharing>,
    state: Mutex<State>,
}

/// The request that the inner service has got.
pub(super) struct SentRequest {
    pub key: FlightKey,
    pub compared: Arc<Compared>,
    pub asked: SharedRequest,
    /// By which it was compared.
    pub rules: Arc<Identity>,
    /// How many writes had succeeded before.
    pub writes: u64,
}

struct State {
    stage: Stage,
    /// The response's, once others than its first reader have it.
    head: Option<Arc<response::Parts>>,
    readers: Readers,
    /// Whether the inner service has woken us since it began to be polled.
    was_woken: bool,
    /// For the first reader, whose request can't be sent again.
    parcel: Option<ReaderNews>,
}

/// The state, locked. What was dropped meanwhile is destroyed after the lock is open.
struct Locked<'f> {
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
        let dropped = std::mem::take(&mut self.readers.dropped);
        self.state = None;
        drop(dropped);
    }
}

/// What a reader polls is `None` while one does.
enum Stage {
    Asking(Option<InnerAnswer>),
    Streaming(Option<Boxed>),
    Over(Result<(), Arc<str>>),
}

/// What a reader is told first.
pub(super) enum ReaderNews {
    /// The head of a response that others have too. The reader is its body.
    Shared(Arc<response::Parts>),
    /// The response is this reader's alone.
    Alone(Response<Boxed>, Role),
    /// It isn't for this reader, or there is none.
    Apart,
    Failed(InnerFailure),
}

impl ReaderNews {
    /// The response's, if the reader gets one.
    pub fn headers(&self) -> Option<&HeaderMap> {
        match self {
            Self::Shared(head) => Some(&head.headers),
            Self::Alone(response, _) => Some(response.headers()),
            Self::Apart | Self::Failed(_) => None,
        }
    }
}

/// A reader's place in a flight.
pub(in crate::layers) struct FlightReader {
    shared: Arc<CoalesceShared>,
    flight: Arc<CoalescedFlight>,
    seat: usize,
    /// Of a body that says its length, what is still to read.
    left: Option<u64>,
}

impl CoalescedFlight {
    /// With its first reader.
    pub fn new(
        shared: &Arc<CoalesceShared>,
        sent: SentRequest,
        asking: InnerAnswer,
    ) -> (Arc<Self>, FlightReader) {
        let state = State {
            stage: Stage::Asking(Some(asking)),
            head: None,
            readers: Readers::new(shared.settings.memory.room()),
            was_woken: false,
            parcel: None,
        };
        let flight = Arc::new(Self { sent, sharing: OnceLock::new(), state: Mutex::new(state) });
        let reader = FlightReader {
            shared: Arc::clone(shared),
            flight: Arc::clone(&flight),
            seat: FIRST,
            left: None,
        };
        (flight, reader)
    }

    fn lock(&self) -> Locked<'_> {
        Locked { state: Some(self.state.lock()) }
    }

    /// One more reader. `None`: it is too late.
    pub fn join(self: &Arc<Self>, shared: &Arc<CoalesceShared>) -> Option<FlightReader> {
        let mut state = self.lock();
        let joins = match &state.stage {
            Stage::Asking(_) => state.readers.present > 0,
            Stage::Streaming(_) => false,
            Stage::Over(_) => state.is_kept(),
        };
        if !joins {
            return None;
        }
        let seat = state.readers.enter();
        drop(state);
        Some(FlightReader {
            shared: Arc::clone(shared),
            flight: Arc::clone(self),
            seat,
            left: None,
        })
    }

    /// Whether its response has still to come.
    pub fn is_asking(&self) -> bool {
        matches!(self.lock().stage, Stage::Asking(_))
    }

    /// Of a response that is replayed.
    pub fn kept(&self) -> Option<Kept> {
        let state = self.lock();
        if state.is_kept() { state.readers.keeps } else { None }
    }

    /// What it takes of the window.
    pub fn weight(&self) -> usize {
        self.lock().readers.bytes
    }
}

impl Wake for CoalescedFlight {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let wakers = {
            let mut state = self.lock();
            state.was_woken = true;
            state.readers.take_wakers()
        };
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl State {
    /// What a reader is told once nobody is asked any more.
    fn told(&mut self, seat: usize) -> ReaderNews {
        if seat == FIRST
            && let Some(parcel) = self.parcel.take()
        {
            return parcel;
        }
        if let Some(head) = &self.head {
            return ReaderNews::Shared(Arc::clone(head));
        }
        assert!(seat != FIRST, "the inner service panicked");
        ReaderNews::Apart
    }

    /// All of it is there, to be replayed.
    fn is_kept(&self) -> bool {
        self.readers.keeps.is_some() && matches!(self.stage, Stage::Over(Ok(())))
    }

    /// A reader has gone. If it was the last, what it leaves.
    fn leave(&mut self, seat: usize) -> Option<(Stage, Option<ReaderNews>)> {
        self.readers.leave(seat);
        if self.readers.present > 0 || self.is_kept() {
            return None;
        }
        self.readers.close();
        let stage = std::mem::replace(&mut self.stage, Stage::Over(Err("nobody waits".into())));
        Some((stage, self.parcel.take()))
    }
}

/// While the inner service is polled: should that panic, nobody waits for it any more.
struct Polling<'f>(&'f FlightReader);

impl Drop for Polling<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let FlightReader { shared, flight, .. } = self.0;
            let has_head = {
                let mut state = flight.lock();
                state.stage = Stage::Over(Err("the inner service panicked".into()));
                state.head.is_some()
            };
            if has_head { flight.wake_by_ref() } else { shared.landed(flight) }
        }
    }
}

impl FlightReader {
    pub(super) fn flight(&self) -> &Arc<CoalescedFlight> {
        &self.flight
    }

    /// The first thing that a reader waits for.
    pub(super) fn poll_head(&mut self, cx: &mut Context<'_>) -> Poll<ReaderNews> {
        let waker = cx.waker().clone();
        let (asking, before) = {
            let mut state = self.flight.lock();
            let Stage::Asking(asking) = &mut state.stage else {
                let told = state.told(self.seat);
                self.left = state.readers.len;
                return Poll::Ready(told);
            };
            let asking = asking.take();
            state.was_woken &= asking.is_none();
            (asking, state.readers.seat(self.seat).waker.replace(waker))
        };
        drop(before);
        let Some(mut asking) = asking else { return Poll::Pending };
        let ours = Waker::from(Arc::clone(&self.flight));
        let polling = Polling(self);
        let answered = asking.as_mut().poll(&mut Context::from_waker(&ours));
        drop(polling);
        let Poll::Ready(answer) = answered else {
            self.put_back(Stage::Asking(Some(asking)));
            return Poll::Pending;
        };
        drop(asking);
        Poll::Ready(match answer {
            Ok(response) => self.land(response),
            Err(failure) => self.hand_over(ReaderNews::Failed(failure), true),
        })
    }

    /// Puts back what had nothing yet. Who was woken meanwhile found it taken, and is woken again: this reader may leave.
    fn put_back(&self, polled: Stage) {
        let was_woken = {
            let mut state = self.flight.lock();
            state.stage = polled;
            state.was_woken
        };
        if was_woken {
            self.flight.wake_by_ref();
        }
    }

    /// The response has come: for all who wait, or for the one whose request was sent.
    fn land(&mut self, response: Response<Boxed>) -> ReaderNews {
        let (head, body) = response.into_parts();
        let head = Arc::new(head);
        let len = http_body::Body::size_hint(&body);
        // Nobody reads an empty one to its end.
        let is_over = http_body::Body::is_end_stream(&body);
        let sharing = self.shared.judge(&self.flight.sent, &head, len.lower());
        let may = self.flight.sharing.get_or_init(|| sharing).depends.is_ok();
        let (mut body, mut empty, mut mine) = (Some(body), None, None);
        {
            let mut state = self.flight.lock();
            let is_wanted = state.readers.present > 1 || sharing.kept.is_some();
            if may && is_wanted && state.readers.takes(len.exact()) {
                state.head = Some(Arc::clone(&head));
                state.readers.keeps = sharing.kept;
                state.stage = if is_over {
                    empty = body.take();
                    Stage::Over(Ok(()))
                } else {
                    Stage::Streaming(body.take())
                };
                mine = state.readers.seat(self.seat).waker.take();
            }
        }
        let Some(body) = body else {
            self.left = len.exact();
            self.shared.landed(&self.flight);
            drop((mine, empty));
            if let Some(kept) = sharing.kept.filter(|_| is_over) {
                self.shared.keep(&self.flight, kept);
            }
            return ReaderNews::Shared(head);
        };
        let role = if may { Role::Led } else { Role::Bypassed };
        let head = Arc::into_inner(head).expect("nobody else has it");
        self.hand_over(ReaderNews::Alone(Response::from_parts(head, body), role), may)
    }

    /// What doesn't go to all goes to the first reader. If that has left, it is this one's, provided that it `may` have it.
    fn hand_over(&mut self, told: ReaderNews, may: bool) -> ReaderNews {
        let mut told = Some(told);
        let (mine, nobodys) = {
            let mut state = self.flight.lock();
            state.stage = Stage::Over(Err("it was another's".into()));
            let is_first_there = state.readers.has_first();
            if self.seat != FIRST && is_first_there {
                state.parcel = told.take();
            }
            let nobodys = if may || is_first_there { None } else { told.take() };
            (state.readers.seat(self.seat).waker.take(), nobodys)
        };
        self.shared.landed(&self.flight);
        drop((mine, nobodys));
        told.unwrap_or(ReaderNews::Apart)
    }

    /// A piece of the body.
    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> Polled {
        let waker = cx.waker().clone();
        let (body, before) = {
            let mut state = self.flight.lock();
            if let Some(read) = state.readers.read(self.seat) {
                drop(state);
                if let Err(why) = &read {
                    log::warn!(target: "onceflight", "a shared response breaks off for one of its readers: {why}");
                }
                return Poll::Ready(Some(self.count(read)));
            }
            match &mut state.stage {
                Stage::Streaming(body) => {
                    let body = body.take();
                    state.was_woken &= body.is_none();
                    (body, state.readers.seat(self.seat).waker.replace(waker))
                }
                Stage::Over(Err(why)) => return Poll::Ready(Some(Err(why.to_string().into()))),
                Stage::Over(Ok(())) | Stage::Asking(_) => return Poll::Ready(None),
            }
        };
        drop(before);
        let Some(mut body) = body else { return Poll::Pending };
        let ours = Waker::from(Arc::clone(&self.flight));
        let polling = Polling(self);
        let polled = body.as_mut().poll_frame(&mut Context::from_waker(&ours));
        let is_over = http_body::Body::is_end_stream(&body);
        drop(polling);
        let Poll::Ready(polled) = polled else {
            self.put_back(Stage::Streaming(Some(body)));
            return Poll::Pending;
        };
        let read = polled.map(|frame| frame.map(Part::from));
        // hyper asks for nothing behind them.
        let is_over = is_over || matches!(read, Some(Ok(Part::Trailers(_))));
        let mut body = Some(body);
        let (kept, mine) = {
            let mut state = self.flight.lock();
            if let Some(Ok(part)) = &read {
                state.readers.push(part.clone(), self.seat, self.shared.settings.max_body);
            }
            state.stage = match &read {
                Some(Ok(_)) if !is_over => Stage::Streaming(body.take()),
                Some(Err(error)) => Stage::Over(Err(error.to_string().into())),
                _ => Stage::Over(Ok(())),
            };
            let kept = if state.is_kept() { state.readers.keeps } else { None };
            (kept, state.readers.seat(self.seat).waker.take())
        };
        drop(mine);
        drop(body);
        if let Some(kept) = kept {
            self.shared.keep(&self.flight, kept);
        }
        self.flight.wake_by_ref();
        Poll::Ready(read.map(|read| self.count(read)))
    }

    fn count(&mut self, read: Result<Part, BoxError>) -> Result<Frame<Bytes>, BoxError> {
        let part = read?;
        self.left = self.left.map(|left| left.saturating_sub(part.len() as u64));
        Ok(part.into())
    }

    /// Whether nothing is left to read, as far as is known.
    pub fn is_over(&self) -> bool {
        let mut state = self.flight.lock();
        matches!(state.stage, Stage::Over(Ok(()))) && state.readers.has_read_all(self.seat)
    }

    /// Whether nobody else reads this.
    pub fn is_last(&self) -> bool {
        self.flight.lock().readers.present == 1
    }

    /// In bytes, if the response says its length.
    pub fn left(&self) -> Option<u64> {
        self.left
    }
}

impl Drop for FlightReader {
    fn drop(&mut self) {
        let last = self.flight.lock().leave(self.seat);
        if matches!(last, Some((Stage::Asking(_), _))) {
            self.shared.landed(&self.flight);
        }
        drop(last); // the inner service's future, or its body
    }
}
