//! The texts of the statements for one schema, and their parameter types.
//!
//! A plan outlives the statistics that it was made from. If those describe an almost empty table,
//! `id = $1` costs the same in the primary key as in the index on `(scope, id)`, which the server
//! has to read completely. The store's own statements therefore allow only plans that go straight
//! to their row. See [`LOOKUPS`].

use tokio_postgres::types::Type;

use super::template::Schema;
#[cfg(feature = "capi-core")]
use super::template::fill_unqualified;
use crate::store::PostgresStatement;
use crate::store::sql::sql_text;

use PostgresStatement::{
    Abandon, Checkpoint, Claim, Complete, Evict, Fence, Find, FindLocked, Forget, Insert, List,
    Look, Purge, Queue, Read, ReadWithoutPayload, Release, Renew, Replace, Undecided, Unqueue,
    Watch, Withdraw,
};

/// The fragments that find the record `$1`: each placeholder, its text in the store's own
/// statements, and its text in the public ones, whose planner settings are the application's.
///
/// - An `UPDATE` or `DELETE` cannot be ordered. `{and_scope}` gives it the record's scope, so that
///   either index finds the row directly.
/// - `{by_id}` orders a `SELECT` by ID. Sorting is disabled, so only the primary key provides that
///   order. After a plain `=`, the planner would drop the order as redundant.
const LOOKUPS: [(&str, &str, &str); 2] = [
    (
        "{and_scope}",
        " AND scope = (SELECT scope FROM {schema}.onceflight_records WHERE {by_id})",
        "",
    ),
    ("{by_id}", "id = ANY (ARRAY[$1::bytea]) ORDER BY id", "id = $1::bytea"),
];

/// Returns the types of `$1`, `$2` and so on. The store's own variant of a statement may have one
/// more trailing parameter than the public variant.
pub(super) const fn types(statement: PostgresStatement) -> &'static [Type] {
    const BYTES: Type = Type::BYTEA;
    const BIG: Type = Type::INT8;
    const TIME: Type = Type::TIMESTAMPTZ;
    const BOOL: Type = Type::BOOL;
    match statement {
        Find | FindLocked => &[BYTES, BYTES, BYTES, BYTES, BOOL],
        Insert => &[BYTES, BYTES, BYTES, BYTES, BOOL, BYTES, BIG, BIG, BYTES, TIME],
        Replace => &[
            BYTES, BYTES, BYTES, BYTES, BOOL, BYTES, BIG, BIG, BYTES, BIG, BIG, BOOL, BOOL, BOOL,
            TIME,
        ],
        Queue | Unqueue => &[],
        Claim => &[BYTES, BYTES, BYTES, BYTES, BYTES, BIG, BIG, BOOL, BOOL, BIG],
        Complete => &[BYTES, BYTES, BIG, Type::INT4, BYTES, BIG, BOOL],
        Release => &[BYTES, BYTES, BIG, BOOL, BIG],
        Abandon | Fence | List | Withdraw => &[BYTES, BYTES, BIG],
        Renew => &[BYTES, BYTES, BIG, BIG, TIME],
        Checkpoint => &[BYTES, BYTES, BIG, BYTES, Type::INT4],
        Look | Read | ReadWithoutPayload => &[BYTES],
        Evict | Watch => &[BYTES, BIG],
        Forget => &[BYTES, BYTES, BYTES, BIG],
        Purge => &[BIG],
        Undecided => &[Type::TEXT, Type::TEXT, BIG],
    }
}

/// Returns the text of a statement for a caller's connection, which finds the tables through its
/// `search_path`. Building the text needs no connection to the server.
#[cfg(feature = "capi-core")]
pub(crate) fn unqualified(statement: PostgresStatement) -> String {
    fill_unqualified(&select_variant("public", sql_text!(statement)))
}

/// The texts of all statements for one schema.
#[derive(Debug)]
pub(super) struct StatementTexts {
    own: [String; PostgresStatement::COUNT],
    /// Variants that an application runs on its own connection and in its own transaction, where
    /// nothing is retried.
    public: [String; PostgresStatement::COUNT],
    /// Variants without `NOTIFY`, for the statements that notify waiting callers.
    without_notify: [Option<String>; PostgresStatement::COUNT],
}

impl StatementTexts {
    pub(super) fn new(schema: &Schema) -> Self {
        let without_notify = |text: &str| {
            let text = select_variant("own", text);
            text.contains("{notify}").then(|| schema.fill(&text.replace("{notify}", "NULL::text")))
        };
        let fill = |variant| {
            PostgresStatement::ALL
                .map(|statement| schema.fill(&select_variant(variant, sql_text!(statement))))
        };
        Self {
            own: fill("own"),
            public: fill("public"),
            without_notify: PostgresStatement::ALL
                .map(|statement| without_notify(sql_text!(statement))),
        }
    }

    pub(super) fn own(&self, statement: PostgresStatement) -> &str {
        &self.own[statement as usize]
    }

    pub(super) fn public(&self, statement: PostgresStatement) -> &str {
        &self.public[statement as usize]
    }

    /// Returns the statement without its `NOTIFY`, or `None` if it has none.
    pub(super) fn without_notify(&self, statement: PostgresStatement) -> Option<&str> {
        self.without_notify[statement as usize].as_deref()
    }
}

/// Keeps either the `{own}…{/own}` or the `{public}…{/public}` sections of a template, as `variant`
/// selects, and removes the others. Also inserts that variant's [`LOOKUPS`].
fn select_variant(variant: &str, template: &str) -> String {
    let mut text = template.to_owned();
    for part in ["own", "public"] {
        let begin = format!("{{{part}}}");
        let end = format!("{{/{part}}}");
        while let (Some(from), Some(to)) = (text.find(&begin), text.find(&end)) {
            let inner = text[from + begin.len()..to].to_owned();
            text.replace_range(from..to + end.len(), if part == variant { &inner } else { "" });
        }
    }
    for (placeholder, own, public) in LOOKUPS {
        text = text.replace(placeholder, if variant == "own" { own } else { public });
    }
    text
}
