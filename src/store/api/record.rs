//! Record keys, record IDs, claim tokens and record snapshots.

use std::array;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::error::Error;
use crate::fingerprint::Fingerprint;
use crate::response::Response;

/// The scope and key that identify a record.
///
/// Stores look up a record by its [`id`](Self::id), which is a hash, and then compare the scope and
/// key.
///
/// ```
/// use onceflight::store::RecordKey;
///
/// let key = RecordKey::new("ada", "order 7")?;
/// assert_eq!((key.scope(), key.key()), (&b"ada"[..], &b"order 7"[..]));
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct RecordKey {
    id: RecordId,
    /// The scope, followed by the key. A request that waits for a batch holds a clone.
    bytes: Arc<[u8]>,
    scope_len: usize,
}

impl RecordKey {
    /// The maximum length of a scope in bytes.
    pub const MAX_SCOPE: usize = 1024;

    /// Identifies the record of `key` in `scope`. Both may contain arbitrary bytes.
    ///
    /// # Errors
    /// [`TooLarge`](crate::ErrorKind::TooLarge) if the scope is longer than
    /// [`MAX_SCOPE`](Self::MAX_SCOPE) bytes.
    pub fn new(scope: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Result<Self, Error> {
        let scope = scope.as_ref();
        let key = key.as_ref();
        if scope.len() > Self::MAX_SCOPE {
            let detail = format!(
                "the scope has {} bytes, but the maximum is {}; use a shorter one",
                scope.len(),
                Self::MAX_SCOPE
            );
            return Err(Error::new(crate::ErrorKind::TooLarge, detail));
        }
        let id = RecordId(*Fingerprint::of([scope, key]).as_bytes());
        Ok(Self { id, bytes: [scope, key].concat().into(), scope_len: scope.len() })
    }

    /// Returns the hash of the scope and key. It is computed by [`Fingerprint::of`], so it is the
    /// same in every process.
    pub const fn id(&self) -> RecordId {
        self.id
    }

    /// Returns the scope.
    pub fn scope(&self) -> &[u8] {
        &self.bytes[..self.scope_len]
    }

    /// Returns the key.
    pub fn key(&self) -> &[u8] {
        &self.bytes[self.scope_len..]
    }

    /// Checks that the record stored under this ID has this scope and key, to detect hash
    /// collisions.
    ///
    /// # Errors
    /// [`Store`](crate::ErrorKind::Store) if the scope or key differs.
    pub fn check(&self, scope: &[u8], key: &[u8]) -> Result<(), Error> {
        if self.scope() == scope && self.key() == key {
            return Ok(());
        }
        Err(Error::store(format!(
            "record {} belongs to another scope or key; it is corrupt, or two keys have the same hash; check what its request did, then evict the record",
            self.id
        )))
    }
}

impl fmt::Debug for RecordKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecordKey").field("id", &self.id).finish_non_exhaustive()
    }
}

/// The 16-byte ID under which a store finds a record. It is displayed as 32 hexadecimal digits.
///
/// ```
/// use onceflight::store::{RecordId, RecordKey};
///
/// let id = RecordKey::new("shop", "order 7")?.id();
/// assert_eq!(id.to_string().parse::<RecordId>()?, id);
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RecordId(pub [u8; 16]);

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(str::from_utf8(&self.to_hex()).expect("digits"))
    }
}

impl RecordId {
    /// Returns the ID as lowercase hexadecimal digits.
    pub(crate) fn to_hex(self) -> [u8; 32] {
        let digit = |half: u8| b"0123456789abcdef"[usize::from(half)];
        array::from_fn(|at| {
            digit(if at % 2 == 0 { self.0[at / 2] >> 4 } else { self.0[at / 2] & 15 })
        })
    }
}

impl fmt::Debug for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::str::FromStr for RecordId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let hex = text.len() == 32 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        let id = if hex { u128::from_str_radix(text, 16).ok() } else { None };
        id.map(|id| Self(id.to_be_bytes())).ok_or_else(|| {
            Error::new(
                crate::ErrorKind::Invalid,
                "this is not a record ID; write 32 hexadecimal digits",
            )
        })
    }
}

/// 16 random bytes that identify a claim. Every retry of a claim carries the same token.
///
/// ```
/// use onceflight::store::Token;
///
/// assert_ne!(Token::draw()?, Token::draw()?);
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Token(pub [u8; 16]);

impl Token {
    /// The token of a record whose leader has abandoned it. No claim has this token.
    pub const NOBODY: Self = Self([0; 16]);

    /// Generates a token from the operating system's random number generator.
    ///
    /// # Errors
    /// [`Store`](crate::ErrorKind::Store) if the generator fails.
    pub fn draw() -> Result<Self, Error> {
        let mut bytes = [0; 16];
        // A userspace generator could produce the same token in a parent and its forked child.
        getrandom::fill(&mut bytes).map_err(|error| {
            Error::store(format!("the system's random number generator failed: {error}"))
        })?;
        Ok(Self(bytes))
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// The proof that a caller leads a key, which the caller needs to settle that key. It consists of
/// the token of the claim and the epoch that the store granted.
///
/// ```
/// use onceflight::store::{Held, Token};
///
/// // `epoch` is from the `Grant` that the store returned.
/// let token = Token::draw()?;
/// let epoch = 41;
/// let held = Held { token, epoch };
/// assert_ne!(held, Held { token: Token::NOBODY, epoch }); // it was abandoned
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Held {
    /// The token of the claim.
    pub token: Token,
    /// The epoch of the lead.
    pub epoch: u64,
}

/// The state of a record.
///
/// ```
/// use onceflight::idempotency::Begin;
/// use onceflight::store::{MemoryStore, RecordState};
/// use onceflight::{IdempotencyTable, Response};
/// use std::sync::Arc;
///
/// let table = IdempotencyTable::over(Arc::new(MemoryStore::new()))?;
/// let Begin::Lead(lead) = table.begin("order 7")? else { panic!("the key is new") };
/// let state = || table.look_up("order 7").map(|record| record.map(|record| record.state));
/// assert_eq!(state()?, Some(RecordState::InProgress));
/// lead.complete(Response::new(201, b"paid"))?;
/// assert_eq!(state()?, Some(RecordState::Completed));
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RecordState {
    /// A leader is working on the key, or was lost before it settled the key.
    InProgress,
    /// The record holds a response.
    Completed,
    /// The leader cancelled, and the record is kept for the next leader.
    Released,
}

/// A snapshot of a record, for operators.
///
/// ```
/// use onceflight::idempotency::Begin;
/// use onceflight::store::MemoryStore;
/// use onceflight::{IdempotencyTable, Response};
/// use std::sync::Arc;
///
/// let table = IdempotencyTable::over(Arc::new(MemoryStore::new()))?;
/// let Begin::Lead(lead) = table.begin("order 7")? else { panic!("the key is new") };
/// lead.complete(Response::new(201, b"paid"))?;
/// let record = table.look_up("order 7")?.expect("it is kept for a day");
/// assert_eq!((record.key.key(), record.attempt), (&b"order 7"[..], 1));
/// assert_eq!(record.response, Some(Response::new(201, b"paid")));
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Record {
    /// The record's scope and key.
    pub key: RecordKey,
    /// The record's state.
    pub state: RecordState,
    /// The bytes that identify the payload.
    pub fingerprint: Option<Box<[u8]>>,
    /// The fence of the last leader.
    pub epoch: u64,
    /// The attempt number of the last leader.
    pub attempt: u32,
    /// The time until the lease of an in-progress record ends. It is zero if the lease has expired,
    /// and `None` if the record has no lease.
    pub lease_left: Option<Duration>,
    /// The time until the record expires, or `None` if it never does.
    pub expires_in: Option<Duration>,
    /// The response, if there is one. Omitted in listings.
    pub response: Option<Response>,
    /// The data that a leader stored for its successor. Omitted in listings.
    pub checkpoint: Option<Box<[u8]>>,
}

/// A record that awaits an operator's decision. See
/// [`Store::undecided`](crate::store::Store::undecided).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Undecided {
    /// The record's scope and key.
    pub key: RecordKey,
    /// The attempt that may have taken effect.
    pub attempt: u32,
    /// How long the record has been without a leader, if the store knows.
    pub since: Option<Duration>,
    /// The failure message of that attempt, if its leader stored one. Stores leave this `None`.
    pub last_failure: Option<String>,
    /// A description of the request and its user, if the leader was a Python request handler that
    /// is decorated with `@once`.
    pub note: Option<String>,
}

impl Undecided {
    /// Creates an entry without a failure message or note, as a store reports it.
    pub const fn new(key: RecordKey, attempt: u32, since: Option<Duration>) -> Self {
        Self { key, attempt, since, last_failure: None, note: None }
    }
}
