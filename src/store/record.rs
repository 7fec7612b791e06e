//! What a store keeps: its names, and what operators see of it.

use std::array;
use std::fmt;
use std::time::Duration;

use crate::error::Error;
use crate::fingerprint::Fingerprint;
use crate::response::Response;

/// Names a record by its scope and its key.
///
/// Stores find a record by the [`id`](Self::id), a hash, and then compare scope and key.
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
    scope: Box<[u8]>,
    key: Box<[u8]>,
}

impl RecordKey {
    /// How many bytes a scope can have.
    pub const MAX_SCOPE: usize = 1024;

    /// The record of `key` in `scope`. Both may have any bytes.
    ///
    /// # Errors
    /// [`TooLarge`](crate::ErrorKind::TooLarge): the scope has more than [`MAX_SCOPE`](Self::MAX_SCOPE) bytes.
    pub fn new(scope: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Result<Self, Error> {
        let (scope, key) = (scope.as_ref(), key.as_ref());
        if scope.len() > Self::MAX_SCOPE {
            let detail = format!(
                "the scope has {} bytes, and may have {}; use a shorter one",
                scope.len(),
                Self::MAX_SCOPE
            );
            return Err(Error::new(crate::ErrorKind::TooLarge, detail));
        }
        let id = RecordId(*Fingerprint::of([scope, key]).as_bytes());
        Ok(Self { id, scope: scope.into(), key: key.into() })
    }

    /// The hash of scope and key: their [`Fingerprint`] with the public secret.
    pub const fn id(&self) -> RecordId {
        self.id
    }

    /// The scope.
    pub fn scope(&self) -> &[u8] {
        &self.scope
    }

    /// The key.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Checks that a record with this id has this scope and key, because two keys could have the same hash.
    ///
    /// # Errors
    /// [`Store`](crate::ErrorKind::Store): it has others.
    pub fn check(&self, scope: &[u8], key: &[u8]) -> Result<(), Error> {
        if *self.scope == *scope && *self.key == *key {
            return Ok(());
        }
        Err(Error::store(format!(
            "record {} belongs to another scope or key; it is damaged, or two keys have the same hash; check what its request did, then evict the record",
            self.id
        )))
    }
}

impl fmt::Debug for RecordKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecordKey").field("id", &self.id).finish_non_exhaustive()
    }
}

/// 16 bytes by which a store finds a record. As text they are 32 hexadecimal digits.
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
        f.write_str(str::from_utf8(&self.digits()).expect("digits"))
    }
}

impl RecordId {
    /// The text, as bytes.
    pub(crate) fn digits(self) -> [u8; 32] {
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
                "this isn't the id of a record; write 32 hexadecimal digits",
            )
        })
    }
}

/// 16 random bytes that identify a claim, even if it is sent several times.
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

    /// Draws a new token from the system's random numbers.
    ///
    /// # Errors
    /// [`Store`](crate::ErrorKind::Store): the system gives none.
    pub fn draw() -> Result<Self, Error> {
        let mut bytes = [0; 16];
        // Not a generator of ours: two processes must never draw the same, forks included.
        getrandom::fill(&mut bytes).map_err(|error| {
            Error::store(format!("the system gives no random numbers: {error}"))
        })?;
        Ok(Self(bytes))
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// What a leader needs to settle its key: the token of its claim, and the epoch that the store gave it.
///
/// ```
/// use onceflight::store::{Held, Token};
///
/// // `epoch` is from the `Grant` that the store answered.
/// let (token, epoch) = (Token::draw()?, 41);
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
    /// A caller leads, or was lost while it led.
    InProgress,
    /// There is a response.
    Completed,
    /// A leader has cancelled, and left something for the next one.
    Released,
}

/// A record, for operators.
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
    /// Its scope and key.
    pub key: RecordKey,
    /// Its state.
    pub state: RecordState,
    /// The bytes that identify the payload.
    pub fingerprint: Option<Box<[u8]>>,
    /// The fence of the last leader.
    pub epoch: u64,
    /// The attempt of the last leader.
    pub attempt: u32,
    /// In progress: what is left of the lease. Zero: it has ended. `None`: there is no lease.
    pub lease_left: Option<Duration>,
    /// When the record expires. `None`: never.
    pub expires_in: Option<Duration>,
    /// The response, if there is one. Lists leave it out.
    pub response: Option<Response>,
    /// The bytes that a leader left for the next one. Lists leave them out.
    pub checkpoint: Option<Box<[u8]>>,
}

/// A record that waits for a decision, for operators: see [`Store::undecided`](super::Store::undecided).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Undecided {
    /// Its scope and key.
    pub key: RecordKey,
    /// The attempt that may have taken effect.
    pub attempt: u32,
    /// For how long nobody has led it. `None`: the store doesn't know.
    pub since: Option<Duration>,
    /// Why that attempt failed, if its leader stored a text. A store leaves it out.
    pub last_failure: Option<String>,
    /// Which request it was, and whose, if a view with `@once` has led it.
    pub note: Option<String>,
}

impl Undecided {
    /// As a store tells of it.
    pub const fn new(key: RecordKey, attempt: u32, since: Option<Duration>) -> Self {
        Self { key, attempt, since, last_failure: None, note: None }
    }
}
