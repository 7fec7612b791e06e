//! The statements: their texts for one schema, and the types of their parameters.

use tokio_postgres::types::Type;

use super::template::Schema;
#[cfg(feature = "capi-core")]
use super::template::fill_unqualified;
use crate::store::PostgresStatement;
use crate::store::sql::sql_text;

use PostgresStatement::{
    Abandon, Checkpoint, Claim, Complete, Evict, Fence, Find, FindLocked, Forget, Insert, List,
    Look, Purge, Queue, Read, Release, Renew, Replace, Undecided, Unqueue, Watch, Withdraw,
};

/// Of $1, $2, ... The store's own texts have one more at the end than those that programs get.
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
        Complete => &[BYTES, BYTES, BIG, Type::INT4, BYTES, BIG],
        Release => &[BYTES, BYTES, BIG, BOOL, BIG],
        Abandon | Fence | List | Withdraw => &[BYTES, BYTES, BIG],
        Renew => &[BYTES, BYTES, BIG, BIG, TIME],
        Checkpoint => &[BYTES, BYTES, BIG, BYTES, Type::INT4],
        Look | Read => &[BYTES],
        Evict | Watch => &[BYTES, BIG],
        Forget => &[BYTES, BYTES, BYTES, BIG],
        Purge => &[BIG],
        Undecided => &[Type::TEXT, Type::TEXT, BIG],
    }
}

/// The texts for programs that have a connection, and whose `search_path` says where the tables are. No server is asked.
#[cfg(feature = "capi-core")]
pub(crate) fn unqualified(statement: PostgresStatement) -> String {
    fill_unqualified(&only("public", sql_text!(statement)))
}

/// All texts, for one schema.
#[derive(Debug)]
pub(super) struct Texts {
    own: [String; PostgresStatement::COUNT],
    /// For transactions of a program's own, and so for its own connections: what is sent there isn't sent again.
    public: [String; PostgresStatement::COUNT],
    /// Those that tell who waits, without that.
    untold: [Option<String>; PostgresStatement::COUNT],
}

impl Texts {
    pub(super) fn new(schema: &Schema) -> Self {
        let untold = |text: &str| {
            let text = only("own", text);
            text.contains("{tell}").then(|| schema.fill(&text.replace("{tell}", "NULL::text")))
        };
        let fill = |whose| {
            PostgresStatement::ALL.map(|statement| schema.fill(&only(whose, sql_text!(statement))))
        };
        Self {
            own: fill("own"),
            public: fill("public"),
            untold: PostgresStatement::ALL.map(|statement| untold(sql_text!(statement))),
        }
    }

    pub(super) fn of(&self, statement: PostgresStatement) -> &str {
        &self.own[statement as usize]
    }

    pub(super) fn public(&self, statement: PostgresStatement) -> &str {
        &self.public[statement as usize]
    }

    /// The same without a word to those who wait, if it has one for them.
    pub(super) fn untold(&self, statement: PostgresStatement) -> Option<&str> {
        self.untold[statement as usize].as_deref()
    }
}

/// A template without the parts between `{own}` and `{/own}`, or between `{public}` and `{/public}`, that are the other's.
fn only(whose: &str, template: &str) -> String {
    let mut text = template.to_owned();
    for part in ["own", "public"] {
        let (begin, end) = (format!("{{{part}}}"), format!("{{/{part}}}"));
        while let (Some(from), Some(to)) = (text.find(&begin), text.find(&end)) {
            let inner = text[from + begin.len()..to].to_owned();
            text.replace_range(from..to + end.len(), if part == whose { &inner } else { "" });
        }
    }
    text
}
