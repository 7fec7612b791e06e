//! Stores a session table as rows in the application's database, so that it can be updated in the
//! same transaction as the application's state.
//!
//! There is one row for the table and one per session. Rows are opaque to the application and are
//! always written whole, including all of a session's replies. `codec` defines the parts:
//!
//! | Row | Contents |
//! |-|-|
//! | table | header, stamp range (exclusive start, inclusive end; 8 bytes each), checksum |
//! | session | stamp of the last use (8 bytes), session, checksum |
//!
//! A table restored from a snapshot does not know which rows an earlier table left in the database.
//! Each session row has a *stamp*, which is the value of a counter that increases with every use of
//! a session. Each table starts that counter at a random number, so the table's stamp range
//! identifies its own rows. [`SessionTable::load`] skips all other rows, and the next save deletes
//! them.

use super::SessionTable;
use super::client::Session;
use super::codec::{
    Header, MAX_COUNTER, SessionReader, append_checksum, format_error, read_session, write_session,
};
use super::lru::ClientSlot;
use super::name::Name;
use crate::error::Error;

/// A destination for the rows of a [`SessionTable`], typically a transaction on your database.
///
/// ```
/// use onceflight::session::Save;
/// use onceflight::{Error, SessionTable};
/// use std::collections::BTreeMap;
///
/// /// Stands in for two tables in your database.
/// #[derive(Default)]
/// struct Rows {
///     table: Vec<u8>,
///     sessions: BTreeMap<Vec<u8>, Vec<u8>>,
/// }
///
/// impl Save for Rows {
///     type Error = Error;
///
///     fn put_table(&mut self, row: &[u8]) -> Result<(), Error> {
///         self.table = row.to_vec();
///         Ok(())
///     }
///
///     fn put_session(&mut self, client: &[u8], row: &[u8]) -> Result<(), Error> {
///         self.sessions.insert(client.to_vec(), row.to_vec());
///         Ok(())
///     }
///
///     fn delete_session(&mut self, client: &[u8]) -> Result<(), Error> {
///         self.sessions.remove(client);
///         Ok(())
///     }
/// }
///
/// let mut rows = Rows::default();
/// let mut sessions = SessionTable::builder().build()?;
/// sessions.register("client", "a nonce", 1_000)?;
/// sessions.save(&mut rows)?;
/// assert_eq!(SessionTable::load(&rows.table, rows.sessions.values())?.len(), 1);
/// # Ok::<(), onceflight::Error>(())
/// ```
pub trait Save {
    /// The error type of your database. It must also be able to represent the table's errors.
    type Error: From<Error>;

    /// Deletes all rows. If a table was not loaded from rows, its first save begins with this call,
    /// because any existing rows belong to an earlier table.
    ///
    /// The default implementation does nothing. [`SessionTable::load`] then ignores such rows, and
    /// the next save deletes them.
    ///
    /// # Errors
    /// The rows can't be deleted.
    fn delete_all(&mut self) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Inserts or replaces the table's own row.
    ///
    /// # Errors
    /// The row can't be written.
    fn put_table(&mut self, row: &[u8]) -> Result<(), Self::Error>;

    /// Inserts or replaces the row of a client's session.
    ///
    /// # Errors
    /// The row can't be written.
    fn put_session(&mut self, client: &[u8], row: &[u8]) -> Result<(), Self::Error>;

    /// Deletes the row of a client's session, if there is one.
    ///
    /// # Errors
    /// The row can't be deleted.
    fn delete_session(&mut self, client: &[u8]) -> Result<(), Self::Error>;
}

/// The stamp range that identifies a table's rows.
struct Stamps {
    base_stamp: u64,
    /// The end of the range. It is `None` for a table row without a range, and all session rows
    /// then belong to the table.
    last: Option<u64>,
}

enum Row {
    Current(u64, Session),
    /// A row left behind by an earlier table.
    Earlier(Name),
}

fn read_table(row: &[u8]) -> Result<(Header, Stamps), Error> {
    let mut from = SessionReader::verified_with_header(row)?;
    let header = Header::read(&mut from)?;
    if from.is_empty() {
        return Ok((header, Stamps { base_stamp: 0, last: None }));
    }
    let base_stamp = from.u64()?;
    let last = from.u64()?;
    if base_stamp > last || last >= MAX_COUNTER || !from.is_empty() {
        return Err(format_error("the table's row has impossible stamps"));
    }
    Ok((header, Stamps { base_stamp, last: Some(last) }))
}

/// If a session's stamp exceeds the table's range by less than this distance, the session belongs
/// to the same table, and the table row is outdated. The random stamps of another table are almost
/// certainly farther away.
const SAME_TABLE_DISTANCE: u64 = 1 << 40;

fn read_row(row: &[u8], header: &Header, stamps: &Stamps) -> Result<Row, Error> {
    let mut from = SessionReader::verified(row, "the row of a session")?;
    let stamp = from.u64()?;
    if stamps.last.is_some_and(|last| stamp > last && stamp - last < SAME_TABLE_DISTANCE) {
        return Err(format_error(
            "the table's own row is older than those of its sessions; keep it in a table of its own, since a SQL key may be NULL more than once",
        ));
    }
    if stamps.last.is_some_and(|last| stamp <= stamps.base_stamp || stamp > last) {
        return Ok(Row::Earlier(Name::new(from.name()?)));
    }
    let session = read_session(&mut from, header)?;
    if !from.is_empty() {
        return Err(format_error("a session's row has bytes after the session"));
    }
    Ok(Row::Current(stamp, session))
}

/// Buffers the rows of a save so that they can be written to the database later.
#[derive(Default)]
pub(crate) struct SavedRows {
    pub replace_all: bool,
    pub rows: Vec<SavedRow>,
}

pub(crate) enum SavedRow {
    Table(Box<[u8]>),
    Session(Name, Box<[u8]>),
    Deleted(Name),
}

impl SavedRows {
    pub fn write_to<S: Save>(&self, to: &mut S) -> Result<(), S::Error> {
        if self.replace_all {
            to.delete_all()?;
        }
        for row in &self.rows {
            match row {
                SavedRow::Table(row) => to.put_table(row)?,
                SavedRow::Session(client, row) => to.put_session(client.get(), row)?,
                SavedRow::Deleted(client) => to.delete_session(client.get())?,
            }
        }
        Ok(())
    }
}

impl Save for SavedRows {
    type Error = Error;

    fn delete_all(&mut self) -> Result<(), Error> {
        self.replace_all = true;
        Ok(())
    }

    fn put_table(&mut self, row: &[u8]) -> Result<(), Error> {
        self.rows.push(SavedRow::Table(row.into()));
        Ok(())
    }

    fn put_session(&mut self, client: &[u8], row: &[u8]) -> Result<(), Error> {
        self.rows.push(SavedRow::Session(Name::new(client), row.into()));
        Ok(())
    }

    fn delete_session(&mut self, client: &[u8]) -> Result<(), Error> {
        self.rows.push(SavedRow::Deleted(Name::new(client)));
        Ok(())
    }
}

/// The changes since the last save.
#[derive(Default)]
pub(super) struct SessionChanges {
    /// The slots that have changed. Some may have become vacant since.
    slots: Vec<ClientSlot>,
    dirty: Vec<bool>,
    removed: Vec<Name>,
    /// Whether the rows in the database belong to an earlier table.
    replaces_all: bool,
    /// Whether a client has acknowledged replies since the last save.
    pub floor_raised: bool,
}

impl SessionChanges {
    #[inline]
    pub fn mark_changed(&mut self, slot: ClientSlot) {
        let at = slot as usize;
        if at >= self.dirty.len() {
            self.dirty.resize(at + 1, false);
        }
        if !std::mem::replace(&mut self.dirty[at], true) {
            self.slots.push(slot);
        }
    }

    pub fn mark_removed(&mut self, client: Name) {
        self.removed.push(client);
    }

    pub fn has_removed(&self) -> bool {
        !self.removed.is_empty()
    }

    fn clear(&mut self) {
        for slot in self.slots.drain(..) {
            self.dirty[slot as usize] = false;
        }
        self.removed.clear();
        self.replaces_all = false;
        self.floor_raised = false;
    }
}

impl SessionTable {
    /// Writes the rows that have changed since the last save. The first save writes all rows,
    /// except after [`load`](Self::load).
    ///
    /// Call this in the transaction that changes your state. If that transaction does not commit,
    /// reload the table, because the table then has changes that the database lacks.
    ///
    /// # Errors
    /// - Any error from `to`. The next save writes the same rows again.
    /// - [`Invalid`](crate::ErrorKind::Invalid): a request is still in progress.
    pub fn save<S: Save>(&mut self, to: &mut S) -> Result<(), S::Error> {
        self.check_no_open_request()?;
        let changes = self.changes.get_or_insert_with(|| {
            let mut all = SessionChanges { replaces_all: true, ..SessionChanges::default() };
            self.lru.slots().for_each(|slot| all.mark_changed(slot));
            all
        });
        if changes.replaces_all {
            to.delete_all()?;
        }
        for client in &changes.removed {
            // If the client has a new session, its row is overwritten below.
            if self.lru.find(client.get()).is_none() {
                to.delete_session(client.get())?;
            }
        }
        let mut row = Vec::new();
        for &slot in &changes.slots {
            let Some(session) = self.lru.try_get(slot) else { continue };
            row.clear();
            row.extend_from_slice(&session.stamp.to_le_bytes());
            write_session(session, &mut row);
            row = append_checksum(row);
            to.put_session(session.client(), &row)?;
        }
        row.clear();
        // The count includes expired sessions that have not been removed, because they still have
        // rows.
        let sessions = u32::try_from(self.lru.len()).unwrap_or(u32::MAX);
        Header { sessions, ..self.header() }.write(&mut row);
        for stamp in [self.lru.base_stamp, self.lru.last_stamp] {
            row.extend_from_slice(&stamp.to_le_bytes());
        }
        to.put_table(&append_checksum(row))?;
        if let Some(changes) = &mut self.changes {
            changes.clear();
        }
        Ok(())
    }

    /// Loads a table from its own row and the rows of all its sessions, in any order.
    ///
    /// # Errors
    /// [`Format`](crate::ErrorKind::Format): a row is corrupt, missing, unexpected or from a newer
    /// version.
    pub fn load<R: AsRef<[u8]>>(
        table: &[u8],
        sessions: impl IntoIterator<Item = R>,
    ) -> Result<Self, Error> {
        let (header, stamps) = read_table(table)?;
        let mut found = Vec::new();
        let mut changes = SessionChanges::default();
        for row in sessions {
            match read_row(row.as_ref(), &header, &stamps)? {
                Row::Current(stamp, session) => found.push((stamp, session)),
                Row::Earlier(client) => changes.mark_removed(client),
            }
        }
        if found.len() != header.sessions as usize {
            return Err(format_error(format!(
                "there are {} rows of sessions, but the table has {}; they weren't saved together",
                found.len(),
                header.sessions
            )));
        }
        let mut table = Self::from_header(&header);
        (table.lru.base_stamp, table.lru.last_stamp) = (stamps.base_stamp, stamps.base_stamp);
        table.append_rows(found, stamps.last.unwrap_or(0))?;
        table.changes = Some(changes);
        Ok(table)
    }

    /// Appends sessions in stamp order. Each of them must have been used more recently than every
    /// session that is already in the table. `last` is the end of the stamp range in the table row.
    fn append_rows(&mut self, mut rows: Vec<(u64, Session)>, last: u64) -> Result<(), Error> {
        rows.sort_by_key(|(stamp, _)| *stamp);
        for (stamp, session) in rows {
            self.append_restored(session)?;
            self.restore_stamp(stamp)?;
        }
        self.lru.last_stamp = self.lru.last_stamp.max(last);
        Ok(())
    }

    /// Restores the newest session's stamp from its row, so that the session remains correctly
    /// ordered relative to rows that are not rewritten.
    fn restore_stamp(&mut self, stamp: u64) -> Result<(), Error> {
        let Some(slot) = self.lru.newest() else { return Ok(()) };
        if stamp < self.lru.last_stamp {
            return Err(format_error("two rows have the same stamp"));
        }
        if stamp >= MAX_COUNTER {
            return Err(format_error("the number of uses is impossible"));
        }
        self.lru.last_stamp = stamp;
        self.lru.get_mut(slot).stamp = stamp;
        Ok(())
    }
}

/// A client name and its current row in the database, or `None` if the row was deleted.
pub(super) type ClientRow = (Vec<u8>, Option<Vec<u8>>);

impl SessionTable {
    /// Applies the changes that other processes have saved since this table last matched the
    /// database. `rows` must cover every client whose row has changed. Returns `false` if the table
    /// has to be reloaded instead.
    ///
    /// The only unsaved local changes at this point are uses of existing sessions. Those uses are
    /// preserved, and the sessions concerned become the most recently used.
    pub(super) fn catch_up(&mut self, table: &[u8], rows: Vec<ClientRow>) -> Result<bool, Error> {
        let (header, stamps) = read_table(table)?;
        let Some(changes) = self.changes.as_mut().filter(|changes| !changes.has_removed()) else {
            return Ok(false);
        };
        let Some(last) = stamps.last else { return Ok(false) };
        if stamps.base_stamp != self.lru.base_stamp || header.limits != self.limits {
            return Ok(false);
        }
        let unsaved = changes.slots.clone();
        let floor_raised = changes.floor_raised;
        changes.clear();
        let mut found = Vec::new();
        for (client, row) in rows {
            if let Some(slot) = self.lru.find(&client) {
                self.bytes -= self.lru.remove(slot).bytes();
            }
            if let Some(row) = row {
                let Row::Current(stamp, session) = read_row(&row, &header, &stamps)? else {
                    return Ok(false);
                };
                found.push((stamp, session));
            }
        }
        let mut used_here = Vec::new();
        for slot in unsaved {
            if self.lru.try_get(slot).is_some() {
                used_here.push(self.lru.remove(slot));
            }
        }
        self.clock = self.clock.max(header.clock);
        self.incarnations = header.incarnations;
        self.limits_changed = header.limits_changed;
        self.lru.last_stamp =
            self.lru.newest().map_or(stamps.base_stamp, |slot| self.lru.get(slot).stamp);
        self.append_rows(found, last)?;
        used_here.sort_by_key(|session| session.stamp);
        for session in used_here {
            let slot = self.lru.insert(session);
            self.touch(slot);
        }
        if let Some(changes) = &mut self.changes {
            changes.floor_raised = floor_raised;
        }
        Ok(self.lru.len() == header.sessions as usize)
    }
}
