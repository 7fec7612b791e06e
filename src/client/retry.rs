//! Keys for requests that are sent again, so that a server that knows them executes the work once; and when they are.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, SystemTime};

use ureq::http::header::RETRY_AFTER;
use ureq::http::{HeaderMap, HeaderValue, Request};
use ureq::{SendBody, Timeout};

use super::policy::{self, HEADER};
use crate::error::{Error, ErrorKind};

/// The key of one operation, for programs that send its attempts themselves. Send [`as_str`](Self::as_str) as the header
/// `Idempotency-Key` of each attempt. [`Operation`](super::Operation) does that for you.
///
/// You can also put the key into the extensions of each request, and the middleware [`Coalesce`](super::Coalesce) sends it as the
/// header. **An agent without that middleware sends no key**, and the server may execute each attempt.
///
/// ```
/// use onceflight::client::IdempotencyKey;
///
/// let key = IdempotencyKey::new("order-7/payment")?;
/// assert_eq!(key.as_str(), "order-7/payment");
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone)]
pub struct IdempotencyKey {
    key: String,
    /// Whether a request got it.
    used: Arc<AtomicBool>,
}

impl IdempotencyKey {
    /// Makes a new random key: 32 hexadecimal digits.
    ///
    /// # Errors
    /// The system gives no random numbers.
    pub fn random() -> Result<Self, ureq::Error> {
        Ok(Self::of(format!("{:032x}", u128::from_be_bytes(random()?))))
    }

    /// Uses a key of your own: 1 to 255 characters of printable ASCII.
    ///
    /// # Errors
    /// [`Invalid`](ErrorKind::Invalid): the key has others.
    pub fn new(key: impl Into<String>) -> Result<Self, Error> {
        let key = key.into();
        let printable = key.bytes().all(|byte| (b' '..=b'~').contains(&byte));
        if (1..=255).contains(&key.len()) && printable {
            return Ok(Self::of(key));
        }
        let detail = "the idempotency key is invalid; use 1 to 255 characters of printable ASCII";
        Err(Error::new(ErrorKind::Invalid, detail))
    }

    fn of(key: String) -> Self {
        Self { key, used: Arc::default() }
    }

    /// The key, without quotes.
    pub fn as_str(&self) -> &str {
        self.used.store(true, Ordering::Relaxed);
        &self.key
    }

    /// As a String of RFC 8941.
    pub(super) fn header(&self) -> Option<HeaderValue> {
        let quoted = self.key.replace('\\', "\\\\").replace('"', "\\\"");
        self.used.store(true, Ordering::Relaxed);
        HeaderValue::try_from(format!("\"{quoted}\"")).ok()
    }
}

impl PartialEq for IdempotencyKey {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl Eq for IdempotencyKey {}

impl Hash for IdempotencyKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.key.hash(state);
    }
}

impl fmt::Debug for IdempotencyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "IdempotencyKey({:?})", self.key)
    }
}

/// Puts the key of its operation on a request that changes something.
pub(super) fn sign(request: &mut Request<SendBody>) {
    let Some(key) = request.extensions().get::<IdempotencyKey>() else { return };
    // A GET needs none, and may be sent again without.
    if let Some(key) = key.header()
        && !request.method().is_safe()
    {
        request.headers_mut().entry(HEADER).or_insert(key);
    }
}

/// Sends one operation up to `attempts` times, with the same new key, until there is an answer. It tries again if a connection
/// fails or breaks, after a timeout, and after the statuses 408, 409, 425, 429, 502, 503 and 504. These must arrive as
/// [`ureq::Error::StatusCode`]: if your agent returns them as responses, have `send` turn them into errors.
///
/// `send` gets the number of the attempt, from 1, and the key. It puts the key into the request's extensions, and its agent has
/// the middleware [`Coalesce`](super::Coalesce); or it sends [`IdempotencyKey::as_str`] as the header itself. **An agent without the
/// middleware ignores the extension**, and ureq lets nobody find that out before it sends: such a request goes out once, without a
/// key, and isn't sent again. The pauses between attempts grow, and are random.
///
/// Each call is a new operation.
///
/// ```no_run
/// # #![allow(deprecated)]
/// # use onceflight::client::{Coalesce, retry};
/// # let agent: ureq::Agent = ureq::Agent::config_builder().middleware(Coalesce::new()).build().into();
/// let paid = retry(3, |key, _attempt| {
///     agent.post("https://example.com/payments").extension(key.clone()).send("100 cents to Ada")
/// })?;
/// # Ok::<(), ureq::Error>(())
/// ```
///
/// # Errors
/// The error of the last attempt.
#[deprecated(note = "use `Operation`: it sends the key itself, whatever the agent's middleware is")]
pub fn retry<T>(
    attempts: u32,
    mut send: impl FnMut(&IdempotencyKey, u32) -> Result<T, ureq::Error>,
) -> Result<T, ureq::Error> {
    let key = IdempotencyKey::random()?;
    let mut attempt = 1;
    loop {
        match send(&key, attempt) {
            Err(error) if attempt < attempts && is_passing(&error) => {
                if !is_unsent(&error) && !key.used.load(Ordering::Relaxed) {
                    return Err(ureq::Error::Other(
                        format!(
                            "the request isn't sent again, because it had no Idempotency-Key; send it with \
                             onceflight::client::Operation, or give the agent the middleware Coalesce ({error})"
                        )
                        .into(),
                    ));
                }
                thread::sleep(pause(attempt)?);
                attempt += 1;
            }
            answer => return answer,
        }
    }
}

/// How long to wait after that attempt: between half and all of a time that doubles, from 50 ms to 10 s.
pub(super) fn pause(attempt: u32) -> Result<Duration, ureq::Error> {
    let most = 10_000.min(50 << attempt.saturating_sub(1).min(10));
    let part = u64::from(u32::from_le_bytes(random()?));
    Ok(Duration::from_millis(most / 2 + ((part * (most / 2)) >> 32)))
}

/// How long the server wants to be left alone: a number of seconds, or a date.
pub(super) fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = value.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = httpdate::parse_http_date(value).ok()?;
    Some(date.duration_since(SystemTime::now()).unwrap_or_default())
}

fn random<const N: usize>() -> Result<[u8; N], ureq::Error> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| {
        ureq::Error::Other(format!("the system gives no random numbers: {error}").into())
    })?;
    Ok(bytes)
}

pub(super) fn is_passing(error: &ureq::Error) -> bool {
    match error {
        // What the 409 says is lost.
        ureq::Error::StatusCode(status) => *status == 409 || policy::is_passing(*status),
        ureq::Error::Io(_)
        | ureq::Error::Timeout(_)
        | ureq::Error::HostNotFound
        | ureq::Error::ConnectionFailed
        | ureq::Error::Protocol(_) => true,
        // It waited for another, and nothing was sent.
        ureq::Error::Other(error) => {
            error.downcast_ref::<Error>().is_some_and(|error| error.kind() == ErrorKind::Timeout)
        }
        _ => false,
    }
}

/// Whether an error says that nothing was sent. Then any request may be sent again.
///
/// ```
/// use onceflight::client::is_unsent;
///
/// assert!(is_unsent(&ureq::Error::HostNotFound));
/// assert!(!is_unsent(&ureq::Error::Timeout(ureq::Timeout::RecvResponse)));
/// ```
pub fn is_unsent(error: &ureq::Error) -> bool {
    matches!(
        error,
        ureq::Error::HostNotFound
            | ureq::Error::ConnectionFailed
            | ureq::Error::BadUri(_)
            | ureq::Error::Timeout(Timeout::Resolve | Timeout::Connect)
    )
}
