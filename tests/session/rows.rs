//! Saving a table to database rows and loading it again.

use std::collections::BTreeMap;

use onceflight::ErrorKind::{self, Format, Store};
use onceflight::session::{Save, SessionRequest};
use onceflight::{Error, SessionTable};

use crate::forged::with_checksum;
use crate::support::{A, B, Calls, kind, table, untagged, with};

/// An in-memory database that counts writes and can be made to fail.
#[derive(Clone, Default)]
pub struct Rows {
    pub table: Vec<u8>,
    pub sessions: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Number of session rows written or deleted since the last reset.
    pub writes: usize,
    /// Number of writes that succeed before one fails.
    pub good: Option<usize>,
    /// Whether `delete_all` is implemented.
    pub deletes: bool,
}

impl Rows {
    pub fn load(&self) -> Result<SessionTable, Error> {
        SessionTable::load(&self.table, self.sessions.values())
    }

    fn write(&mut self) -> Result<(), Failed> {
        match &mut self.good {
            Some(0) => Err(Failed(ErrorKind::Store)),
            Some(good) => {
                *good -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }
}

/// The database's error type.
#[derive(Debug)]
pub struct Failed(pub ErrorKind);

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Self(error.kind())
    }
}

impl Save for Rows {
    type Error = Failed;

    fn delete_all(&mut self) -> Result<(), Failed> {
        if self.deletes {
            self.table.clear();
            self.sessions.clear();
        }
        Ok(())
    }

    fn put_table(&mut self, row: &[u8]) -> Result<(), Failed> {
        self.write()?;
        self.table = row.into();
        Ok(())
    }

    fn put_session(&mut self, client: &[u8], row: &[u8]) -> Result<(), Failed> {
        self.write()?;
        self.writes += 1;
        self.sessions.insert(client.into(), row.into());
        Ok(())
    }

    fn delete_session(&mut self, client: &[u8]) -> Result<(), Failed> {
        self.write()?;
        self.writes += 1;
        self.sessions.remove(client);
        Ok(())
    }
}

/// Saves the table and returns the number of session rows written or deleted.
fn writes(table: &mut SessionTable, rows: &mut Rows) -> usize {
    rows.writes = 0;
    table.save(rows).unwrap();
    rows.writes
}

#[test]
fn saved_table_loads_identically() {
    let (mut table, mut rows) = (table(), Rows::default());
    table.lead(&SessionRequest::implicit(A, 1).digest([1; 16]), b"one");
    let incarnation = table.open_session(B);
    table.lead(&SessionRequest::new(B, incarnation, 3), b"three");
    table.keep_alive(A, 0, 70).unwrap();
    table.save(&mut rows).unwrap();
    assert_eq!(table.bytes(), rows.load().unwrap().bytes());
    // The order of the rows does not matter.
    let backwards = SessionTable::load(&rows.table, rows.sessions.values().rev()).unwrap();
    assert_eq!(table.bytes(), backwards.bytes());
}

/// The first save writes every row. Later saves write the table row and the changed sessions.
#[test]
fn save_writes_only_changed_rows() {
    let (mut table, mut rows) = (untagged(&table()), Rows::default());
    for client in 0_u32..100 {
        table.open_session(&client.to_le_bytes());
    }
    assert_eq!(100, writes(&mut table, &mut rows));
    assert_eq!(0, writes(&mut table, &mut rows));
    let name = 7_u32.to_le_bytes();
    table.lead(&SessionRequest::new(&name, 8, 1), b"");
    table.lead(&SessionRequest::new(&name, 8, 2), b"");
    assert_eq!(1, writes(&mut table, &mut rows));
    table.unregister(name).unwrap();
    assert_eq!(1, writes(&mut table, &mut rows));
    // A session that is removed and recreated takes one write.
    table.unregister(8_u32.to_le_bytes()).unwrap();
    table.open_session(&8_u32.to_le_bytes());
    // A session that is created and removed takes one redundant deletion.
    table.open_session(b"mayfly");
    table.unregister("mayfly").unwrap();
    assert_eq!(2, writes(&mut table, &mut rows));
    // A rejected request changes its session, but a peek does not.
    table.rejection(&SessionRequest::new(&9_u32.to_le_bytes(), 10, 99));
    let _ = table.peek(10_u32.to_le_bytes(), 11, 1);
    assert_eq!(1, writes(&mut table, &mut rows));
    assert_eq!(table.bytes(), rows.load().unwrap().bytes());
}

/// The log time is in the table row, so it is saved even if no session has changed.
#[test]
fn time_and_registration_count_are_saved() {
    let (mut table, mut rows) = (table(), Rows::default());
    table.open_session(A);
    table.unregister(A).unwrap();
    table.expire(55).unwrap();
    table.save(&mut rows).unwrap();
    let mut loaded = rows.load().unwrap();
    assert_eq!((55, table.open_session(A)), (loaded.now_ms(), loaded.open_session(A)));
}

#[test]
fn loaded_table_saves_only_new_changes() {
    let (mut table, mut rows) = (untagged(&table()), Rows::default());
    // Use each session several times, so that stamps differ from positions in the LRU order.
    for _ in 0..3 {
        for client in 0_u32..10 {
            table.open_session(&client.to_le_bytes());
        }
    }
    table.save(&mut rows).unwrap();
    let mut loaded = rows.load().unwrap();
    assert_eq!(0, writes(&mut loaded, &mut rows));
    // Use the sessions in an order that differs from the order of their names.
    for client in [3_u32, 1, 8] {
        loaded.keep_alive(client.to_le_bytes(), u64::from(client) + 1, 5).unwrap();
        assert_eq!(1, writes(&mut loaded, &mut rows));
    }
    let again = rows.load().unwrap();
    assert_eq!(loaded.bytes(), again.bytes());
    assert_eq!(loaded.names(), again.names());
}

#[test]
fn restored_table_saves_all_rows() {
    let (mut table, mut rows) = (table(), Rows::default());
    table.open_session(A);
    table.open_session(B);
    table.save(&mut rows).unwrap();
    let mut restored = SessionTable::restore(&table.bytes()).unwrap();
    assert_eq!(2, writes(&mut restored, &mut rows));
}

/// Covers unregistration, expiry, and eviction by count and by size.
#[test]
fn removed_sessions_lose_their_rows() {
    let check = |remove: fn(&mut SessionTable)| {
        let mut table = untagged(&with(|builder| {
            builder.timeout_ms(100).max_sessions(2).max_session_bytes(3).max_bytes(3)
        }));
        let mut rows = Rows::default();
        table.lead(&SessionRequest::implicit(A, 1), b"1");
        table.register(B, "n", 50).unwrap();
        table.save(&mut rows).unwrap();
        remove(&mut table);
        table.save(&mut rows).unwrap();
        assert_eq!(table.bytes(), rows.load().unwrap().bytes());
        assert!(!rows.sessions.contains_key(A));
    };
    check(|table| table.unregister(A).unwrap());
    check(|table| assert_eq!(1, table.expire(149).unwrap()));
    check(|table| assert_eq!(3, table.register(b"c", "n", 50).unwrap()));
    check(|table| table.lead(&SessionRequest::new(B, 2, 1), b"333"));
}

/// Whichever write fails, the next save must write all outstanding changes.
#[test]
fn failed_save_is_completed_by_next() {
    let full = 2 + 3 + 1;
    for good in 0..full {
        let (mut table, mut rows) = (table(), Rows::default());
        for client in [A, B, b"c", b"d", b"e"] {
            table.open_session(client);
        }
        table.save(&mut rows).unwrap();
        table.unregister(A).unwrap();
        table.unregister(B).unwrap();
        for client in [b"c", b"d", b"f"] {
            table.register(client, "another", 9).unwrap();
        }
        rows.good = Some(good);
        assert_eq!(Store, table.save(&mut rows).unwrap_err().0);
        rows.good = None;
        table.save(&mut rows).unwrap();
        assert_eq!(table.bytes(), rows.load().unwrap().bytes());
        assert_eq!(4, rows.sessions.len());
    }
}

#[test]
fn failed_first_save_is_completed_by_next() {
    let (mut table, mut rows) = (table(), Rows { good: Some(1), ..Rows::default() });
    table.open_session(A);
    table.open_session(B);
    table.save(&mut rows).unwrap_err();
    table.unregister(A).unwrap();
    rows.good = None;
    table.save(&mut rows).unwrap();
    assert_eq!(table.bytes(), rows.load().unwrap().bytes());
}

/// Rows from another point in time, client or table cannot have been saved together.
#[test]
fn inconsistent_rows_are_rejected() {
    let (mut table, mut rows) = (table(), Rows::default());
    table.lead(&SessionRequest::implicit(A, 1), b"one");
    let incarnation = table.open_session(B);
    table.expire(60).unwrap();
    table.keep_alive(B, incarnation, 60).unwrap();
    table.save(&mut rows).unwrap();
    let loads = |corrupt: &dyn Fn(&mut Rows)| {
        let mut rows = rows.clone();
        corrupt(&mut rows);
        rows.load().map(drop).map_err(|error| error.kind())
    };
    let a = || rows.sessions[A].clone();
    assert_eq!(Ok(()), loads(&|_| ()));
    assert_eq!(Err(Format), loads(&|rows| drop(rows.sessions.remove(A))), "one is missing");
    assert_eq!(
        Err(Format),
        loads(&|rows| drop(rows.sessions.insert(b"c".into(), a()))),
        "one too many"
    );
    assert_eq!(Err(Format), loads(&|rows| drop(rows.sessions.insert(B.into(), a()))), "one twice");
    assert_eq!(Err(Format), loads(&|rows| rows.sessions.get_mut(A).unwrap()[20] ^= 1));
    assert_eq!(Err(Format), loads(&|rows| rows.sessions.get_mut(A).unwrap().truncate(30)));
    assert_eq!(Err(Format), loads(&|rows| *rows.sessions.get_mut(A).unwrap() = vec![]));
    assert_eq!(Err(Format), loads(&|rows| rows.table = vec![]));
    assert_eq!(Err(Format), loads(&|rows| rows.table[70] ^= 1));
    assert_eq!(Err(Format), loads(&|rows| rows.table = a()), "a session's for the table's");
    let header = || rows.table.clone();
    assert_eq!(Err(Format), loads(&|rows| drop(rows.sessions.insert(A.into(), header()))));
    // Rows with valid checksums: trailing bytes, a duplicate stamp and stamps out of range.
    let forged = |change: fn(&mut Vec<u8>)| {
        let mut row = a();
        row.truncate(row.len() - 8);
        change(&mut row);
        with_checksum(row)
    };
    let stamped = |stamp: u64| {
        let mut row = rows.sessions[B].clone();
        row.truncate(row.len() - 8);
        row[..8].copy_from_slice(&stamp.to_le_bytes());
        with_checksum(row)
    };
    let stamp_of_a = u64::from_le_bytes(a()[..8].try_into().unwrap());
    assert_eq!(
        Err(Format),
        loads(&|rows| drop(rows.sessions.insert(A.into(), forged(|row| row.push(0)))))
    );
    assert_eq!(
        Err(Format),
        loads(&|rows| drop(rows.sessions.insert(B.into(), stamped(stamp_of_a))))
    );
    assert_eq!(Err(Format), loads(&|rows| drop(rows.sessions.insert(B.into(), stamped(0)))));
    assert_eq!(Err(Format), loads(&|rows| drop(rows.sessions.insert(B.into(), stamped(1 << 62)))));
}

/// The stamp of the next use would overflow.
#[test]
fn overflowing_stamp_is_rejected() {
    let (mut table, mut rows) = (table(), Rows::default());
    table.open_session(A);
    table.save(&mut rows).unwrap();
    let row = rows.sessions.get_mut(A).unwrap();
    row.truncate(row.len() - 8);
    row[..8].copy_from_slice(&u64::MAX.to_le_bytes());
    *row = with_checksum(std::mem::take(row));
    assert_eq!(Format, kind(rows.load()));
    // A stored table row may have no stamp range.
    rows.table.truncate(rows.table.len() - 8 - 2 * 8);
    rows.table = with_checksum(std::mem::take(&mut rows.table));
    assert_eq!(Format, kind(rows.load()));
}

#[test]
fn rows_and_snapshots_are_not_interchangeable() {
    let (mut table, mut rows) = (table(), Rows::default());
    table.open_session(A);
    table.save(&mut rows).unwrap();
    assert_eq!(Format, kind(SessionTable::restore(&rows.table)));
    assert_eq!(Format, kind(SessionTable::restore(&rows.sessions[A])));
    let none: [&[u8]; 0] = [];
    assert_eq!(Format, kind(SessionTable::load(&table.bytes(), none)));
}

/// SQL allows duplicate NULL keys, so an application may load an outdated table row. Accepting it
/// would silently drop sessions and execute their requests again.
#[test]
fn outdated_table_row_is_rejected() {
    let (mut table, mut rows) = (table(), Rows::default());
    table.open_session(A);
    table.save(&mut rows).unwrap();
    let old = rows.table.clone();
    table.open_session(B);
    table.save(&mut rows).unwrap();
    assert_eq!(2, rows.load().unwrap().len());
    rows.table = old;
    let rejected = rows.load().map(drop).unwrap_err();
    assert!(rejected.to_string().contains("a table of its own"), "{rejected}");
}

/// A replica that installs a snapshot does not know which rows it saved before. Loading must yield
/// exactly the snapshot's sessions whether or not the database implements `delete_all`.
#[test]
fn rows_of_earlier_table_are_skipped_and_deleted() {
    for deletes in [true, false] {
        let mut rows = Rows { deletes, ..Rows::default() };
        let mut leader = table();
        for client in [A, B, b"c"] {
            leader.open_session(client);
        }
        let mut replica = SessionTable::restore(&leader.bytes()).unwrap();
        replica.save(&mut rows).unwrap();
        leader.unregister(A).unwrap();
        leader.unregister(b"c").unwrap();
        leader.open_session(b"d");
        replica = SessionTable::restore(&leader.bytes()).unwrap();
        replica.save(&mut rows).unwrap();
        assert_eq!(if deletes { 2 } else { 4 }, rows.sessions.len());

        let mut loaded = rows.load().unwrap();
        assert_eq!(leader.bytes(), loaded.bytes());
        // A client that registers again keeps its new row.
        loaded.open_session(b"c");
        loaded.save(&mut rows).unwrap();
        assert_eq!(3, rows.sessions.len());
        assert_eq!(loaded.bytes(), rows.load().unwrap().bytes());
    }
}
