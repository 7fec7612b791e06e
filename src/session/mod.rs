//! Client sessions for a replicated state machine. Each request is executed once, even if the
//! client retries it or the leader changes.
//!
//! Clients number their requests, and the table caches the replies to the most recent ones. The
//! table is part of the state machine, so every replica applies the same log to it and any future
//! leader can answer a retry with the original reply. The method comes from the Raft dissertation
//! (Ongaro, 2014, section 6.3), with the acknowledgements of RIFL (Lee et al., 2015).
//!
//! Start with [`SessionTable`]. If your Raft library does not return an entry's result to its
//! proposer, [`Node`] does that. For a single machine without a log, use `DurableSessions` (feature
//! `sqlite`). The guide is `docs/sessions.md`.
//!
//! | Session | `begin` | `register` | `unregister` |
//! |-|-|-|-|
//! | none | `Expired`, unless the request creates one | creates one | `Expired` |
//! | lower incarnation than the request | `Expired` | | |
//! | higher incarnation | `Fenced` | | |
//! | same incarnation | [depends on `seq`](SessionTable::begin) | depends on the nonce | ends it |
//!
//! If a client has no session, two kinds of request create one and are then executed: an
//! [implicit](SessionRequest::implicit) request with sequence number 1, and any
//! [sequential](SessionRequest::sequential) request. Registering with the session's nonce returns
//! the same incarnation, and a different nonce replaces the session. Expiry and eviction also end a
//! session.
//!
//! # Invariants
//!
//! - The same calls produce the same results and byte-identical snapshots on every replica. Results
//!   and snapshots never depend on a clock, a random number, I/O or the iteration order of a hash
//!   map.
//! - Log time never decreases, and each call expires sessions before it does anything else.
//! - Between a `begin` that returns `Lead` and its `record`, every other change is rejected.
//! - No request is executed twice during the lifetime of its session.

mod builder;
mod client;
mod clock;
mod codec;
mod errors;
mod execute;
mod expiry;
mod incarnation;
mod lru;
mod name;
mod node;
mod open_request;
mod peek;
mod reply;
mod request;
mod ring;
pub(crate) mod save;
mod snapshot;
#[cfg(feature = "sqlite")]
mod sqlite;
mod wait;

use std::fmt;

pub use builder::Builder;
pub use clock::ClusterClock;
pub use execute::{Applied, SessionBegin};
pub use node::Node;
pub use request::{SEQUENTIAL, SessionRequest};
pub use save::Save;
pub use snapshot::Snapshot;
#[cfg(feature = "sqlite")]
pub use sqlite::DurableSessions;

use builder::Limits;
use client::Session;
use errors::{check_name, request_in_progress, table_full};
use incarnation::{Incarnations, Numbering};
use lru::{ClientSlot, SessionLru};
use open_request::OpenRequest;
use save::SessionChanges;

use crate::error::{Error, ErrorKind};

/// Maximum length of a client name or nonce, in bytes.
pub const MAX_NAME: usize = 255;

/// The client sessions of a replicated state machine. Each session records its client's executed
/// requests and their responses.
///
/// The table is part of the state machine, so only log entries may change it; see the [module
/// documentation](self). Changes take `&mut self`. Between changes, any number of threads may call
/// [`peek`](Self::peek).
///
/// ```
/// use onceflight::SessionTable;
/// use onceflight::session::SessionRequest;
///
/// let mut sessions = SessionTable::builder().window(8).build()?;
/// let mut balance = 0;
///
/// // Each call applies a log entry, with the timestamp that the leader assigned.
/// let incarnation = sessions.register("client", "a nonce", 1_000)?;
/// let request = SessionRequest::new(b"client", incarnation, 1);
/// for now in [2_000, 3_000] {
///     let applied = sessions.apply(&request, now, || {
///         balance += 10;
///         (0, balance.to_string())
///     })?;
///     assert_eq!(applied.response.data(), b"10"); // The retry gets the same response.
/// }
/// assert_eq!(balance, 10);
/// # Ok::<(), onceflight::Error>(())
/// ```
pub struct SessionTable {
    limits: Limits,
    /// Whether `set_limits` has changed the limits. If so, older replies may exceed the current
    /// limits.
    limits_changed: bool,
    lru: SessionLru,
    /// Log time, in milliseconds.
    clock: u64,
    /// A lower bound on the time at which the next session expires.
    next_expiry: u64,
    incarnations: Incarnations,
    /// Total size of all cached responses.
    bytes: u64,
    open: Option<OpenRequest>,
    changes: Option<SessionChanges>,
}

/// A summary of one session, for monitoring.
///
/// ```
/// let mut sessions = onceflight::SessionTable::builder().build()?;
/// sessions.register("client", "a nonce", 1_000)?;
/// let session = sessions.sessions().next().expect("a client is registered");
/// assert_eq!((session.last_used_ms, session.replies), (1_000, 0));
/// # Ok::<(), onceflight::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionInfo<'a> {
    /// The client's name.
    pub client: &'a [u8],
    /// The client's incarnation.
    pub incarnation: u64,
    /// Log time of the session's last use, in milliseconds.
    pub last_used_ms: u64,
    /// The lowest unacknowledged sequence number.
    pub floor: u64,
    /// The number of cached replies.
    pub replies: usize,
    /// The total size of the cached responses, in bytes.
    pub bytes: u64,
}

impl SessionTable {
    /// Returns a builder with the default limits.
    pub fn builder() -> Builder {
        Builder(Limits::default())
    }

    fn empty(limits: Limits) -> Self {
        Self {
            limits,
            limits_changed: false,
            lru: SessionLru::new(),
            clock: 0,
            next_expiry: u64::MAX,
            incarnations: Incarnations { count: 0, numbering: Numbering::New },
            bytes: 0,
            open: None,
            changes: None,
        }
    }

    /// Starts a session for `client` and returns its unique incarnation. The client name and the
    /// nonce are arbitrary bytes.
    ///
    /// Incarnations remain unique after a restore from a backup. Clients whose sessions are missing
    /// from the backup get [`Expired`](ErrorKind::Expired) or [`Fenced`](ErrorKind::Fenced). If the
    /// log may have been started by a release without [`upgrade`](Self::upgrade), this guarantee
    /// requires calling that method first.
    ///
    /// A client should generate a random nonce each time it starts. Registering with the same nonce
    /// is a retry and returns the same incarnation. A different nonce starts a new session, and
    /// requests of the previous incarnation then get [`Fenced`](ErrorKind::Fenced). The table
    /// stores only the latest nonce, so a delayed duplicate of an earlier registration also starts
    /// a new session. The client cannot distinguish that from another client with its name, and
    /// follows the same rule for [`Fenced`](ErrorKind::Fenced).
    ///
    /// # Errors
    /// - [`TooLarge`](ErrorKind::TooLarge): the client name or nonce exceeds [`MAX_NAME`] bytes.
    /// - [`Overloaded`](ErrorKind::Overloaded): the table is full and [rejects new
    ///   clients](Builder::refuse_when_full).
    /// - [`Invalid`](ErrorKind::Invalid): a request is still in progress.
    pub fn register(
        &mut self,
        client: impl AsRef<[u8]>,
        nonce: impl AsRef<[u8]>,
        now_ms: u64,
    ) -> Result<u64, Error> {
        let client = client.as_ref();
        let nonce = nonce.as_ref();
        check_name(client, "client")?;
        check_name(nonce, "nonce")?;
        self.check_no_open_request()?;
        self.advance(now_ms);
        if let Some(slot) = self.find_live(client) {
            let session = self.lru.get(slot);
            if session.nonce.as_ref().is_some_and(|it| it.get() == nonce) {
                let incarnation = self.incarnations.issued(session);
                self.touch(slot);
                return Ok(incarnation);
            }
            self.remove(slot);
        }
        Ok(self.admit(client, Some(nonce))?.1)
    }

    /// Resets a session's idle timeout.
    ///
    /// # Errors
    /// - [`Expired`](ErrorKind::Expired), [`Fenced`](ErrorKind::Fenced): the session has ended.
    /// - [`Invalid`](ErrorKind::Invalid): a request is still in progress.
    pub fn keep_alive(
        &mut self,
        client: impl AsRef<[u8]>,
        incarnation: u64,
        now_ms: u64,
    ) -> Result<(), Error> {
        self.check_no_open_request()?;
        self.advance(now_ms);
        let slot = self.find_live(client.as_ref()).ok_or(ErrorKind::Expired)?;
        self.accept_incarnation(slot, incarnation)?;
        self.touch(slot);
        Ok(())
    }

    /// Ends the session with this incarnation. A delayed duplicate of the log entry is harmless,
    /// because the client's next session has a different incarnation.
    ///
    /// Clients that do not register have no incarnation, and their sessions must be left to expire.
    /// Ending such a session early would allow a delayed duplicate of the client's first request to
    /// be executed again.
    ///
    /// # Errors
    /// - [`Expired`](ErrorKind::Expired), [`Fenced`](ErrorKind::Fenced): the session has already
    ///   ended.
    /// - [`Malformed`](ErrorKind::Malformed): `incarnation` is 0 or [`SEQUENTIAL`].
    /// - [`Invalid`](ErrorKind::Invalid): a request is still in progress.
    pub fn unregister_incarnation(
        &mut self,
        client: impl AsRef<[u8]>,
        incarnation: u64,
    ) -> Result<(), Error> {
        self.check_no_open_request()?;
        if !has_incarnation(incarnation) {
            let detail = "the client hasn't registered, so it has no incarnation to end; its session ends by expiring";
            return Err(Error::new(ErrorKind::Malformed, detail));
        }
        let slot = self.find_live(client.as_ref()).ok_or(ErrorKind::Expired)?;
        self.accept_incarnation(slot, incarnation)?;
        self.remove(slot);
        Ok(())
    }

    /// Ends a client's session regardless of its incarnation. A delayed duplicate of the log entry
    /// would also end the client's next session, so use
    /// [`unregister_incarnation`](Self::unregister_incarnation) if duplicates are possible.
    ///
    /// # Errors
    /// - [`Expired`](ErrorKind::Expired): the client has no session.
    /// - [`Invalid`](ErrorKind::Invalid): a request is still in progress.
    pub fn unregister(&mut self, client: impl AsRef<[u8]>) -> Result<(), Error> {
        self.check_no_open_request()?;
        let slot = self.find_live(client.as_ref()).ok_or(ErrorKind::Expired)?;
        self.remove(slot);
        Ok(())
    }

    /// Returns `true` if there are no live sessions.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the log time in milliseconds, which is the highest timestamp applied so far.
    pub fn now_ms(&self) -> u64 {
        self.clock
    }

    /// Returns the total size of all cached responses, in bytes. The total includes the responses
    /// of expired sessions that have not been removed yet. Each change removes up to 1,024 such
    /// sessions.
    pub fn response_bytes(&self) -> u64 {
        self.bytes
    }

    /// Iterates over the live sessions, least recently used first.
    pub fn sessions(&self) -> impl Iterator<Item = SessionInfo<'_>> {
        let live = self.lru.slots().skip_while(|&slot| self.is_expired(slot));
        live.map(|slot| self.lru.get(slot)).map(|session| SessionInfo {
            client: session.client(),
            incarnation: self.incarnations.issued(session),
            last_used_ms: session.last_used,
            floor: session.floor(),
            replies: session.replies().count(),
            bytes: session.bytes(),
        })
    }

    fn check_no_open_request(&self) -> Result<(), Error> {
        if self.open.is_some() { Err(request_in_progress()) } else { Ok(()) }
    }

    /// Checks that `incarnation` refers to the session in `slot`, and updates the numbering scheme.
    #[inline(always)]
    fn accept_incarnation(&mut self, slot: ClientSlot, incarnation: u64) -> Result<(), Error> {
        let session = self.lru.get(slot);
        self.incarnations.check(session, incarnation)?;
        self.incarnations.observe(session, incarnation);
        Ok(())
    }

    /// Creates a session and makes it the most recently used. If the table is full, the least
    /// recently used session is evicted first.
    #[cold]
    fn admit(&mut self, client: &[u8], nonce: Option<&[u8]>) -> Result<(ClientSlot, u64), Error> {
        while self.lru.len() >= self.limits.max_sessions as usize {
            let Some(oldest) = self.lru.oldest() else { break };
            if self.limits.refuse_when_full && !self.is_expired(oldest) {
                return Err(table_full(self.limits.max_sessions));
            }
            self.remove(oldest);
        }
        self.incarnations.count += 1;
        let session = Session::new(client, nonce, self.incarnations.count);
        let incarnation = self.incarnations.issued(&session);
        let slot = self.lru.insert(session);
        self.next_expiry = self.next_expiry.min(self.expiry(self.clock));
        self.touch(slot);
        Ok((slot, incarnation))
    }

    fn touch(&mut self, slot: ClientSlot) {
        self.mark_changed(slot);
        self.lru.touch(slot, self.clock);
    }

    /// Marks the session's row as needing to be saved.
    #[inline]
    fn mark_changed(&mut self, slot: ClientSlot) {
        if let Some(changes) = &mut self.changes {
            changes.mark_changed(slot);
        }
    }

    fn remove(&mut self, slot: ClientSlot) {
        let session = self.lru.remove(slot);
        self.bytes -= session.bytes();
        if let Some(changes) = &mut self.changes {
            changes.mark_removed(session.into_client());
        }
    }
}

/// Returns `true` if a request with this incarnation and sequence number may create its client's
/// session.
#[inline]
fn creates_session(incarnation: u64, seq: u64) -> bool {
    match incarnation {
        0 => seq == 1,
        incarnation => incarnation == SEQUENTIAL,
    }
}

/// Returns `true` if `incarnation` identifies one specific registration. 0 and [`SEQUENTIAL`] refer
/// to the client's current session instead.
#[inline]
fn has_incarnation(incarnation: u64) -> bool {
    !matches!(incarnation, 0 | SEQUENTIAL)
}

impl fmt::Debug for SessionTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionTable")
            .field("sessions", &self.len())
            .field("now_ms", &self.clock)
            .field("response_bytes", &self.bytes)
            .finish_non_exhaustive()
    }
}
