//! A backend connection. It carries one request at a time, even with HTTP/2, so that no request
//! waits for a free stream.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use http::header::{AUTHORIZATION, CONTENT_LENGTH, WWW_AUTHENTICATE};
use http::{request, response};
use tokio::time::Instant;

use super::activity::{Activity, RequestBody};
use super::protocol::Protocol;
use super::{Exchange, Failure, Requester};
use crate::http1::ResponseHead;
use crate::net::{Endpoint, IdleTimer};
use crate::proxy::headers::{authenticates_connection, remove_hop_by_hop};

/// For a request with a key, the client gets 504 at the idle timeout, but the proxy keeps waiting
/// so that it can store a late response. The proxy's own timeout is the idle timeout multiplied by
/// this factor, and is at most one hour longer than the idle timeout.
const LATE_RESPONSE_FACTOR: u32 = 120;
const HOUR: Duration = Duration::from_secs(3600);

pub struct Connection {
    pub protocol: Protocol,
    activity: Arc<Activity>,
    pub idle_timer: IdleTimer,
    /// The connection is authenticated as one user, and must not be pooled.
    pub is_authenticated: bool,
}

impl Connection {
    pub async fn new(
        to: &Endpoint,
        is_http2: bool,
        idle_timeout: Duration,
        resolve_by: Instant,
    ) -> io::Result<Box<Self>> {
        let protocol = Protocol::new(to, is_http2, idle_timeout, resolve_by).await?;
        let (activity, idle_timer) = Default::default();
        Ok(Box::new(Self { protocol, activity, idle_timer, is_authenticated: false }))
    }

    /// Sends a request, and waits for the response head. If this fails with `NeverSent`, `body` is
    /// still intact.
    pub(super) async fn send(
        &mut self,
        head: &request::Parts,
        body: &mut Option<RequestBody>,
        exchange: &Exchange,
    ) -> Result<ResponseHead, Failure> {
        let Self { protocol, activity, idle_timer, is_authenticated } = self;
        *is_authenticated |= authenticates_connection(&head.headers, &AUTHORIZATION);
        // Each request gets the full timeout.
        activity.restart();
        let pass_interim = |mut interim: response::Parts| {
            activity.restart();
            let Some(Requester { client, number, .. }) = &exchange.requester else { return };
            remove_hop_by_hop(&mut interim.headers);
            interim.headers.remove(CONTENT_LENGTH);
            client.send_interim(*number, interim.status, &interim.headers);
        };
        let Exchange { requester, is_execution, idle_timeout, .. } = exchange;
        let mut send_504 = requester.as_ref().and_then(|it| it.send_504.as_ref());
        let mut future = pin!(protocol.send(head, body, activity, pass_interim));
        poll_fn(|cx| {
            if let Poll::Ready(future) = future.as_mut().poll(cx) {
                let is_challenge = |it: &ResponseHead| {
                    authenticates_connection(&it.parts.headers, &WWW_AUTHENTICATE)
                };
                *is_authenticated |= future.as_ref().is_ok_and(is_challenge);
                return Poll::Ready(future);
            }
            idle_timer.restart_at(activity.since());
            loop {
                let is_after_504 = *is_execution && send_504.is_none();
                let longer = || {
                    idle_timeout
                        .saturating_mul(LATE_RESPONSE_FACTOR)
                        .min(idle_timeout.saturating_add(HOUR))
                };
                ready!(idle_timer.poll(cx, if is_after_504 { longer() } else { *idle_timeout }));
                match send_504.take() {
                    Some(send_504) if *is_execution => send_504.notify_one(),
                    _ => return Poll::Ready(Err(Failure::Timeout)),
                }
            }
        })
        .await
    }
}
