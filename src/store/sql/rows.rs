//! Row decoding. A statement returns the same columns in the same order in every database.
//!
//! Every value is validated, because other programs can write to the table and storage can be
//! corrupted.

use std::time::Duration;

use super::SqlParam;
use crate::error::Error;
use crate::store::{Held, Record, RecordId, RecordKey, RecordState, Response, Token, Undecided};

/// A row as returned by a database driver.
pub(in crate::store) trait SqlRow {
    /// Returns `None` if the column is missing or is not an integer, bytes or NULL.
    fn cell(&self, at: usize) -> Option<SqlParam<'_>>;
}

/// The lead that owns a record.
pub(in crate::store) struct RecordOwner {
    pub held: Held,
    pub attempt: u32,
    pub state: RecordState,
}

/// Decodes a row of `Look`: token, epoch, state, attempt.
pub(in crate::store) fn owner(row: &impl SqlRow, id: RecordId) -> Result<RecordOwner, Error> {
    let cells = Cells { row, id };
    let held = Held { token: cells.token(0)?, epoch: cells.number(1)? };
    Ok(RecordOwner { held, state: cells.state(2)?, attempt: cells.number(3)? })
}

/// Decodes a row of `List`: ID, scope, key, state, fingerprint, epoch, attempt, remaining lease,
/// remaining TTL, status, body, checkpoint.
pub(in crate::store) fn list_entry(row: &impl SqlRow) -> Result<Record, Error> {
    let (cells, key) = cells_and_key(row)?;
    let state = cells.state(3)?;
    if key.id() != cells.id {
        return Err(corrupt(cells.id));
    }
    Ok(Record {
        key,
        state,
        fingerprint: cells.optional_bytes(4)?.map(Into::into),
        epoch: cells.number(5)?,
        attempt: cells.number(6)?,
        lease_left: cells.duration(7)?.filter(|_| state == RecordState::InProgress),
        expires_in: cells.duration(8)?,
        response: None,
        checkpoint: cells.optional_bytes(11)?.map(Into::into),
    })
}

/// Decodes a row of `ReadWithoutPayload`, which has the columns of `List`.
pub(in crate::store) fn read_without_payload(
    row: &impl SqlRow,
    key: &RecordKey,
) -> Result<Record, Error> {
    let record = list_entry(row)?;
    key.check(record.key.scope(), record.key.key())?;
    Ok(record)
}

/// Decodes a row of `Read`, which has the columns of `List`.
pub(in crate::store) fn read(row: &impl SqlRow, key: &RecordKey) -> Result<Record, Error> {
    let mut record = read_without_payload(row, key)?;
    let cells = Cells { row, id: key.id() };
    if record.state == RecordState::Completed {
        record.response = Some(Response::new(cells.number(9)?, cells.bytes(10)?));
    }
    Ok(record)
}

/// Decodes a row of `Undecided`: ID, scope, key, attempt, time without a leader, checkpoint.
pub(in crate::store) fn undecided(row: &impl SqlRow) -> Result<Undecided, Error> {
    let (cells, key) = cells_and_key(row)?;
    let note = note(&key, cells.optional_bytes(5)?);
    Ok(Undecided { note, ..Undecided::new(key, cells.number(3)?, cells.duration(4)?) })
}

/// Returns the note that Python's `@once` stores with a lead for operators to read. The note is the
/// lead's checkpoint without the first byte. See `caller/leads.rs`.
fn note(key: &RecordKey, checkpoint: Option<&[u8]>) -> Option<String> {
    let has_notes = matches!(key.scope(), b"onceflight: requests" | b"onceflight: routes");
    let note = checkpoint?.get(1..).filter(|note| has_notes && !note.is_empty())?;
    Some(String::from_utf8_lossy(note).into())
}

/// Decodes the leading ID, scope and key columns of a row.
fn cells_and_key<R: SqlRow>(row: &R) -> Result<(Cells<'_, R>, RecordKey), Error> {
    let cells = Cells { row, id: id_at(row, 0)? };
    let key = RecordKey::new(cells.bytes(1)?, cells.bytes(2)?)?;
    Ok((cells, key))
}

/// Decodes the record ID in column `at`.
pub(in crate::store) fn id_at(row: &impl SqlRow, at: usize) -> Result<RecordId, Error> {
    match row.cell(at) {
        Some(SqlParam::Bytes(id)) if id.len() == 16 => {
            Ok(RecordId(id.try_into().expect("16 bytes")))
        }
        _ => Err(Error::store(
            "a record's id doesn't have 16 bytes, so the record is corrupt; delete it from onceflight_records",
        )),
    }
}

/// Typed access to the columns of a record. An invalid value causes an error that names the record.
pub(in crate::store) struct Cells<'a, R> {
    pub row: &'a R,
    pub id: RecordId,
}

impl<'a, R: SqlRow> Cells<'a, R> {
    pub fn optional_bytes(&self, at: usize) -> Result<Option<&'a [u8]>, Error> {
        match self.row.cell(at) {
            Some(SqlParam::Null) => Ok(None),
            Some(SqlParam::Bytes(bytes)) => Ok(Some(bytes)),
            Some(SqlParam::Int(_)) | None => Err(corrupt(self.id)),
        }
    }

    pub fn bytes(&self, at: usize) -> Result<&'a [u8], Error> {
        self.optional_bytes(at)?.ok_or_else(|| corrupt(self.id))
    }

    pub fn token(&self, at: usize) -> Result<Token, Error> {
        self.bytes(at)?.try_into().map(Token).map_err(|_| corrupt(self.id))
    }

    pub fn optional_number(&self, at: usize) -> Result<Option<i64>, Error> {
        let number = match self.row.cell(at) {
            Some(SqlParam::Null) => return Ok(None),
            Some(SqlParam::Int(number)) => Some(number),
            // Some drivers return every value as text.
            Some(SqlParam::Bytes(b"t")) => Some(1),
            Some(SqlParam::Bytes(b"f")) => Some(0),
            Some(SqlParam::Bytes(digits)) => {
                str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok())
            }
            None => None,
        };
        number.map(Some).ok_or_else(|| corrupt(self.id))
    }

    pub fn number<T: TryFrom<i64>>(&self, at: usize) -> Result<T, Error> {
        let number = self.optional_number(at)?.and_then(|number| T::try_from(number).ok());
        number.ok_or_else(|| corrupt(self.id))
    }

    pub fn flag(&self, at: usize) -> Result<bool, Error> {
        Ok(self.number::<i64>(at)? != 0)
    }

    pub fn state(&self, at: usize) -> Result<RecordState, Error> {
        match self.number(at)? {
            1_u8 => Ok(RecordState::InProgress),
            2 => Ok(RecordState::Completed),
            3 => Ok(RecordState::Released),
            _ => Err(corrupt(self.id)),
        }
    }

    /// Decodes a duration in microseconds. Negative values become zero.
    pub fn duration(&self, at: usize) -> Result<Option<Duration>, Error> {
        let micros = self.optional_number(at)?;
        Ok(micros.map(|micros| Duration::from_micros(micros.try_into().unwrap_or(0))))
    }
}

pub(super) fn corrupt(id: RecordId) -> Error {
    Error::store(format!(
        "record {id} is corrupt, or was changed by another program; check what its request did, then evict the record"
    ))
}
