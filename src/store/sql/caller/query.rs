//! Rewrites queries into a form that every database driver accepts.
//!
//! A parameter is written `:name`, with lowercase letters and underscores, and no name appears
//! twice. The value of a parameter is an integer or bytes, never NULL. On Postgres, each parameter
//! has an explicit cast. Nothing else in a query looks like a parameter.

use std::fmt::Write;

use super::{DatabaseKind, NamedValues, named};
use crate::error::{Error, ErrorKind};
use crate::store::sql::{SqlParam, SqlParams};

/// Returns the query text and its parameters. The template refers to `params` by `:name` or by
/// position, as in `$1::type`. A name without a value becomes NULL.
pub(super) fn bind(
    template: &str,
    kind: DatabaseKind,
    params: &SqlParams<'_>,
    constants: &NamedValues,
) -> (String, NamedValues) {
    let template = without_comments(template);
    let mut text = String::new();
    let mut values = NamedValues::new();
    let mut rest = template.trim();
    while let Some(at) = rest.find([':', '$']) {
        text.push_str(&rest[..at]);
        let (word, after) = first_word(&rest[at + 1..]);
        rest = after;
        let (name, param, cast) = if let Ok(number) = word.parse::<usize>() {
            let (cast, after) = first_word(rest.trim_start_matches(':'));
            rest = after;
            (params[number - 1].0, params[number - 1].1, Some(cast))
        } else {
            let constants = constants.iter().map(|(name, value)| (name.as_str(), value.borrowed()));
            let given = params.iter().copied().chain(constants).find(|(name, _)| *name == word);
            let param = given.map_or(SqlParam::Null, |(_, param)| param);
            let cast = match param {
                SqlParam::Int(_) => Some("bigint"),
                SqlParam::Bytes(_) => Some("bytea"),
                SqlParam::Null => None,
            };
            match kind {
                DatabaseKind::Postgres => (word, param, cast),
                // If a sum contains an untyped NULL, MySQL treats the sum as floating point. In
                // `coalesce(sum, timestamp)`, the timestamp would then be rounded.
                DatabaseKind::Mysql if cast.is_none() => (word, param, Some("signed")),
                DatabaseKind::Mysql | DatabaseKind::Sqlite => (word, param, None),
            }
        };
        let placeholder = match (param, cast) {
            (SqlParam::Null, _) => "NULL".to_owned(),
            // Postgres cannot cast every integer type to boolean.
            (SqlParam::Int(number), Some("boolean")) => (number != 0).to_string(),
            _ => {
                let mut name = name.to_owned();
                while values.iter().any(|(taken, _)| *taken == name) {
                    name.push('_');
                }
                values.push(named(&name, param));
                format!(":{name}")
            }
        };
        text.push_str(
            &cast.map_or_else(
                || placeholder.clone(),
                |cast| format!("CAST({placeholder} AS {cast})"),
            ),
        );
    }
    (text + rest, values)
}

fn first_word(text: &str) -> (&str, &str) {
    let end = text.find(|char: char| !char.is_ascii_alphanumeric() && char != '_');
    text.split_at(end.unwrap_or(text.len()))
}

/// Strips SQL comments. This assumes that no string literal contains `--`.
fn without_comments(text: &str) -> String {
    let lines = text.lines().map(|line| line.split("--").next().unwrap_or_default().trim_end());
    lines.filter(|line| !line.is_empty()).collect::<Vec<_>>().join("\n")
}

/// Returns the name of the records table, qualified with the Postgres schema if `schema` is not
/// empty.
pub(super) fn table(schema: &[u8]) -> Result<String, Error> {
    if schema.is_empty() {
        return Ok("onceflight_records".into());
    }
    let schema = str::from_utf8(schema).map_err(|_| {
        Error::new(
            ErrorKind::Invalid,
            "the argument \"place\" must be the value that the claim returned",
        )
    })?;
    // Unicode escapes prevent drivers from finding a quote, comment or parameter in the name.
    let mut escaped = String::new();
    for char in schema.chars() {
        if char.is_ascii() && !char.is_ascii_alphanumeric() && char != '_' {
            let _ = write!(escaped, "\\{:04x}", u32::from(char));
        } else {
            escaped.push(char);
        }
    }
    let kind = if escaped == schema { "" } else { "U&" };
    Ok(format!("{kind}\"{escaped}\".onceflight_records"))
}

/// Splits a script into statements. A trigger, or a routine body between two `$onceflight$`
/// delimiters, is not split.
pub(super) fn statements(script: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut text = String::new();
    for line in without_comments(script).lines() {
        text.push_str(line);
        text.push('\n');
        let is_inside = text.matches("$onceflight$").count() % 2 == 1
            || text.starts_with("CREATE TRIGGER") && !line.starts_with("END");
        if line.ends_with(';') && !is_inside {
            found.push(text.trim_end().trim_end_matches(';').to_owned());
            text.clear();
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_unique_and_never_null() {
        let params = [("id", SqlParam::Bytes(b"7")), ("ttl", SqlParam::Null), ("is", true.into())];
        let template = "-- $9: :not\nSELECT $1::bytea, $2::bigint, $3::boolean, :id, :now, :till";
        let (text, values) =
            bind(template, DatabaseKind::Postgres, &params, &vec![named("now", 5)]);
        let expected = "SELECT CAST(:id AS bytea), CAST(NULL AS bigint), CAST(true AS boolean), CAST(:id_ AS bytea), \
            CAST(:now AS bigint), NULL";
        assert_eq!(text, expected);
        assert_eq!(values, [named("id", &b"7"[..]), named("id_", &b"7"[..]), named("now", 5)]);
    }
}
