//! Conversions between the store's parameter values and the driver's types.

use std::error::Error as StdError;
use std::time::Duration;

use bytes::BytesMut;
use tokio_postgres::Row;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};

use crate::store::sql::rows::SqlRow;
use crate::store::sql::{SqlParam, SqlParams};

/// Parameters in the form that the driver takes.
pub(super) type Params<'a> = [&'a (dyn ToSql + Sync)];

pub(super) fn in_order<'a>(params: &'a SqlParams<'_>) -> Vec<&'a (dyn ToSql + Sync)> {
    params.iter().map(|(_, param)| param as &(dyn ToSql + Sync)).collect()
}

/// Pairs parameters with their types, as unprepared statements require.
pub(super) fn typed<'a>(
    params: &Params<'a>,
    types: &[Type],
) -> Vec<(&'a (dyn ToSql + Sync), Type)> {
    params.iter().copied().zip(types.iter().cloned()).collect()
}

type ConversionResult<T> = Result<T, Box<dyn StdError + Sync + Send>>;

/// Encodes the value as the type that the statement declares for it.
impl ToSql for SqlParam<'_> {
    fn to_sql(&self, kind: &Type, out: &mut BytesMut) -> ConversionResult<IsNull> {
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

impl<'a> FromSql<'a> for SqlParam<'a> {
    fn from_sql(kind: &Type, raw: &'a [u8]) -> ConversionResult<Self> {
        Ok(match *kind {
            Type::BYTEA | Type::TEXT => raw.into(),
            Type::BOOL => bool::from_sql(kind, raw)?.into(),
            Type::INT2 => Self::Int(i16::from_sql(kind, raw)?.into()),
            Type::INT4 => i32::from_sql(kind, raw)?.into(),
            Type::INT8 => i64::from_sql(kind, raw)?.into(),
            // Postgres returns durations in seconds, with infinity for no expiry. Convert to
            // microseconds and NULL, as in the other databases.
            Type::FLOAT8 => {
                Duration::try_from_secs_f64(f64::from_sql(kind, raw)?.max(0.0)).ok().into()
            }
            _ => return Err("no statement has such a column".into()),
        })
    }

    fn from_sql_null(_: &Type) -> ConversionResult<Self> {
        Ok(Self::Null)
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

impl SqlRow for Row {
    fn cell(&self, at: usize) -> Option<SqlParam<'_>> {
        self.try_get(at).ok()
    }
}
