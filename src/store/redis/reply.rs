//! Decodes the replies of the scripts. An unexpected reply is an error; it never causes a panic and
//! is never mistaken for a missing record.

use std::time::Duration;
use std::vec;

use redis::{FromRedisValue, ServerError, Value, from_redis_value};

use crate::error::Error;
use crate::store::api::call_context;
use crate::store::{Claimed, Grant, Record, RecordId, RecordKey, RecordState, Response, Settled};

/// The replies of scripts that end or change a lead.
pub(super) const DONE: i64 = 1;
pub(super) const STALE: i64 = 0;
/// The reply to a completion whose key was forgotten during the lead.
pub(super) const DONE_FORGOTTEN: i64 = 2;

/// Decodes the reply to a claim.
pub(super) fn claimed(key: &RecordKey, reply: Value) -> Result<Claimed, Error> {
    // For a new record, `fresh.lua` returns only the negated epoch.
    if let Value::Int(negated_epoch @ ..=-1) = reply {
        return Ok(Claimed::Lead(Grant::retried(negated_epoch.unsigned_abs(), 1, None)));
    }
    let mut fields = Fields::new(key.id(), reply)?;
    Ok(match fields.next::<String>()?.as_str() {
        "lead" => Claimed::Lead(Grant {
            epoch: fields.number()?,
            attempt: fields.number()?,
            checkpoint: fields.bytes()?,
            taken_over: fields.next()?,
        }),
        "completed" => Claimed::Completed(fields.response_in_record()?),
        "in_progress" => Claimed::InProgress {
            epoch: fields.number()?,
            lease_left: fields.time(Duration::from_micros)?,
        },
        "mismatch" => Claimed::Mismatch,
        "unknown" => Claimed::Unknown,
        "other" => {
            let (scope, other) = fields.name()?;
            key.check(&scope, &other)?;
            return Err(unreadable(key.id()));
        }
        _ => return Err(unreadable(key.id())),
    })
}

/// Decodes the reply of a script that ends or changes a lead.
pub(super) fn settled(id: RecordId, reply: &Value) -> Result<Settled, Error> {
    match reply {
        Value::Int(DONE) => Ok(Settled::Done),
        Value::Int(DONE_FORGOTTEN) => {
            call_context::record_forgotten(id);
            Ok(Settled::Done)
        }
        Value::Int(STALE) => Ok(Settled::Stale),
        _ => Err(unreadable(id)),
    }
}

/// Decodes the reply of `read.lua`. `with_payload` is whether the response body was requested.
pub(super) fn record(
    id: RecordId,
    reply: Value,
    with_payload: bool,
) -> Result<Option<Record>, Error> {
    if reply == Value::Nil {
        return Ok(None);
    }
    let mut fields = Fields::new(id, reply)?;
    let (scope, key) = fields.name()?;
    let key = RecordKey::new(scope, key)?;
    let fingerprint = match fields.next::<Vec<u8>>()?.split_first() {
        None => None,
        Some((b'=', fingerprint)) => Some(fingerprint.into()),
        Some(_) => return Err(unreadable(id)),
    };
    let state = match fields.next::<String>()?.as_str() {
        "P" => RecordState::InProgress,
        "C" => RecordState::Completed,
        "R" => RecordState::Released,
        _ => return Err(unreadable(id)),
    };
    let mut record = Record {
        key,
        state,
        fingerprint,
        epoch: fields.number()?,
        attempt: fields.number()?,
        lease_left: fields.time(Duration::from_micros)?,
        expires_in: fields.time(Duration::from_millis)?,
        checkpoint: None,
        response: None,
    };
    match state {
        RecordState::Completed if with_payload => record.response = Some(fields.response()?),
        _ => (_, record.checkpoint) = (fields.number::<i32>()?, fields.bytes()?),
    }
    Ok(Some(record))
}

/// Returns the size of the record, if `bounded.lua` has replied that it is too large.
pub(super) fn oversized(reply: &Value) -> Option<usize> {
    match reply.as_sequence()? {
        [Value::BulkString(verdict), Value::Int(len)] if verdict == b"large" => {
            usize::try_from(*len).ok()
        }
        _ => None,
    }
}

/// Decodes the reply of `next_epoch.lua`.
pub(super) fn epoch(id: RecordId, reply: &Value) -> Result<u64, Error> {
    let Value::Int(epoch) = reply else { return Err(unreadable(id)) };
    u64::try_from(*epoch).map_err(|_| unreadable(id))
}

/// Converts an error that a script raised.
pub(super) fn server_error(id: RecordId, server_error: &ServerError) -> Error {
    let details = server_error.details().unwrap_or_default();
    if server_error.code() == "FORMAT" {
        return Error::store(format!(
            "record {id} has format {details}, which this version of onceflight does not support; upgrade it"
        ));
    }
    corrupt(id, details)
}

/// The remaining elements of an array reply.
struct Fields {
    id: RecordId,
    values: vec::IntoIter<Value>,
}

impl Fields {
    fn new(id: RecordId, reply: Value) -> Result<Self, Error> {
        let Value::Array(values) = reply else { return Err(unreadable(id)) };
        Ok(Self { id, values: values.into_iter() })
    }

    fn next<T: FromRedisValue>(&mut self) -> Result<T, Error> {
        parse(self.id, self.values.next().ok_or_else(|| unreadable(self.id))?)
    }

    /// Decodes an integer with a range check. The `redis` crate's own conversion to `u64` is an
    /// unchecked cast.
    fn number<T: TryFrom<i64>>(&mut self) -> Result<T, Error> {
        T::try_from(self.next()?).map_err(|_| unreadable(self.id))
    }

    /// Decodes an optional duration.
    fn time(&mut self, unit: fn(u64) -> Duration) -> Result<Option<Duration>, Error> {
        let time = self.next::<Option<i64>>()?.map(u64::try_from).transpose();
        Ok(time.map_err(|_| unreadable(self.id))?.map(unit))
    }

    /// Decodes the scope and key.
    fn name(&mut self) -> Result<(Vec<u8>, Vec<u8>), Error> {
        let name = self.next::<Vec<u8>>()?;
        let parts = name.split_first_chunk().and_then(|(len, rest)| {
            rest.split_at_checked(usize::try_from(u32::from_le_bytes(*len)).ok()?)
        });
        let (scope, key) = parts.ok_or_else(|| unreadable(self.id))?;
        Ok((scope.into(), key.into()))
    }

    /// Decodes optional bytes. Nil is distinct from an empty string.
    fn bytes(&mut self) -> Result<Option<Box<[u8]>>, Error> {
        Ok(self.next::<Option<Vec<u8>>>()?.map(Into::into))
    }

    fn response(&mut self) -> Result<Response, Error> {
        let status = self.number()?;
        let body = self.bytes()?.ok_or_else(|| corrupt(self.id, "its response is missing"))?;
        Ok(Response::new(status, &body))
    }

    /// Decodes a status, a whole record, and the length of the response at the end of that record.
    fn response_in_record(&mut self) -> Result<Response, Error> {
        let status = self.number()?;
        let record = self.bytes()?.ok_or_else(|| corrupt(self.id, "its response is missing"))?;
        let start = record.len().checked_sub(self.number()?).ok_or_else(|| unreadable(self.id))?;
        Ok(Response::new(status, &record[start..]))
    }
}

/// Decodes a reply that is a single value.
pub(super) fn parse<T: FromRedisValue>(id: RecordId, reply: Value) -> Result<T, Error> {
    // The `redis` crate's error is discarded because it quotes the stored data.
    from_redis_value(reply).map_err(|_| unreadable(id))
}

fn unreadable(id: RecordId) -> Error {
    corrupt(id, "a field has an invalid value")
}

fn corrupt(id: RecordId, what: &str) -> Error {
    Error::store(format!(
        "record {id} is corrupt ({what}); check what its request did, then evict the record"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Value {
        Value::BulkString(text.into())
    }

    fn key() -> RecordKey {
        RecordKey::new("scope", "key").unwrap()
    }

    #[test]
    fn invalid_replies_are_errors_that_name_the_record() {
        let one = || Value::Int(1);
        let replies = [
            Value::Nil,
            Value::Okay,
            one(),
            Value::Int(0),
            Value::Array(vec![]),
            Value::Array(vec![Value::Nil]),
            Value::Array(vec![text("lead")]),
            Value::Array(vec![text("lead"), Value::Int(-1), one(), Value::Nil, one()]),
            Value::Array(vec![text("lead"), one(), Value::Int(1 << 33), Value::Nil, one()]),
            Value::Array(vec![text("completed"), text("200"), Value::Nil]),
            Value::Array(vec![text("completed"), Value::Nil, text("body")]),
            Value::Array(vec![text("completed"), text("two"), text("body")]),
            Value::Array(vec![text("completed"), one(), text("body"), Value::Int(5)]),
            Value::Array(vec![text("in_progress"), one(), Value::Int(-1)]),
            Value::Array(vec![text("other"), text("scope"), text("key")]),
            Value::Array(vec![text("?")]),
        ];
        for reply in replies {
            let error = claimed(&key(), reply.clone()).expect_err(&format!("{reply:?}"));
            assert!(error.to_string().contains(&key().id().to_string()), "{error}");
            if reply != Value::Nil {
                assert!(record(key().id(), reply.clone(), true).is_err(), "{reply:?}");
            }
            if !matches!(reply, Value::Int(DONE | DONE_FORGOTTEN | STALE)) {
                assert!(settled(key().id(), &reply).is_err(), "{reply:?}");
            }
        }
    }
}
