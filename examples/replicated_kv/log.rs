//! A replica's persistent state: its ballot, a snapshot and the entries that follow it.
//!
//! The file is a sequence of records, each `length: u32 LE, checksum: 16 bytes, payload`.
//! Compaction replaces the file with one that starts with a snapshot record. Every other record is
//! a [`Write`] requested by Raft.
//!
//! Each record is durable before any message that depends on it is sent, and before the next record
//! is written. A crash can therefore tear only the last record, which was never acknowledged and is
//! truncated when the log is opened. Damage that precedes an intact record cannot come from a
//! crash. It is an error, because truncating there would lose acknowledged data.

use super::disk::Disk;
use noraft::{LogEntries, LogEntry, LogIndex, LogPosition, Term};
use onceflight::Fingerprint;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::marker::PhantomData;
use std::{fmt, io};

/// The term and index that uniquely identify an entry within a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub term: u64,
    pub index: u64,
}

/// A log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry<C> {
    /// The empty entry with which a leader starts its term.
    Term(u64),
    /// A command and the timestamp assigned by its leader.
    Command { now_ms: u64, command: C },
}

/// The state machine after applying all entries up to `position`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    pub position: Position,
    #[serde(with = "whole")]
    pub data: Vec<u8>,
}

/// Serializes a `Vec<u8>` as one byte string. The encoding equals the default one, but is much
/// faster than handling each byte separately.
mod whole {
    use serde::de::{Deserializer, Error, Visitor};
    use serde::ser::Serializer;
    use std::fmt;

    pub fn serialize<S: Serializer>(data: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(data)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        struct Bytes;

        impl Visitor<'_> for Bytes {
            type Value = Vec<u8>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_bytes<E: Error>(self, data: &[u8]) -> Result<Vec<u8>, E> {
                Ok(data.to_vec())
            }
        }

        from.deserialize_bytes(Bytes)
    }
}

/// The current term and this node's vote in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ballot {
    pub term: u64,
    pub voted_for: Option<u64>,
}

/// Entries that replace everything after `prev`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suffix<C> {
    pub prev: Position,
    pub entries: Vec<Entry<C>>,
}

/// One update to Raft's persistent state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write<C> {
    pub ballot: Ballot,
    pub suffix: Option<Suffix<C>>,
}

/// The state recovered from a log.
#[derive(Debug, PartialEq, Eq)]
pub struct Recovered<C> {
    pub ballot: Ballot,
    pub snapshot: Snapshot,
    /// The entries after the snapshot.
    pub entries: Vec<Entry<C>>,
    /// Number of bytes of a torn final record that were discarded.
    pub torn: usize,
}

/// A write-ahead log of commands `C` on a disk `D`.
pub struct Log<D, C> {
    disk: D,
    commands: PhantomData<C>,
}

/// Generic so that it can be serialized from references and deserialized into owned values.
#[derive(Serialize, Deserialize)]
enum Record<S, W> {
    Snapshot(S),
    Write(W),
}

impl<D: Disk, C: Clone + Serialize + DeserializeOwned> Log<D, C> {
    /// Recovers the log, truncating a torn final record.
    pub fn open(mut disk: D) -> io::Result<(Self, Recovered<C>)> {
        let bytes = disk.read()?;
        let mut found = Recovered {
            ballot: Ballot::default(),
            snapshot: Snapshot::default(),
            entries: Vec::new(),
            torn: 0,
        };
        let mut rest = bytes.as_slice();
        while let Some(payload) = next_record(&mut rest)? {
            found.replay(postcard::from_bytes(payload).map_err(|error| corrupt(&error))?)?;
        }
        if !rest.is_empty() {
            found.torn = rest.len();
            disk.replace(&bytes[..bytes.len() - rest.len()])?;
        }
        Ok((Self { disk, commands: PhantomData }, found))
    }

    /// Durably appends a record.
    pub fn append(&mut self, write: &Write<C>) -> io::Result<()> {
        self.disk.append(&record(&Record::<&Snapshot, _>::Write(write)))
    }

    /// Replaces the log with a snapshot and the state that follows it.
    pub fn compact(&mut self, snapshot: &Snapshot, write: &Write<C>) -> io::Result<()> {
        let mut bytes = record(&Record::<_, &Write<C>>::Snapshot(snapshot));
        bytes.extend(record(&Record::<&Snapshot, _>::Write(write)));
        self.disk.replace(&bytes)
    }
}

impl<C> Recovered<C> {
    fn replay(&mut self, record: Record<Snapshot, Write<C>>) -> io::Result<()> {
        match record {
            Record::Snapshot(snapshot) => (self.snapshot, self.entries) = (snapshot, Vec::new()),
            Record::Write(Write { ballot, suffix }) => {
                self.ballot = ballot;
                let Some(suffix) = suffix else { return Ok(()) };
                let kept = suffix.prev.index.checked_sub(self.snapshot.position.index);
                let kept = kept.and_then(|kept| usize::try_from(kept).ok());
                let kept = kept.filter(|&kept| kept <= self.entries.len());
                self.entries.truncate(kept.ok_or_else(|| corrupt(&"a gap"))?);
                self.entries.extend(suffix.entries);
            }
        }
        Ok(())
    }
}

fn record(content: &impl Serialize) -> Vec<u8> {
    let payload = postcard::to_vec(content).expect("memory to write into");
    let length = u32::try_from(payload.len()).expect("a record below 4 GiB");
    [&length.to_le_bytes(), checksum(&payload).as_bytes().as_slice(), &payload].concat()
}

/// Removes the next record from `rest` and returns its payload. Returns `None` if `rest` is empty
/// or torn.
fn next_record<'a>(rest: &mut &'a [u8]) -> io::Result<Option<&'a [u8]>> {
    if let Some((payload, tail)) = first_record(rest) {
        *rest = tail;
        return Ok(Some(payload));
    }
    // Anything that precedes an intact record was once durable, so it must be corrupt.
    let whole = |at| first_record(&rest[at..]).is_some();
    if (1..rest.len()).any(whole) { Err(corrupt(&"a record's checksum")) } else { Ok(None) }
}

fn first_record(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, bytes) = bytes.split_first_chunk::<4>()?;
    let (sum, bytes) = bytes.split_first_chunk::<16>()?;
    let (payload, tail) = bytes.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    (checksum(payload).as_bytes() == sum).then_some((payload, tail))
}

fn checksum(payload: &[u8]) -> Fingerprint {
    Fingerprint::of([payload])
}

fn corrupt(what: &dyn fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the log is corrupt: {what}"))
}

/// Converts entries to noraft's representation, which omits the commands.
pub fn raft_entries<C>(prev: Position, entries: &[Entry<C>]) -> LogEntries {
    let kinds = entries.iter().map(|entry| match entry {
        Entry::Term(term) => LogEntry::Term(Term::new(*term)),
        Entry::Command { .. } => LogEntry::Command,
    });
    LogEntries::from_iter(prev.into(), kinds)
}

impl From<Position> for LogPosition {
    fn from(position: Position) -> Self {
        Self { term: Term::new(position.term), index: LogIndex::new(position.index) }
    }
}

impl From<LogPosition> for Position {
    fn from(position: LogPosition) -> Self {
        Self { term: position.term.get(), index: position.index.get() }
    }
}
