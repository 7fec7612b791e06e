//! The execution of a request with a key, until the key is settled.
//!
//! `http/answer/settlement.rs` says what follows a response. Without one:
//!
//! | the execution | the key |
//! |-|-|
//! | returns an error that `errors` calls `Executed::No` | is free |
//! | returns one that it calls `Executed::Yes` | is held, even without the option `hold` |
//! | can outlive its client (`background.rs`), and panics after that has left, or its runtime ends | is held, even without `hold` |
//! | returns any other error, panics otherwise, or ends with its client | is held with `hold`, and else abandoned |
//!
//! *Held* is the ending `HoldAsRefusal`, or with `at_most_once`, `Abandon`. Either way retries get 409 `outcome-unknown`.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::thread;

use ::http::header::{ACCEPT_ENCODING, CONTENT_TYPE};
use ::http::{HeaderValue, Request, Response, StatusCode, response};
use bytes::Bytes;
use http_body::Body as _;

use super::background::{BegunResponse, ClientLeft, sleep, unless};
use super::body::{Gathered, Limit, gather};
use super::fields::announce;
use super::inner::Inner;
use super::memory::BodyRoom;
use super::pipe::pipe;
use super::settings::{Executed, LayerSettings};
use super::{Body, HttpBody, Task, cors};
use crate::asynchronous::{BlockingTask, StoreLead};
use crate::error::Error;
use crate::http::answer::settlement::Settlement;
use crate::http::answer::{AppAnswer, Content, OnDoubt, is_events};
use crate::http::headers::{NO, fields};
use crate::http::{Execution, Idempotency, Keep, Keyed, Problem};
use crate::table::Role;

/// An execution that has begun.
pub(super) struct BegunExecution<B> {
    pub lead: StoreLead,
    pub keyed: Arc<Keyed>,
    pub request: Request<Body<B>>,
    pub warning: Option<Error>,
}

/// Has the inner service execute a request, and settles its key. `client_left`: `None` if the execution ends with its client.
pub(super) async fn execute<S: Inner<B>, B: HttpBody>(
    settings: Arc<LayerSettings>,
    mut inner: S,
    begun: BegunExecution<B>,
    client_left: Option<ClientLeft>,
) -> Result<BegunResponse<S::Reply>, S::Error> {
    let BegunExecution { lead, keyed, mut request, warning } = begun;
    let method = request.method().clone();
    let execution = lead.show(|lead| Execution::of(&keyed.key, lead));
    request.extensions_mut().insert(execution);
    // A retry may come from a client that can't read another coding.
    request.headers_mut().insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    let goes_on = client_left.is_some();
    let unsettled = Unsettled {
        lead: Some(lead),
        keyed: Arc::clone(&keyed),
        settings: Arc::clone(&settings),
        client_left,
    };
    let mut response = match inner.call(request).await {
        Ok(response) => response,
        Err(error) => {
            let executed = settings.judge.as_ref().and_then(|judge| judge(&error));
            unsettled.fail(executed).await;
            return Err(error);
        }
    };
    let executed = response.extensions_mut().remove::<Executed>();
    response.extensions_mut().insert(Role::Led);
    if let Some(warning) = warning {
        response.extensions_mut().insert(warning);
    }
    let (mut head, body) = response.into_parts();
    settings.preflight.learn(&head.headers);
    // Of a response without a length, the client has each piece at once, if a task collects it: no list of types tells which
    // responses clients read as they come. Events don't wait for their end in any case.
    let has_events = head.headers.get(CONTENT_TYPE).is_some_and(|it| is_events(it.as_bytes()));
    let streams = has_events || goes_on && body.size_hint().exact().is_none();
    let most = unsettled.lead.as_ref().map_or(0, StoreLead::max_response_len);
    let mut room = settings.memory.room_for_outcome();
    let server = &settings.idempotency;
    let (end, room) = if streams {
        let (inlet, mut outlet, has_left) = pipe();
        let finish_within = server.rules.finish_within;
        let mut reading = Box::pin(async move {
            let is_overdue = async {
                has_left.await;
                sleep(finish_within).await;
            };
            let end = unless(is_overdue, collect(body, most, &mut room, |it| inlet.pass(it))).await;
            let overdue = || format!("it went on for {finish_within:?} after its client had left");
            (end.unwrap_or_else(|| Gathered::Broken(overdue().into())), inlet, room)
        });
        let first_look = poll_fn(|cx| Poll::Ready(reading.as_mut().poll(cx))).await;
        let Poll::Ready((end, _, room)) = first_look else {
            let for_proxy = unsettled.decide(&head, executed, Content::Begun).0.for_proxy;
            let first = head.clone();
            let mut rest = Some(Box::pin(async move {
                let (end, inlet, room) = reading.await;
                if let Err(error) = unsettled.settle(&head, executed, &end).1.await {
                    log::warn!(target: "onceflight", "a response was passed on and not kept: {error}");
                }
                inlet.end(end, room);
            }) as Task);
            outlet.execution = rest.take_if(|_| !goes_on);
            let response = Response::from_parts(first, Body::piped(outlet));
            return Ok(BegunResponse {
                response: server.first_with(for_proxy, &method, response),
                rest,
            });
        };
        (end, room)
    } else {
        (collect(body, most, &mut room, |_| {}).await, room)
    };
    let (mut for_proxy, settling) = unsettled.settle(&head, executed, &end);
    let settled = settling.await;
    if let Gathered::Whole(_, trailers) = &end {
        announce(&mut head.headers, trailers.as_ref());
    }
    let mut response = match end {
        Gathered::Broken(error) => {
            log::warn!(target: "onceflight", "a response broke off before any of it was sent: {error}");
            // This document isn't the response of the key.
            for_proxy = keyed.request.recipient.is_proxy.then_some(NO);
            lost(server, &keyed, head).map(|text| Body::from(Bytes::from(text)))
        }
        end => Response::from_parts(head, end.into_body().with(room)),
    };
    if let Err(error) = settled {
        response.extensions_mut().insert(error);
    }
    Ok(BegunResponse { response: server.first_with(for_proxy, &method, response), rest: None })
}

/// Reads a response to its end, if it may be kept. Otherwise the client reads the rest by itself, and the log names the limit.
async fn collect<R: HttpBody>(
    body: R,
    most: usize,
    room: &mut BodyRoom,
    pass: impl Fn(&Bytes),
) -> Gathered<R> {
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let gathered = if announced <= most && !room.resize(announced) {
        Gathered::Begun(Vec::new(), body, Limit::Memory)
    } else {
        gather(body, most, room, pass).await
    };
    if let Gathered::Begun(.., limit) = &gathered {
        let why = match limit {
            Limit::Length => &format!("it is longer than {most} bytes (the proxy's --max-body)"),
            Limit::Memory => {
                "other bodies take all of the memory for them (the proxy's --max-body-memory)"
            }
        };
        log::warn!(target: "onceflight", "a response to a key isn't kept: {why}");
    }
    gathered
}

/// What the client gets in place of a response that broke off.
fn lost(server: &Idempotency, keyed: &Keyed, head: response::Parts) -> Response<Vec<u8>> {
    let mut lost =
        server.refuse(&keyed.request.recipient, &Problem::NoResponse(StatusCode::BAD_GATEWAY));
    cors::inherit(&head.headers, lost.headers_mut());
    *lost.extensions_mut() = head.extensions;
    lost
}

/// A lead whose request is being executed. Dropped (the execution panicked, or was cut off), it may have happened.
struct Unsettled {
    lead: Option<StoreLead>,
    keyed: Arc<Keyed>,
    settings: Arc<LayerSettings>,
    /// If it is there, only a panic or the runtime's end cuts the execution off.
    client_left: Option<ClientLeft>,
}

impl Unsettled {
    /// What becomes of the key after this response, and whether its `Onceflight-Keep` could be read.
    fn decide(
        &self,
        head: &response::Parts,
        executed: Option<Executed>,
        content: Content<'_>,
    ) -> (Settlement, Result<(), Error>) {
        let headers = fields(&head.headers);
        let answer = AppAnswer {
            known: executed.map(Keep::from),
            on_doubt: self.settings.on_doubt(),
            ..AppAnswer::new(Some(&self.keyed.request), head.status, &headers, content)
        };
        (self.settings.idempotency.rules.settlement(&answer), answer.check())
    }

    /// It begins at once, and goes on without its future.
    fn carry_out(&mut self, settlement: Settlement) -> BlockingTask<Result<(), Error>> {
        let lead = self.lead.take().expect("it is settled once");
        lead.settle(move |lead| settlement.carry_out(&mut Some(lead)))
    }

    /// Ends the lead without a response: nobody executes the request again.
    fn hold(&mut self) -> BlockingTask<Result<(), Error>> {
        let (asked, status) = (Some(&self.keyed.request), StatusCode::INTERNAL_SERVER_ERROR);
        let answer = AppAnswer {
            known: Some(Keep::MayHaveHappened),
            on_doubt: OnDoubt { holds_unanswered: true, ..self.settings.on_doubt() },
            ..AppAnswer::new(asked, status, &[], Content::Broken)
        };
        let settlement = self.settings.idempotency.rules.settlement(&answer);
        self.carry_out(settlement)
    }

    /// There is an error in place of a response, and this is known of the execution.
    async fn fail(mut self, executed: Option<Executed>) {
        self.client_left = None; // and wasn't cut off
        // What it failed with is its caller's. If the store fails too, it may have happened.
        let _ = match executed {
            Some(Executed::No) => self.lead.take().expect("it is settled once").cancel().await,
            // There is no response to keep.
            Some(Executed::Yes) => self.hold().await,
            Some(Executed::Unknown) | None => Ok(()),
        };
    }

    /// Settles as a response says, of which this was read. Also returns what a proxy in front hears of the key.
    fn settle<R>(
        mut self,
        head: &response::Parts,
        executed: Option<Executed>,
        end: &Gathered<R>,
    ) -> (Option<HeaderValue>, impl Future<Output = Result<(), Error>> + use<R>) {
        let trailers;
        let content = match end {
            Gathered::Whole(body, last) => {
                trailers = last.as_ref().map(fields).unwrap_or_default();
                Content::Whole { body, trailers: &trailers }
            }
            Gathered::Begun(..) => Content::TooLarge,
            Gathered::Broken(_) => Content::Broken,
        };
        let (mut settlement, checked) = self.decide(head, executed, content);
        let for_proxy = settlement.for_proxy.take();
        let settling = self.carry_out(settlement);
        (for_proxy, async { settling.await.and(checked) })
    }
}

impl Drop for Unsettled {
    fn drop(&mut self) {
        if self.lead.is_none() {
            return;
        }
        let why = match &self.client_left {
            // It may have missed what is its request's, such as a task-local value. Then each retry could charge and panic again.
            Some(left) if thread::panicking() => {
                left.load(Relaxed).then_some("a handler panicked after its client had left")
            }
            // A server that is stopped, to be updated, mustn't have its successor execute it again.
            Some(_) => Some(
                "the runtime ended while a request was being executed; await onceflight::layers::finished() before, when the server has stopped",
            ),
            None => None,
        };
        if let Some(why) = why {
            log::warn!(target: "onceflight", "{why}. A retry is answered that the outcome is unknown");
        }
        if why.is_some() || self.settings.on_doubt().holds_unanswered {
            drop(self.hold());
        }
    }
}
