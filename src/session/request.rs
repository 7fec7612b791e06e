//! The session fields that a client sends with each request.

use super::MAX_NAME;
use crate::error::{Error, ErrorKind};
use crate::fingerprint::Fingerprint;

/// The incarnation of [sequential](SessionRequest::sequential) requests.
pub const SEQUENTIAL: u64 = u64::MAX;

/// Identifies a client's request and acknowledges the replies that the client has received.
///
/// All fields come from the client and must be written to the log, so that every replica sees the
/// same values.
///
/// ```
/// use onceflight::session::SessionRequest;
/// use onceflight::{Fingerprint, SessionTable};
///
/// let mut sessions = SessionTable::builder().build()?;
/// let incarnation = sessions.register("client", "a nonce", 1_000)?;
/// let payload = Fingerprint::of(["3 teas"]);
/// let request = SessionRequest::new(b"client", incarnation, 1).ack(1).digest(payload);
/// sessions.apply(&request, 2_000, || (0, "paid"))?;
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionRequest<'a> {
    pub(super) client: &'a [u8],
    pub(super) incarnation: u64,
    pub(super) seq: u64,
    pub(super) ack: u64,
    pub(super) digest: Option<Fingerprint>,
}

impl<'a> SessionRequest<'a> {
    /// Creates a request for an incarnation returned by
    /// [`register`](super::SessionTable::register). Sequence numbers start at 1.
    pub fn new(client: &'a [u8], incarnation: u64, seq: u64) -> Self {
        Self { client, incarnation, seq, ack: 0, digest: None }
    }

    /// Creates a request for a client that does not register. Request 1 creates the session.
    /// Without an [`ack`](Self::ack), the window slides with the highest sequence number, so a
    /// client that waits for each reply does not need to acknowledge.
    ///
    /// The guarantee is weaker than for a registered session: a duplicate of request 1 that arrives
    /// after the session has expired is executed again, and clients with the same name cannot be
    /// distinguished.
    pub fn implicit(client: &'a [u8], seq: u64) -> Self {
        Self::new(client, 0, seq)
    }

    /// Creates a request for a client that waits for each reply and uses increasing sequence
    /// numbers with any starting value.
    ///
    /// A request is executed if its sequence number is higher than all previous ones. Otherwise it
    /// is a retry. A retry gets the response that is cached for its number or, if there is none,
    /// the latest response. With a [`digest`](Self::digest), a retry only gets a response that
    /// matches both its number and its digest. If no such response is cached, the result is a
    /// [`Conflict`](ErrorKind::Conflict). That happens, for example, if the numbers come from a
    /// clock that has gone backwards.
    ///
    /// A session is created on demand, so a retry that arrives after the session has expired is
    /// executed again. A client that restarts its numbering must register first.
    pub fn sequential(client: &'a [u8], seq: u64) -> Self {
        Self::new(client, SEQUENTIAL, seq)
    }

    /// Acknowledges all replies below `ack`, which the table then discards. Pass the lowest
    /// sequence number whose reply the client still wants, which is at most `seq`. The default, 0,
    /// acknowledges nothing.
    #[must_use]
    pub fn ack(self, ack: u64) -> Self {
        Self { ack, ..self }
    }

    /// Sets the digest of the payload: a [`Fingerprint`] or any 16 bytes. Reusing a sequence number
    /// with a different digest is an error.
    #[must_use]
    pub fn digest(self, digest: impl Into<Fingerprint>) -> Self {
        Self { digest: Some(digest.into()), ..self }
    }

    /// Returns the client's name.
    pub fn client(&self) -> &'a [u8] {
        self.client
    }

    /// Returns the client's incarnation: 0 for an implicit request, and [`SEQUENTIAL`] for a
    /// sequential one.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Returns the sequence number.
    pub fn seq(&self) -> u64 {
        self.seq
    }

    /// Returns `true` if the request refers to one specific registration.
    pub(super) fn has_incarnation(&self) -> bool {
        super::has_incarnation(self.incarnation)
    }

    /// Validates the fields, which come from the client.
    #[inline]
    pub(super) fn check(&self) -> Result<(), Error> {
        let Self { client, seq, ack, .. } = *self;
        let valid = client.len() <= MAX_NAME && (1..u64::MAX).contains(&seq) && ack <= seq;
        if valid { Ok(()) } else { Err(self.malformed()) }
    }

    /// Returns the error for a request that failed validation. An overlong client name is also
    /// reported as `Malformed`, because `TooLarge` would tell the client that the request was
    /// executed.
    #[cold]
    fn malformed(&self) -> Error {
        let detail = match *self {
            Self { client, .. } if client.len() > MAX_NAME => {
                format!(
                    "the client's name has {} bytes, but the maximum is {MAX_NAME}; use a shorter one",
                    client.len()
                )
            }
            Self { seq: 0, .. } => "the sequence number is 0; start at 1".to_owned(),
            Self { seq: u64::MAX, .. } => {
                format!(
                    "the sequence number {} is too large; register again, and start at 1",
                    u64::MAX
                )
            }
            Self { seq, ack, .. } => format!(
                "request {seq} acknowledges all responses below {ack}, but the client can't have sent those requests yet; correct ack"
            ),
        };
        Error::new(ErrorKind::Malformed, detail)
    }
}
