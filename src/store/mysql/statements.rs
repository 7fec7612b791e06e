//! The texts of the statements, and the positions of their parameters.

use crate::store::MysqlStatement;
use crate::store::common::expiry_grace::grace;
use crate::store::sql::{SqlParam, SqlParams, sql_text};

/// The server's clock in microseconds since the Unix epoch, independent of the time zone.
pub(super) const NOW: &str = "timestampdiff(MICROSECOND, '1970-01-01', utc_timestamp(6))";
/// The timestamp that means no expiry.
pub(super) const NEVER: &str = "9223372036854775807";

/// Expands the placeholders that all statements share.
///
/// `{may_lead}` normally evaluates to 1. If `:till` has passed or the server is read-only, it
/// raises an error that rolls back the statement. The `read_only` setting does not stop users with
/// the SUPER privilege. Without this check, such users could lead the same key on both the old and
/// the new primary after a switchover.
pub(super) fn fill(template: &str) -> String {
    template
        .replace("{may_lead}", include_str!("sql/may_lead.sql").trim_end())
        .replace("{now}", NOW)
        .replace("{never}", NEVER)
        .replace("{grace}", &grace().as_micros().to_string())
}

/// Returns the SQL text of `statement` for an application to run in its own transaction. This
/// variant has no deadline.
pub(super) fn public(statement: MysqlStatement) -> String {
    let till = if statement == MysqlStatement::Claim { "0" } else { "NULL" };
    text(statement).replace(":till", till)
}

/// Returns the text that the store runs. Its completion tells it whether the key was forgotten.
fn own_text(statement: MysqlStatement) -> String {
    match statement {
        MysqlStatement::Complete => text(statement) + "AND (coalesce(status, 0) < 0) = :forgotten",
        _ => text(statement),
    }
}

fn text(statement: MysqlStatement) -> String {
    // CRC32 is used because the newest servers have no MD5.
    const QUEUE: &str = "concat('onceflight ', crc32(database()), hex(:id))";
    fill(&match statement {
        // A shared lock lets transactions replay the same response concurrently.
        MysqlStatement::FindLocked => format!("{} LOCK IN SHARE MODE", sql_text!(statement)),
        MysqlStatement::Queue => include_str!("sql/queue.sql").replace("{queue}", QUEUE),
        MysqlStatement::Unqueue => format!("SELECT RELEASE_LOCK({QUEUE})"),
        _ => sql_text!(statement).to_owned(),
    })
}

/// A statement with positional parameters.
struct MysqlText {
    /// The text, with `?` in place of each named parameter.
    text: String,
    names: Vec<String>,
}

/// The texts of all statements.
pub(super) struct MysqlTexts([MysqlText; MysqlStatement::COUNT]);

impl MysqlTexts {
    pub(super) fn new() -> Self {
        Self(MysqlStatement::ALL.map(|statement| MysqlText::parse(&own_text(statement))))
    }

    pub(super) fn own(&self, statement: MysqlStatement) -> &str {
        &self.0[statement as usize].text
    }

    /// Returns the parameters in the order of their placeholders. Missing ones are NULL.
    pub(super) fn in_order<'a>(
        &self,
        statement: MysqlStatement,
        params: &SqlParams<'a>,
    ) -> Vec<SqlParam<'a>> {
        let given = |name: &String| params.iter().find(|(key, _)| key == name);
        let names = &self.0[statement as usize].names;
        names.iter().map(|name| given(name).map_or(SqlParam::Null, |(_, param)| *param)).collect()
    }
}

impl MysqlText {
    fn parse(template: &str) -> Self {
        let lines = template.lines().filter(|line| !line.trim_start().starts_with("--"));
        let mut text = String::new();
        let mut names = Vec::new();
        for (number, part) in lines.collect::<Vec<_>>().join(" ").split(':').enumerate() {
            if number == 0 {
                text.push_str(part);
                continue;
            }
            let end = part.find(|char: char| !char.is_ascii_lowercase() && char != '_');
            let (name, rest) = part.split_at(end.unwrap_or(part.len()));
            names.push(name.to_owned());
            text.push('?');
            text.push_str(rest);
        }
        Self { text, names }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_texts_have_no_deadline_or_placeholder() {
        for statement in MysqlStatement::ALL {
            let text = public(statement);
            assert!(!text.contains('{') && !text.contains(":till"), "{text}");
        }
    }
}
