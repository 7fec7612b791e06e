//! Idempotency keys, backoff and the classification of retryable errors.

use std::fmt;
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
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct IdempotencyKey {
    key: String,
}

impl IdempotencyKey {
    /// Generates a random key: a UUID of version 4, as 32 hexadecimal digits. A onceflight server
    /// executes such a key once, even if a retry has a renewed token.
    ///
    /// # Errors
    /// The operating system's random number generator failed.
    pub fn random() -> Result<Self, ureq::Error> {
        const VERSION_AND_VARIANT_MASK: u128 = 0xf000_c000 << 48;
        const VERSION_AND_VARIANT: u128 = 0x4000_8000 << 48;
        let uuid = u128::from_be_bytes(random()?) & !VERSION_AND_VARIANT_MASK | VERSION_AND_VARIANT;
        Ok(Self { key: format!("{uuid:032x}") })
    }

    /// Creates a key from 1 to 255 printable ASCII characters.
    ///
    /// # Errors
    /// [`Invalid`](ErrorKind::Invalid): the key is empty, too long or not printable ASCII.
    pub fn new(key: impl Into<String>) -> Result<Self, Error> {
        let key = key.into();
        let printable = key.bytes().all(|byte| (b' '..=b'~').contains(&byte));
        if (1..=255).contains(&key.len()) && printable {
            return Ok(Self { key });
        }
        let detail = "the idempotency key is invalid; use 1 to 255 characters of printable ASCII";
        Err(Error::new(ErrorKind::Invalid, detail))
    }

    /// Returns the key without quotes.
    pub fn as_str(&self) -> &str {
        &self.key
    }

    /// Encodes the key as an RFC 8941 string.
    pub(super) fn header(&self) -> Option<HeaderValue> {
        let quoted = self.key.replace('\\', "\\\\").replace('"', "\\\"");
        HeaderValue::try_from(format!("\"{quoted}\"")).ok()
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
    if let Some(key) = key.header()
        && !request.method().is_safe()
    {
        request.headers_mut().entry(IDEMPOTENCY_KEY).or_insert(key);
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

#[cfg(all(test, feature = "http"))]
mod tests {
    use super::IdempotencyKey;

    #[test]
    fn servers_treat_a_random_key_as_unique() {
        for _ in 0..32 {
            let key = IdempotencyKey::random().unwrap();
            assert!(crate::http::name::unique::is_random_key(key.as_str().as_bytes()));
        }
    }
}
