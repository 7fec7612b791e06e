//! What rows say. A row that can't be what it must be is an error that names the record.

use std::time::Duration;

use crate::error::Error;
use crate::store::{Held, Record, RecordId, RecordKey, RecordState, Response, Token, Undecided};

/// A row of an answer. `None`: NULL. Any other column than is asked for is [`corrupt`].
pub(in crate::store) trait SqlRow {
    fn some_bytes(&self, column: &str, id: RecordId) -> Result<Option<&[u8]>, Error>;

    /// A truth value, too.
    fn some_number(&self, column: &str, id: RecordId) -> Result<Option<i64>, Error>;

    /// How long it is until then: nothing if that has passed, and `None` if it never comes.
    fn left(&self, column: &str, id: RecordId) -> Result<Option<Duration>, Error>;
}

fn bytes<'a>(row: &'a impl SqlRow, column: &str, id: RecordId) -> Result<&'a [u8], Error> {
    row.some_bytes(column, id)?.ok_or_else(|| corrupt(id))
}

fn number<T: TryFrom<i64>>(row: &impl SqlRow, column: &str, id: RecordId) -> Result<T, Error> {
    let number = row.some_number(column, id)?.and_then(|number| T::try_from(number).ok());
    number.ok_or_else(|| corrupt(id))
}

/// Who leads a record.
pub(in crate::store) struct SqlFound {
    pub held: Held,
    pub attempt: u32,
    pub state: RecordState,
}

pub(in crate::store) fn looked(id: RecordId, row: &impl SqlRow) -> Result<SqlFound, Error> {
    let token = <[u8; 16]>::try_from(bytes(row, "token", id)?).map_err(|_| corrupt(id))?;
    Ok(SqlFound {
        held: Held { token: Token(token), epoch: epoch(row, id)? },
        attempt: number(row, "attempt", id)?,
        state: state(row, id)?,
    })
}

pub(in crate::store) fn epoch(row: &impl SqlRow, id: RecordId) -> Result<u64, Error> {
    number(row, "epoch", id)
}

fn state(row: &impl SqlRow, id: RecordId) -> Result<RecordState, Error> {
    match number(row, "state", id)? {
        1_u8 => Ok(RecordState::InProgress),
        2 => Ok(RecordState::Completed),
        3 => Ok(RecordState::Released),
        _ => Err(corrupt(id)),
    }
}

/// A record, if it hasn't expired.
pub(super) fn record(row: &impl SqlRow) -> Result<Option<Record>, Error> {
    let (id, key) = key(row)?;
    let state = state(row, id)?;
    if key.id() != id {
        return Err(corrupt(id));
    }
    let expires_in = row.left("expires_in", id)?;
    if expires_in == Some(Duration::ZERO) {
        return Ok(None);
    }
    let led = state == RecordState::InProgress;
    Ok(Some(Record {
        state,
        fingerprint: row.some_bytes("fingerprint", id)?.map(Into::into),
        epoch: epoch(row, id)?,
        attempt: number(row, "attempt", id)?,
        lease_left: if led { row.left("lease_left", id)? } else { None },
        expires_in,
        response: None,
        checkpoint: row.some_bytes("checkpoint", id)?.map(Into::into),
        key,
    }))
}

/// One that waits for a decision.
pub(in crate::store) fn undecided(row: &impl SqlRow) -> Result<Undecided, Error> {
    let (id, key) = key(row)?;
    let note = note(&key, row.some_bytes("checkpoint", id)?);
    Ok(Undecided {
        note,
        ..Undecided::new(key, number(row, "attempt", id)?, row.left("since", id)?)
    })
}

/// What a lead of `@once` has noted for staff: its checkpoint after the first byte. See `caller/leads.rs`.
pub(in crate::store) fn note(key: &RecordKey, checkpoint: Option<&[u8]>) -> Option<String> {
    let has_notes = matches!(key.scope(), b"onceflight: requests" | b"onceflight: routes");
    let note = checkpoint?.get(1..).filter(|note| has_notes && !note.is_empty())?;
    Some(String::from_utf8_lossy(note).into())
}

fn key(row: &impl SqlRow) -> Result<(RecordId, RecordKey), Error> {
    // Which record it is isn't known yet.
    let id = row.some_bytes("id", RecordId([0; 16])).ok().flatten();
    let id = id.and_then(|id| id.try_into().ok()).map(RecordId).ok_or_else(|| {
        Error::store("a record's id doesn't have 16 bytes, so the record is damaged; delete it from onceflight_records")
    })?;
    Ok((id, RecordKey::new(bytes(row, "scope", id)?, bytes(row, "key", id)?)?))
}

/// What a completed record has.
pub(super) fn response(row: &impl SqlRow, id: RecordId) -> Result<Response, Error> {
    Ok(Response::new(number(row, "status", id)?, bytes(row, "body", id)?))
}

pub(in crate::store) fn corrupt(id: RecordId) -> Error {
    Error::store(format!(
        "record {id} is damaged, or was changed by another program; check what its request did, then evict the record"
    ))
}
