//! Executes a request with an idempotency key, and settles its lead.
//!
//! `http/outcome/settlement.rs` decides how the key is settled after a response. This table covers
//! executions that end without a response:
//!
//! | the execution | the key |
//! |-|-|
//! | returns an error that `errors` classifies as `Executed::No` | is released |
//! | returns an error that `errors` classifies as `Executed::Yes` | is always blocked |
//! | was allowed to outlive its client (`background.rs`), and either panics after the client has disconnected or is cancelled by the runtime | is always blocked |
//! | returns any other error, panics in any other case, or is cancelled because its client has disconnected | is blocked by default, and abandoned with `OnDoubt::AskTable` |
//!
//! Retries of a *blocked* key get 409 `outcome-unknown`. To block a key, the layer stores that
//! rejection as the key's response. With `at_most_once`, it abandons the lead instead.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::thread;

use ::http::header::{ACCEPT_ENCODING, CONTENT_TYPE};
use ::http::{HeaderValue, Request, Response, StatusCode, response};
use bytes::Bytes;
use http_body::Body as _;

use super::background::{ClientDisconnected, StartedResponse, sleep, with_cancellation};
use super::body::{Collected, Limit, read_limited};
use super::fields::declare_trailers;
use super::inner::Inner;
use super::memory::Reservation;
use super::pipe::pipe;
use super::settings::{Executed, LayerSettings};
use super::{Body, HttpBody, Task, cors};
use crate::asynchronous::{BlockingTask, StoreLead};
use crate::error::Error;
use crate::http::headers::{NO, fields};
use crate::http::outcome::settlement::Settlement;
use crate::http::outcome::{AppResponse, Content, OnDoubt, is_event_stream};
use crate::http::{Execution, Idempotency, Keep, Keyed, Problem};
use crate::table::Role;

/// A request that has been granted its lead.
pub(super) struct StartedExecution<B> {
    pub lead: StoreLead,
    pub keyed: Arc<Keyed>,
    pub request: Request<Body<B>>,
    pub warning: Option<Error>,
}

/// Calls the inner service, and settles the request's key. `disconnected` is `None` if a disconnect
/// of the client cancels the execution.
pub(super) async fn execute<S: Inner<B>, B: HttpBody>(
    settings: Arc<LayerSettings>,
    mut inner: S,
    started: StartedExecution<B>,
    disconnected: Option<ClientDisconnected>,
) -> Result<StartedResponse<S::Reply>, S::Error> {
    let StartedExecution { lead, keyed, mut request, warning } = started;
    let method = request.method().clone();
    let execution = lead.with_lead(|lead| Execution::of(&keyed.key, lead, settings.on_doubt()));
    request.extensions_mut().insert(execution);
    // The response is requested unencoded, because it is stored for retries, which may not accept
    // the same encodings as this request.
    request.headers_mut().insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    let outlives_client = disconnected.is_some();
    let unsettled = LeadGuard {
        lead: Some(lead),
        keyed: Arc::clone(&keyed),
        settings: Arc::clone(&settings),
        disconnected,
    };
    let mut response = match inner.call(request).await {
        Ok(response) => response,
        Err(error) => {
            let executed = settings.classify.as_ref().and_then(|classify| classify(&error));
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
    // A client may want to read a response incrementally, and the content type doesn't always
    // reveal that. A response of unknown length is therefore streamed to the client, provided that
    // a background task can collect it for the store. Event streams are always streamed.
    let has_events =
        head.headers.get(CONTENT_TYPE).is_some_and(|it| is_event_stream(it.as_bytes()));
    let streams = has_events || outlives_client && body.size_hint().exact().is_none();
    let max_len = unsettled.lead.as_ref().map_or(0, StoreLead::max_response_len);
    let mut reservation = settings.memory.reservation_for_outcome();
    let server = &settings.idempotency;
    let (end, reservation, unsettled) = if streams {
        let for_proxy = unsettled.decide(&head, executed, Content::Begun).0.for_proxy;
        let (writer, mut pipe_reader, client_disconnected) = pipe();
        let finish_within = server.rules.finish_within;
        let mut reading = Box::pin(async move {
            let is_overdue = async {
                client_disconnected.await;
                sleep(finish_within).await;
            };
            let pass = |chunk: &Bytes| {
                unsettled.report_progress();
                writer.pass(chunk);
            };
            let end =
                with_cancellation(is_overdue, collect(body, max_len, &mut reservation, pass)).await;
            let overdue = || {
                format!(
                    "the response was still streaming {finish_within:?} after its client disconnected"
                )
            };
            let end = end.unwrap_or_else(|| Collected::Broken(overdue().into()));
            (end, writer, reservation, unsettled)
        });
        let first_poll = poll_fn(|cx| Poll::Ready(reading.as_mut().poll(cx))).await;
        let Poll::Ready((end, _, reservation, unsettled)) = first_poll else {
            let first = head.clone();
            let mut rest = Some(Box::pin(async move {
                let (end, writer, reservation, unsettled) = reading.await;
                let (_, settling) = unsettled.settle(&head, executed, &end);
                if let Err(error) = settling.await {
                    log::warn!(target: "onceflight", "a response was forwarded, but not stored: {error}");
                }
                writer.end(end, reservation);
            }) as Task);
            pipe_reader.execution = rest.take_if(|_| !outlives_client);
            let response = Response::from_parts(first, Body::piped(pipe_reader));
            return Ok(StartedResponse {
                response: server.first_with(for_proxy, &method, response),
                rest,
            });
        };
        (end, reservation, unsettled)
    } else {
        (collect(body, max_len, &mut reservation, |_| {}).await, reservation, unsettled)
    };
    let (mut for_proxy, settling) = unsettled.settle(&head, executed, &end);
    let settled = settling.await;
    if let Collected::Whole(_, trailers) = &end {
        declare_trailers(&mut head.headers, trailers.as_ref());
    }
    let mut response = match end {
        Collected::Broken(error) => {
            log::warn!(target: "onceflight", "a response body failed before any of it was sent: {error}");
            // The problem document isn't the key's response, so a proxy must not store it.
            for_proxy = keyed.request.recipient.is_proxy.then_some(NO);
            no_response(server, &keyed, head).map(|text| Body::from(Bytes::from(text)))
        }
        end => Response::from_parts(head, end.into_body().counted_until_sent(reservation)),
    };
    if let Err(error) = settled {
        response.extensions_mut().insert(error);
    }
    Ok(StartedResponse { response: server.first_with(for_proxy, &method, response), rest: None })
}

/// Reads a whole response if it fits the limits. Otherwise logs which limit was exceeded, and
/// returns the unread remainder for forwarding to the client.
async fn collect<R: HttpBody>(
    body: R,
    max_len: usize,
    reservation: &mut Reservation,
    pass: impl Fn(&Bytes),
) -> Collected<R> {
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let collected = if announced <= max_len && !reservation.resize(announced) {
        Collected::Partial(Vec::new(), body, Limit::Memory)
    } else {
        read_limited(body, max_len, reservation, pass).await
    };
    if let Collected::Partial(.., limit) = &collected {
        let why = match limit {
            Limit::Length => &format!("it is longer than {max_len} bytes (the proxy's --max-body)"),
            Limit::Memory => {
                "the memory limit for bodies is reached (the proxy's --max-body-memory)"
            }
        };
        log::warn!(target: "onceflight", "the response to a request with a key was not stored: {why}");
    }
    collected
}

/// Returns the replacement for a response whose body failed.
fn no_response(server: &Idempotency, keyed: &Keyed, head: response::Parts) -> Response<Vec<u8>> {
    let mut no_response =
        server.refuse(&keyed.request.recipient, &Problem::NoResponse(StatusCode::BAD_GATEWAY));
    cors::inherit(&head.headers, no_response.headers_mut());
    *no_response.extensions_mut() = head.extensions;
    no_response
}

/// The lead of a running execution. If this value is dropped because of a panic or a cancellation,
/// the outcome is unknown.
struct LeadGuard {
    lead: Option<StoreLead>,
    keyed: Arc<Keyed>,
    settings: Arc<LayerSettings>,
    /// Present if only a panic or the runtime's shutdown can interrupt the execution.
    disconnected: Option<ClientDisconnected>,
}

impl LeadGuard {
    /// Keeps the table from logging the retries that wait for a healthy stream.
    fn report_progress(&self) {
        if let Some(lead) = &self.lead {
            lead.report_progress();
        }
    }

    /// Returns the settlement for this response, and an error if its `Onceflight-Keep` is invalid.
    fn decide(
        &self,
        head: &response::Parts,
        executed: Option<Executed>,
        content: Content<'_>,
    ) -> (Settlement, Result<(), Error>) {
        let headers = fields(&head.headers);
        let app_response = AppResponse {
            known: executed.map(Keep::from),
            on_doubt: self.settings.on_doubt(),
            ..AppResponse::new(Some(&self.keyed.request), head.status, &headers, content)
        };
        (self.settings.idempotency.rules.settlement(&app_response), app_response.check())
    }

    /// Starts the settlement immediately. The settlement continues even if the returned future is
    /// dropped.
    fn apply(&mut self, settlement: Settlement) -> BlockingTask<Result<(), Error>> {
        let lead = self.lead.take().expect("a lead is settled only once");
        if let Some((status, data, ttl)) = settlement.completion() {
            lead.queue_response(&crate::Response::new(status, data), ttl);
        }
        let lead = if settlement.frees_key() { lead.without_effect() } else { lead };
        lead.settle(move |lead| settlement.apply(&mut Some(lead)))
    }

    /// Ends the lead without a response, so that the request isn't executed again.
    fn hold(&mut self) -> BlockingTask<Result<(), Error>> {
        let on_doubt = OnDoubt::new(self.settings.on_doubt() == OnDoubt::AtMostOnce, true);
        let rules = &self.settings.idempotency.rules;
        let settlement = rules.settlement_without_response(&self.keyed.request, on_doubt);
        self.apply(settlement)
    }

    /// Settles the lead after the inner service has returned an error.
    async fn fail(mut self, executed: Option<Executed>) {
        // The execution has ended by itself, so `drop` must not treat it as interrupted.
        self.disconnected = None;
        // The caller gets the service's error. If the store also fails, the outcome stays unknown.
        let _ = match executed {
            Some(Executed::No) => {
                self.lead.take().expect("a lead is settled only once").cancel().await
            }
            Some(Executed::Unknown) | None if self.settings.on_doubt() == OnDoubt::AskTable => {
                Ok(())
            }
            // The request was or may have been executed, but there is no response to store.
            Some(Executed::Yes | Executed::Unknown) | None => self.hold().await,
        };
    }

    /// Settles the lead with a response and its body. Also returns the `Onceflight-Keep` value for
    /// a proxy in front of this server.
    fn settle<R>(
        mut self,
        head: &response::Parts,
        executed: Option<Executed>,
        end: &Collected<R>,
    ) -> (Option<HeaderValue>, impl Future<Output = Result<(), Error>> + use<R>) {
        let trailers;
        let content = match end {
            Collected::Whole(body, last) => {
                trailers = last.as_ref().map_or_default(fields);
                Content::Whole { body, trailers: &trailers }
            }
            Collected::Partial(..) => Content::TooLarge,
            Collected::Broken(_) => Content::Broken,
        };
        let (mut settlement, checked) = self.decide(head, executed, content);
        let for_proxy = settlement.for_proxy.take();
        let settling = self.apply(settlement);
        (for_proxy, async { settling.await.and(checked) })
    }
}

impl Drop for LeadGuard {
    fn drop(&mut self) {
        if self.lead.is_none() {
            return;
        }
        let why = match &self.disconnected {
            // The handler may have depended on its request's task, for example on a task-local
            // value. The key is blocked, because each retry could otherwise repeat the handler's
            // side effects and then panic again.
            Some(disconnected) if thread::panicking() => disconnected
                .load(Relaxed)
                .then_some("a handler panicked after its client disconnected"),
            // The runtime is shutting down, for example for an upgrade. The key is blocked, so that
            // the restarted server doesn't repeat the execution.
            Some(_) => Some(
                "the runtime shut down while a request was executing; await \
                 onceflight::layers::finished() after the server stops",
            ),
            None => None,
        };
        if let Some(why) = why {
            log::warn!(target: "onceflight", "{why}. Retries get 409 outcome-unknown");
        }
        if why.is_some() || self.settings.on_doubt() != OnDoubt::AskTable {
            drop(self.hold());
        }
    }
}
