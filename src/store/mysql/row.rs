//! What the columns of a row say.

use std::time::Duration;

use mysql::{Row, Value};

use crate::error::Error;
use crate::store::RecordId;
use crate::store::sql::steps::SqlCells;
use crate::store::sql::{SqlParam, SqlRow, corrupt};

impl SqlCells for Row {
    fn cell(&self, at: usize) -> Option<SqlParam<'_>> {
        match self.as_ref(at)? {
            Value::NULL => Some(SqlParam::Null),
            Value::Bytes(bytes) => Some(SqlParam::Bytes(bytes)),
            Value::Int(number) => Some(SqlParam::Int(*number)),
            Value::UInt(number) => i64::try_from(*number).ok().map(SqlParam::Int),
            _ => None,
        }
    }
}

impl SqlRow for Row {
    fn some_bytes(&self, column: &str, id: RecordId) -> Result<Option<&[u8]>, Error> {
        match value(self, column) {
            Some(Value::NULL) => Ok(None),
            Some(Value::Bytes(bytes)) => Ok(Some(bytes)),
            _ => Err(corrupt(id)),
        }
    }

    fn some_number(&self, column: &str, id: RecordId) -> Result<Option<i64>, Error> {
        match value(self, column) {
            Some(Value::NULL) => Ok(None),
            Some(Value::Int(number)) => Ok(Some(*number)),
            Some(Value::UInt(number)) => i64::try_from(*number).map(Some).map_err(|_| corrupt(id)),
            // In the answer to a text, numbers are digits.
            Some(Value::Bytes(digits)) => {
                let number = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
                number.map(Some).ok_or_else(|| corrupt(id))
            }
            _ => Err(corrupt(id)),
        }
    }

    /// Microseconds, less than none if it has passed.
    fn left(&self, column: &str, id: RecordId) -> Result<Option<Duration>, Error> {
        let micros = self.some_number(column, id)?;
        Ok(micros.map(|micros| Duration::from_micros(micros.try_into().unwrap_or(0))))
    }
}

fn value<'a>(row: &'a Row, name: &str) -> Option<&'a Value> {
    let at = row.columns_ref().iter().position(|column| column.name_ref() == name.as_bytes())?;
    row.as_ref(at)
}
