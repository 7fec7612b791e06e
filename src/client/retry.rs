//! Idempotency keys, backoff and the classification of retryable errors.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, SystemTime};

use ureq::http::header::RETRY_AFTER;
use ureq::http::{HeaderMap, HeaderValue, Request};
use ureq::{SendBody, Timeout};

use super::policy::{self, IDEMPOTENCY_KEY};
use crate::error::{Error, ErrorKind};

/// The idempotency key of one operation, for programs with their own retry loop. Send
/// [`as_str`](Self::as_str) as the `Idempotency-Key` header of each attempt, or use
/// [`Operation`](super::Operation), which does this for you.
///
/// Alternatively, add the key to each request's extensions, and the [`Coalesce`](super::Coalesce)
/// middleware sends it as the header. **An agent without that middleware sends no key**, so the
/// server may execute every attempt.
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
    /// Whether the key has been read, and so presumably sent with a request.
    used: Arc<AtomicBool>,
}

impl IdempotencyKey {
    /// Generates a random key of 32 hexadecimal digits.
    ///
    /// # Errors
    /// The operating system's random number generator failed.
    pub fn random() -> Result<Self, ureq::Error> {
        Ok(Self::of(format!("{:032x}", u128::from_be_bytes(random()?))))
    }

    /// Creates a key from 1 to 255 printable ASCII characters.
    ///
    /// # Errors
    /// [`Invalid`](ErrorKind::Invalid): the key is empty, too long or not printable ASCII.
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

    /// Returns the key without quotes.
    pub fn as_str(&self) -> &str {
        self.used.store(true, Ordering::Relaxed);
        &self.key
    }

    /// Encodes the key as an RFC 8941 string.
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

/// Adds the `Idempotency-Key` header from the request's extensions, unless the method is safe.
pub(super) fn add_key_header(request: &mut Request<SendBody>) {
    let Some(key) = request.extensions().get::<IdempotencyKey>() else { return };
    // Safe methods need no key. `header` is still called for them, because it marks the key as
    // used, and `retry` repeats a request only if its key was used.
    if let Some(key) = key.header()
        && !request.method().is_safe()
    {
        request.headers_mut().entry(IDEMPOTENCY_KEY).or_insert(key);
    }
}

/// Sends one operation up to `attempts` times with the same random key. It retries after a
/// connection error, a timeout, and the statuses 408, 409, 425, 429, 502, 503 and 504. Statuses
/// must arrive as [`ureq::Error::StatusCode`]; if your agent returns them as responses, convert
/// them in `send`. Retries use exponential backoff with jitter.
///
/// `send` receives the key and the attempt number, starting at 1. It must either add the key to the
/// request's extensions and use an agent with the [`Coalesce`](super::Coalesce) middleware, or set
/// the header from [`IdempotencyKey::as_str`]. **An agent without the middleware ignores the
/// extension**, and `retry` cannot detect that before the first attempt. Such a request is sent
/// once without a key and is not retried.
///
/// Each call is a new operation.
///
/// ```no_run
/// # #![allow(deprecated)]
/// # use onceflight::client::{Coalesce, retry};
/// # let agent = ureq::Agent::config_builder().middleware(Coalesce::new()).build().new_agent();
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
            Err(error) if attempt < attempts && is_retryable(&error) => {
                if !is_unsent(&error) && !key.used.load(Ordering::Relaxed) {
                    return Err(ureq::Error::Other(
                        format!(
                            "the request was not retried, because it had no Idempotency-Key; send \
                             it with onceflight::client::Operation, or add the Coalesce \
                             middleware to the agent ({error})"
                        )
                        .into(),
                    ));
                }
                thread::sleep(backoff(attempt)?);
                attempt += 1;
            }
            result => return result,
        }
    }
}

/// Returns the delay after `attempt`: a random value between 50% and 100% of a limit. The limit
/// starts at 50 ms and doubles with each attempt, up to 10 s.
pub(super) fn backoff(attempt: u32) -> Result<Duration, ureq::Error> {
    let max = 10_000.min(50 << attempt.saturating_sub(1).min(10));
    let jitter = u64::from(u32::from_le_bytes(random()?));
    Ok(Duration::from_millis(max / 2 + ((jitter * (max / 2)) >> 32)))
}

/// Parses `Retry-After`, which is either a number of seconds or a date.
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
        ureq::Error::Other(format!("the system's random number generator failed: {error}").into())
    })?;
    Ok(bytes)
}

pub(super) fn is_retryable(error: &ureq::Error) -> bool {
    match error {
        // The body of the 409 is unavailable, so assume that an earlier attempt is in progress.
        ureq::Error::StatusCode(status) => *status == 409 || policy::is_retryable(*status),
        ureq::Error::Io(_)
        | ureq::Error::Timeout(_)
        | ureq::Error::HostNotFound
        | ureq::Error::ConnectionFailed
        | ureq::Error::Protocol(_) => true,
        // The request timed out waiting for an identical one, so it was never sent.
        ureq::Error::Other(error) => {
            error.downcast_ref::<Error>().is_some_and(|error| error.kind() == ErrorKind::Timeout)
        }
        _ => false,
    }
}

/// Returns `true` if the error guarantees that the request was not sent, in which case any request
/// is safe to retry.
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
