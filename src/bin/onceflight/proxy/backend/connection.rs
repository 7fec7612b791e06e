//! One connection to the backend. It carries one request at a time, also with HTTP/2: so no request waits for a stream that others hold.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use http::header::{AUTHORIZATION, CONTENT_LENGTH, WWW_AUTHENTICATE};
use http::{request, response};

use super::protocol::Protocol;
use super::silence::{RequestBody, Silence};
use super::{Exchange, Failure, Requester};
use crate::http1::ResponseHead;
use crate::net::{Endpoint, IdleTimer};
use crate::proxy::headers::{end_to_end, signs_in};

/// During the execution of a key, the backend may be silent for so many times its limit, and at most an hour longer. The client gets its
/// 504 at the limit, but a late response is kept for a retry.
const LIMIT_FACTOR: u32 = 120;
const HOUR: Duration = Duration::from_secs(3600);

pub struct Connection {
    pub protocol: Protocol,
    silence: Arc<Silence>,
    pub idle_timer: IdleTimer,
    /// Somebody is signed in on it, so it isn't for others.
    pub is_personal: bool,
}

impl Connection {
    pub async fn new(to: &Endpoint, is_http2: bool, limit: Duration) -> io::Result<Box<Self>> {
        let protocol = Protocol::new(to, is_http2, limit).await?;
        let (silence, idle_timer) = Default::default();
        Ok(Box::new(Self { protocol, silence, idle_timer, is_personal: false }))
    }

    /// Sends a request, and waits for the head of its response. After `NeverSent`, the body is still there.
    pub(super) async fn send(
        &mut self,
        head: &request::Parts,
        body: &mut Option<RequestBody>,
        exchange: &Exchange,
    ) -> Result<ResponseHead, Failure> {
        let Self { protocol, silence, idle_timer, is_personal } = self;
        *is_personal |= signs_in(&head.headers, &AUTHORIZATION);
        silence.restart(); // each request has the whole limit
        let pass_interim = |mut interim: response::Parts| {
            silence.restart();
            let Some(Requester { client, number, .. }) = &exchange.requester else { return };
            end_to_end(&mut interim.headers);
            interim.headers.remove(CONTENT_LENGTH);
            client.send_interim(*number, interim.status, &interim.headers);
        };
        let Exchange { requester, is_execution, limit, .. } = exchange;
        let mut send_504 = requester.as_ref().and_then(|it| it.send_504.as_ref());
        let mut future = pin!(protocol.send(head, body, silence, pass_interim));
        poll_fn(|cx| {
            if let Poll::Ready(future) = future.as_mut().poll(cx) {
                let asks = |it: &ResponseHead| signs_in(&it.parts.headers, &WWW_AUTHENTICATE);
                *is_personal |= future.as_ref().is_ok_and(asks);
                return Poll::Ready(future);
            }
            idle_timer.restart_at(silence.since());
            loop {
                let is_after_504 = *is_execution && send_504.is_none();
                let longer = || limit.saturating_mul(LIMIT_FACTOR).min(limit.saturating_add(HOUR));
                ready!(idle_timer.poll(cx, if is_after_504 { longer() } else { *limit }));
                match send_504.take() {
                    Some(send_504) if *is_execution => send_504.notify_one(),
                    _ => return Poll::Ready(Err(Failure::Slow)),
                }
            }
        })
        .await
    }
}
