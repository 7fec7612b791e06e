//! Parameters and columns, as the driver wants and gives them.

use std::error::Error as StdError;
use std::time::Duration;

use bytes::BytesMut;
use tokio_postgres::Row;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};

use crate::error::Error;
use crate::store::RecordId;
use crate::store::sql::steps::SqlCells;
use crate::store::sql::{SqlParam, SqlParams, SqlRow, corrupt};

/// As the driver takes them.
pub(super) type Params<'a> = [&'a (dyn ToSql + Sync)];

pub(super) fn in_order<'a>(params: &'a SqlParams<'_>) -> Vec<&'a (dyn ToSql + Sync)> {
    params.iter().map(|(_, param)| param as &(dyn ToSql + Sync)).collect()
}

type Converted<T> = Result<T, Box<dyn StdError + Sync + Send>>;

/// As the statement's type for it.
impl ToSql for SqlParam<'_> {
    fn to_sql(&self, kind: &Type, out: &mut BytesMut) -> Converted<IsNull> {
        match *self {
            Self::Null => Ok(IsNull::Yes),
            Self::Bytes(bytes) => bytes.to_sql(kind, out),
            Self::Int(number) if *kind == Type::BOOL => (number != 0).to_sql(kind, out),
            Self::Int(number) if *kind == Type::INT4 => i32::try_from(number)?.to_sql(kind, out),
            Self::Int(number) => number.to_sql(kind, out),
        }
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

struct Bytes<'a>(&'a [u8]);

impl<'a> FromSql<'a> for Bytes<'a> {
    fn from_sql(_: &Type, raw: &'a [u8]) -> Converted<Self> {
        Ok(Self(raw))
    }

    fn accepts(kind: &Type) -> bool {
        matches!(*kind, Type::BYTEA | Type::TEXT)
    }
}

struct Number(i64);

impl<'a> FromSql<'a> for Number {
    fn from_sql(kind: &Type, raw: &'a [u8]) -> Converted<Self> {
        Ok(Self(match *kind {
            Type::BOOL => bool::from_sql(kind, raw)?.into(),
            Type::INT2 => i16::from_sql(kind, raw)?.into(),
            Type::INT4 => i32::from_sql(kind, raw)?.into(),
            _ => i64::from_sql(kind, raw)?,
        }))
    }

    fn accepts(kind: &Type) -> bool {
        matches!(*kind, Type::BOOL | Type::INT2 | Type::INT4 | Type::INT8)
    }
}

impl SqlCells for Row {
    fn cell(&self, at: usize) -> Option<SqlParam<'_>> {
        Some(if Bytes::accepts(self.columns().get(at)?.type_()) {
            self.try_get::<_, Option<Bytes<'_>>>(at).ok()?.map(|Bytes(bytes)| bytes).into()
        } else {
            self.try_get::<_, Option<Number>>(at).ok()?.map(|Number(number)| number).into()
        })
    }
}

impl SqlRow for Row {
    fn some_bytes(&self, column: &str, id: RecordId) -> Result<Option<&[u8]>, Error> {
        Ok(get(self, column, id)?.map(|Bytes(bytes)| bytes))
    }

    fn some_number(&self, column: &str, id: RecordId) -> Result<Option<i64>, Error> {
        Ok(get(self, column, id)?.map(|Number(number)| number))
    }

    /// Seconds, less than none if it has passed; infinity: never.
    fn left(&self, column: &str, id: RecordId) -> Result<Option<Duration>, Error> {
        let seconds: Option<f64> = get(self, column, id)?;
        Ok(seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds.max(0.0)).ok()))
    }
}

fn get<'a, T: FromSql<'a>>(row: &'a Row, column: &str, id: RecordId) -> Result<Option<T>, Error> {
    row.try_get(column).map_err(|_| corrupt(id))
}
