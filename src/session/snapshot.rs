//! Point-in-time snapshots, which can be written while later entries are being applied.
//!
//! A snapshot consists of a header, the sessions in LRU order and a checksum; `codec` defines their
//! encoding. Tables that have received the same calls produce identical bytes. Any change to the
//! format needs a new version, and all older versions must remain readable.

use std::fmt;
use std::io::{self, Write};

use triomphe::Arc;

use super::SessionTable;
use super::client::Session;
use super::codec::{Checksum, Header, SessionReader, format_error, read_session, write_session};
use super::lru::SessionChunk;
use crate::error::Error;

/// A point-in-time view of a [`SessionTable`], unaffected by later changes to the table.
///
/// The snapshot shares its sessions with the table. Before the table modifies a shared session, it
/// copies the chunk of up to 32 sessions that contains it. A snapshot can be sent to another thread
/// and can outlive the table.
///
/// ```
/// use onceflight::SessionTable;
///
/// let mut sessions = SessionTable::builder().build()?;
/// sessions.register("client", "a nonce", 1_000)?;
/// let snapshot = sessions.freeze()?.to_bytes(); // Store it together with your state.
/// assert_eq!(SessionTable::restore(&snapshot)?.len(), 1);
/// # Ok::<(), onceflight::Error>(())
/// ```
pub struct Snapshot {
    header: Header,
    chunks: Vec<Arc<SessionChunk>>,
}

/// The write buffer is flushed when it reaches this size. Sessions are never split across writes.
const BUFFER_SIZE: usize = 64 << 10;

impl Snapshot {
    /// Writes the snapshot. This temporarily allocates 8 bytes per session.
    ///
    /// # Errors
    /// Any error from the writer.
    pub fn write_to(&self, mut to: impl Write) -> io::Result<()> {
        let mut checksum = Checksum::new();
        let mut buffer = Vec::with_capacity(BUFFER_SIZE);
        self.header.write(&mut buffer);
        for session in self.sessions_in_lru_order() {
            write_session(session, &mut buffer);
            if buffer.len() >= BUFFER_SIZE {
                checksum.update(&buffer);
                to.write_all(&buffer)?;
                buffer.clear();
            }
        }
        checksum.update(&buffer);
        buffer.extend_from_slice(&checksum.bytes());
        to.write_all(&buffer)?;
        to.flush()
    }

    /// Serializes the snapshot into a vector.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let written = self.write_to(&mut bytes);
        debug_assert!(written.is_ok(), "writing to a Vec cannot fail");
        bytes
    }

    /// Returns the number of sessions in the snapshot.
    pub fn len(&self) -> usize {
        self.header.sessions as usize
    }

    /// Returns `true` if the snapshot has no sessions.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn sessions_in_lru_order(&self) -> Vec<&Session> {
        let expired = self.header.limits.expiry_cutoff(self.header.clock);
        let is_live = |session: &&Session| expired.is_none_or(|time| session.last_used > time);
        let sessions = self.chunks.iter().flat_map(|chunk| chunk.sessions());
        let mut sessions: Vec<_> = sessions.filter(is_live).collect();
        sessions.sort_unstable_by_key(|session| session.stamp);
        sessions
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.chunks.iter().for_each(|chunk| chunk.release());
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").field("sessions", &self.len()).finish_non_exhaustive()
    }
}

impl SessionTable {
    /// Takes a snapshot that can be written later. This copies one pointer per 32 sessions. Take
    /// it between the same two log entries as the snapshot of your state, and store both together.
    ///
    /// # Errors
    /// [`Invalid`](crate::ErrorKind::Invalid): a request is still in progress.
    pub fn freeze(&self) -> Result<Snapshot, Error> {
        self.check_no_open_request()?;
        Ok(Snapshot { header: self.header(), chunks: self.lru.share() })
    }

    pub(super) fn header(&self) -> Header {
        Header {
            limits: self.limits,
            sessions: u32::try_from(self.len()).expect("max_sessions has 32 bits"),
            clock: self.clock,
            incarnations: self.incarnations,
            limits_changed: self.limits_changed,
        }
    }

    /// Restores a table from a snapshot. The result behaves exactly like the original table.
    ///
    /// # Errors
    /// [`Format`](crate::ErrorKind::Format): the bytes are not a snapshot, are corrupt or have an
    /// unsupported version.
    pub fn restore(bytes: &[u8]) -> Result<Self, Error> {
        let mut from = SessionReader::verified_with_header(bytes)?;
        let header = Header::read(&mut from)?;
        let mut table = Self::from_header(&header);
        for _ in 0..header.sessions {
            let session = read_session(&mut from, &header)?;
            table.append_restored(session)?;
        }
        if !from.is_empty() {
            return Err(format_error("there are bytes after the last session"));
        }
        Ok(table)
    }

    pub(super) fn from_header(header: &Header) -> Self {
        Self {
            clock: header.clock,
            incarnations: header.incarnations,
            limits_changed: header.limits_changed,
            ..Self::empty(header.limits)
        }
    }

    /// Validates a decoded session and appends it as the most recently used.
    pub(super) fn append_restored(&mut self, mut session: Session) -> Result<(), Error> {
        let previous = self.lru.newest().map(|slot| self.lru.get(slot).last_used);
        if previous.is_some_and(|previous| session.last_used < previous) {
            return Err(format_error("its sessions are in the wrong order"));
        }
        if self.lru.find(session.client()).is_some() {
            return Err(format_error("a client has two sessions"));
        }
        self.bytes += session.bytes();
        if self.bytes > self.limits.max_bytes {
            return Err(format_error("it has more bytes than its max_bytes allows"));
        }
        self.next_expiry = self.next_expiry.min(self.expiry(session.last_used));
        self.lru.last_stamp += 1;
        session.stamp = self.lru.last_stamp;
        self.lru.insert(session);
        Ok(())
    }
}
