//! One operation on a server, sent until there is an answer.

use std::fs::File;
use std::io::Seek;
use std::thread;
use std::time::{Duration, Instant};

use ureq::http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use ureq::http::request::Parts;
use ureq::http::{Request, Response};
use ureq::{Agent, AsSendBody, Body};

use super::outcome::{self, For, TakenResponse};
use super::policy::HEADER;
use super::retry::{self, IdempotencyKey};
use super::settings;
use super::{identity, policy};
use crate::error::{Error, ErrorKind};
use crate::fingerprint::Fingerprint;
use crate::platform::clock;

/// The longest response, in bytes, that is read at once, so that the request can be sent again if it breaks off.
const LONGEST: usize = 1 << 20;

/// One operation on a server, such as the payment of an order. A server that supports `Idempotency-Key` executes it once,
/// however often it is sent: by a retry, by a second click, or after a restart of this program.
///
/// The name identifies the operation, so write everything into it that makes a difference: `order-7/payment`, and not
/// `payment`. A second payment needs another name.
///
/// ```no_run
/// use onceflight::client::Operation;
/// use std::time::Duration;
/// use ureq::http::Request;
///
/// // One attempt may take so long. Without that, one that hangs takes all of the time.
/// let agent = ureq::Agent::config_builder().timeout_global(Some(Duration::from_secs(5))).build().new_agent();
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
    /// Names the operation. The name is sent as the `Idempotency-Key`. If it is longer than 255 bytes or isn't printable ASCII,
    /// its hash is sent.
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: name.into(), within: Duration::from_secs(30), at_most_once: false }
    }

    /// For a server that doesn't know the header `Idempotency-Key`: a request that may change something is sent a single time, and
    /// again only if nothing was sent. If no answer comes, the error is [`Unknown`](ErrorKind::Unknown), as
    /// [`ureq::Error::Other`].
    pub fn at_most_once(self) -> Self {
        Self { at_most_once: true, ..self }
    }

    /// How long to try, with all attempts and pauses. The default is 30 s.
    pub fn within(self, time: Duration) -> Self {
        Self { within: time, ..self }
    }

    /// Sends the request until there is an answer, or the time is up. It sends it again if a connection fails or breaks (in a
    /// response of up to 1 MiB, too), after a timeout, after the statuses 408, 425, 429, 502, 503 and 504, and after a 409 that says that an earlier attempt is still
    /// in progress. The pauses grow, are random, and last at least as long as the server's `Retry-After`. Any other status is an
    /// answer.
    ///
    /// # Errors
    /// The error of the last attempt. [`Invalid`](ErrorKind::Invalid), as [`ureq::Error::Other`]: the name is empty, and
    /// nothing was sent.
    pub fn send<B: AsRef<[u8]>>(
        &self,
        agent: &Agent,
        request: &Request<B>,
    ) -> Result<Response<Body>, ureq::Error> {
        let body = request.body().as_ref();
        self.repeat(agent, request, |parts, time| {
            if body.is_empty() && identity::has_no_body(&parts.method) {
                return run(agent, Request::from_parts(parts, ()), time);
            }
            run(agent, Request::from_parts(sized(parts, body.len() as u64), body), time)
        })
    }

    /// Does what [`send`](Self::send) does with a file of any size. Each attempt reads it from its beginning.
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
    /// Those of [`send`](Self::send), and those of the file.
    pub fn send_file(
        &self,
        agent: &Agent,
        request: &Request<File>,
    ) -> Result<Response<Body>, ureq::Error> {
        let mut file = request.body();
        self.repeat(agent, request, |parts, time| {
            file.rewind()?;
            run(agent, Request::from_parts(sized(parts, file.metadata()?.len()), file), time)
        })
    }

    /// `send` sends the request once, in that time, and returns any status as a response.
    fn repeat<B>(
        &self,
        agent: &Agent,
        request: &Request<B>,
        mut send: impl FnMut(Parts, Duration) -> Result<Response<Body>, ureq::Error>,
    ) -> Result<Response<Body>, ureq::Error> {
        let key = self.key().map_err(|error| ureq::Error::Other(error.into()))?;
        let until = clock::instant_after(self.within);
        let parts = parts_of(request);
        let settings = settings::of_agent(agent, &parts);
        let is_single = self.at_most_once && !policy::is_safe(&parts.method);
        let mut attempt = 1;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let time = settings.global.map_or(left, |own| own.min(left));
            let answer = send(signed(request, &key), time);
            let answer = match outcome::take(answer, LONGEST, For::Operation) {
                TakenResponse::Whole(outcome) if outcome.is_conflict() => {
                    return outcome.give(&settings);
                }
                TakenResponse::Whole(outcome) => outcome.whole(&settings.with_any_status()),
                TakenResponse::Failed(_, error) => Err(error),
                TakenResponse::TooLong(response) => Ok(response),
                TakenResponse::Live(head, reader) | TakenResponse::Stream(head, reader) => {
                    Ok(head.respond(reader))
                }
            };
            let asked_for = match &answer {
                Err(error) if is_single && !retry::is_unsent(error) => {
                    return Err(self.unknown(error));
                }
                Ok(response) if !is_single && is_passing(response) => {
                    retry::retry_after(response.headers()).unwrap_or_default()
                }
                Err(error) if retry::is_passing(error) => Duration::ZERO,
                _ => return answer.and_then(|response| settings.apply(response)),
            };
            let pause = retry::pause(attempt)?.max(asked_for);
            if pause >= until.saturating_duration_since(Instant::now()) {
                return answer.and_then(|response| settings.apply(response));
            }
            thread::sleep(pause);
            attempt += 1;
        }
    }

    fn unknown(&self, error: &ureq::Error) -> ureq::Error {
        let name = &self.name;
        let detail = format!(
            "{name} was sent, and no answer came ({error}). It may have been executed: look for its effect before you send it again"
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

/// Whether another attempt may get a better answer. A 409 that is an answer has been returned before.
fn is_passing(response: &Response<Body>) -> bool {
    let status = response.status().as_u16();
    status == 409 || policy::is_passing(status)
}

fn run<B: AsSendBody>(
    agent: &Agent,
    request: Request<B>,
    time: Duration,
) -> Result<Response<Body>, ureq::Error> {
    let request = agent.configure_request(request).http_status_as_error(false);
    agent.run(request.timeout_global(Some(time)).build())
}

/// A middleware can't see how long a body is, and then ureq sends it in chunks. Many servers of files refuse those.
fn sized(mut parts: Parts, len: u64) -> Parts {
    if !parts.headers.contains_key(TRANSFER_ENCODING) {
        parts.headers.entry(CONTENT_LENGTH).or_insert_with(|| len.into());
    }
    parts
}

/// The request without its body, and with the key, if it changes something.
fn signed<B>(request: &Request<B>, key: &IdempotencyKey) -> Parts {
    let mut parts = parts_of(request);
    if !parts.method.is_safe()
        && let Some(key) = key.header()
    {
        parts.headers.insert(HEADER, key);
    }
    parts
}

/// The request without its body.
fn parts_of<B>(request: &Request<B>) -> Parts {
    let mut copy = Request::new(());
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = request.headers().clone();
    *copy.extensions_mut() = request.extensions().clone();
    copy.into_parts().0
}
