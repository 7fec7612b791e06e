//! Named operations, which are retried with a stable `Idempotency-Key`.

use std::fs::File;
use std::io::Seek;
use std::thread;
use std::time::{Duration, Instant};

use ureq::http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use ureq::http::request::Parts;
use ureq::http::{Request, Response};
use ureq::{Agent, AsSendBody, Body};

use super::outcome::{self, ReceivedResponse, ResponseConsumer};
use super::policy::IDEMPOTENCY_KEY;
use super::retry::{self, IdempotencyKey};
use super::settings;
use super::{identity, policy};
use crate::error::{Error, ErrorKind};
use crate::fingerprint::Fingerprint;
use crate::platform::clock;

/// Responses up to this many bytes are buffered, so that the request can be retried if the body is
/// truncated.
const MAX_BUFFERED: usize = 1 << 20;

/// One operation on a server, such as the payment of an order. A server that supports
/// `Idempotency-Key` executes it once, even if it is sent again by a retry, by a second click or
/// after this program restarts.
///
/// The name identifies the operation, so it must include everything that distinguishes this
/// operation from others: use `order-7/payment`, not `payment`. A second payment needs a different
/// name.
///
/// **A renewed token needs a principal on the server.** A server usually keeps each caller's keys
/// apart, and onceflight's servers identify the caller by `Authorization` by default. If the token
/// changes between two attempts, the second one looks like another caller's, and is executed again.
/// The server must therefore identify callers by a stable user ID, as `verified_principal` does.
///
/// ```no_run
/// use onceflight::client::Operation;
/// use std::time::Duration;
/// use ureq::http::Request;
///
/// // Limit each attempt, so that one that hangs does not use up the whole time limit.
/// let timeout = Some(Duration::from_secs(5));
/// let agent = ureq::Agent::config_builder().timeout_global(timeout).build().new_agent();
/// let payment = Request::post("https://example.com/payments").body("100 cents to Ada")?;
/// let paid = Operation::named("order-7/payment").send(&agent, &payment)?;
/// assert!(paid.status().is_success());
/// # Ok::<(), ureq::Error>(())
/// ```
#[derive(Clone, Debug)]
#[must_use = "an operation does nothing until it is sent"]
pub struct Operation {
    name: String,
    within: Duration,
    at_most_once: bool,
}

impl Operation {
    /// Creates an operation whose name is sent as the `Idempotency-Key`. If the name is longer than
    /// 255 bytes or is not printable ASCII, its hash is sent instead.
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: name.into(), within: Duration::from_secs(30), at_most_once: false }
    }

    /// Disables unsafe retries, for servers that do not support `Idempotency-Key`. A request that
    /// may have side effects is retried only if it was certainly not sent. If no response arrives,
    /// the error is [`Unknown`](ErrorKind::Unknown), wrapped in [`ureq::Error::Other`].
    pub fn at_most_once(self) -> Self {
        Self { at_most_once: true, ..self }
    }

    /// Sets the total time limit for all attempts and the delays between them. Defaults to 30 s.
    pub fn within(self, time: Duration) -> Self {
        Self { within: time, ..self }
    }

    /// Sends the request, retrying until there is a final response or the time limit is reached.
    ///
    /// It retries after a connection error (including a truncated response of up to 1 MiB), a
    /// timeout, the statuses 408, 425, 429, 502, 503 and 504, and a 409 if it means that an earlier
    /// attempt is still in progress. Any other status is final. Retries use exponential backoff
    /// with jitter, and wait at least as long as the server's `Retry-After`.
    ///
    /// # Errors
    /// The error of the last attempt. If the name is empty, nothing is sent and the error is
    /// [`Invalid`](ErrorKind::Invalid), wrapped in [`ureq::Error::Other`].
    pub fn send<B: AsRef<[u8]>>(
        &self,
        agent: &Agent,
        request: &Request<B>,
    ) -> Result<Response<Body>, ureq::Error> {
        let body = request.body().as_ref();
        self.send_with_retries(agent, request, |parts, time| {
            if body.is_empty() && identity::has_no_body(&parts.method) {
                return run(agent, Request::from_parts(parts, ()), time);
            }
            run(
                agent,
                Request::from_parts(with_content_length(parts, body.len() as u64), body),
                time,
            )
        })
    }

    /// Like [`send`](Self::send), with a file of any size as the body. Each attempt rewinds the
    /// file.
    ///
    /// ```no_run
    /// use onceflight::client::Operation;
    /// use std::fs::File;
    /// use ureq::http::Request;
    ///
    /// let agent = ureq::Agent::new_with_defaults();
    /// let photo = Request::put("https://example.com/photos/7").body(File::open("cat.png")?)?;
    /// Operation::named("photo-7").send_file(&agent, &photo)?;
    /// # Ok::<(), ureq::Error>(())
    /// ```
    ///
    /// # Errors
    /// Any error from [`send`](Self::send) or from reading the file.
    pub fn send_file(
        &self,
        agent: &Agent,
        request: &Request<File>,
    ) -> Result<Response<Body>, ureq::Error> {
        let mut file = request.body();
        self.send_with_retries(agent, request, |parts, time| {
            file.rewind()?;
            run(
                agent,
                Request::from_parts(with_content_length(parts, file.metadata()?.len()), file),
                time,
            )
        })
    }

    /// The retry loop. `send` makes one attempt with the given timeout. It must return `Ok` even
    /// for a response with an error status.
    fn send_with_retries<B>(
        &self,
        agent: &Agent,
        request: &Request<B>,
        mut send: impl FnMut(Parts, Duration) -> Result<Response<Body>, ureq::Error>,
    ) -> Result<Response<Body>, ureq::Error> {
        let key = self.key().map_err(|error| ureq::Error::Other(error.into()))?;
        let deadline = clock::instant_after(self.within);
        let parts = parts_of(request);
        let settings = settings::of_agent(agent, &parts);
        let sends_at_most_once = self.at_most_once && !policy::is_safe(&parts.method);
        let mut attempt = 1;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let time = settings.global.map_or(remaining, |timeout| timeout.min(remaining));
            let result = send(parts_with_key(request, &key), time);
            let result = match outcome::receive(result, MAX_BUFFERED, ResponseConsumer::Operation) {
                ReceivedResponse::Buffered(outcome) if outcome.is_conflict() => {
                    return outcome.to_response(&settings);
                }
                ReceivedResponse::Buffered(outcome) => {
                    outcome.to_complete_response(&settings.with_any_status())
                }
                ReceivedResponse::Failed(_, error) => Err(error),
                ReceivedResponse::TooLong(response) => Ok(response),
                ReceivedResponse::Incremental(head, reader)
                | ReceivedResponse::Stream(head, reader) => Ok(head.respond(reader)),
            };
            let retry_after = match &result {
                Err(error) if sends_at_most_once && !retry::is_unsent(error) => {
                    return Err(self.unknown(error));
                }
                Ok(response) if !sends_at_most_once && is_retryable(response) => {
                    retry::retry_after(response.headers()).unwrap_or_default()
                }
                Err(error) if retry::is_retryable(error) => Duration::ZERO,
                _ => return result.and_then(|response| settings.apply(response)),
            };
            let backoff = retry::backoff(attempt)?.max(retry_after);
            if backoff >= deadline.saturating_duration_since(Instant::now()) {
                return result.and_then(|response| settings.apply(response));
            }
            thread::sleep(backoff);
            attempt += 1;
        }
    }

    fn unknown(&self, error: &ureq::Error) -> ureq::Error {
        let name = &self.name;
        let detail = format!(
            "{name} was sent, but no response arrived ({error}). It may have been executed; check whether it took effect before you send it again"
        );
        ureq::Error::Other(Error::new(ErrorKind::Unknown, detail).into())
    }

    fn key(&self) -> Result<IdempotencyKey, Error> {
        if self.name.is_empty() {
            let detail = "an operation needs a name, such as order-7/payment";
            return Err(Error::new(ErrorKind::Invalid, detail));
        }
        IdempotencyKey::new(&self.name)
            .or_else(|_| IdempotencyKey::new(Fingerprint::of([&self.name]).to_string()))
    }
}

/// Returns `true` if the status is retryable. The caller has already handled a final 409.
fn is_retryable(response: &Response<Body>) -> bool {
    let status = response.status().as_u16();
    status == 409 || policy::is_retryable(status)
}

fn run<B: AsSendBody>(
    agent: &Agent,
    request: Request<B>,
    time: Duration,
) -> Result<Response<Body>, ureq::Error> {
    let request = agent.configure_request(request).http_status_as_error(false);
    agent.run(request.timeout_global(Some(time)).build())
}

/// Sets `Content-Length`. A middleware cannot see the length of a body, so ureq would otherwise use
/// chunked encoding, which many file servers reject.
fn with_content_length(mut parts: Parts, len: u64) -> Parts {
    if !parts.headers.contains_key(TRANSFER_ENCODING) {
        parts.headers.entry(CONTENT_LENGTH).or_insert_with(|| len.into());
    }
    parts
}

/// Copies the request's head, adding the key unless the method is safe.
fn parts_with_key<B>(request: &Request<B>, key: &IdempotencyKey) -> Parts {
    let mut parts = parts_of(request);
    if !parts.method.is_safe()
        && let Some(key) = key.header()
    {
        parts.headers.insert(IDEMPOTENCY_KEY, key);
    }
    parts
}

/// Copies the request's head.
fn parts_of<B>(request: &Request<B>) -> Parts {
    let mut copy = Request::new(());
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = request.headers().clone();
    *copy.extensions_mut() = request.extensions().clone();
    copy.into_parts().0
}
