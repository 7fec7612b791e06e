//! A claim in SQL, as steps. The database stores and compares, and [`judge_claim`] decides.
//!
//! | statement | what it does | what comes next |
//! |-|-|-|
//! | `Insert` | inserts a record if the key has none. Postgres returns the record, new or not | the verdict, or `Find` |
//! | `Find` | returns the record | the verdict, or `Insert` |
//! | `Replace` | takes the record, if that is still what was judged | `Find`, unless it returns the record |
//! | `Watch` | marks that the caller waits, if the lead goes on | the answer, or `Find` |
//!
//! A claim leads if its token stands in the record. So a statement may be sent twice, and no count of changed rows grants a takeover.

use std::time::Duration;

use super::SqlStatement::{self, Find, FindLocked, Insert, Queue, Replace, Unqueue, Watch};
use super::rows::{Cells, SqlRow};
use super::steps::Database;
use crate::error::{Error, ErrorKind};
use crate::store::rules::{ClaimVerdict, Standing, judge_claim};
use crate::store::{
    Claim, Claimed, Grant, Held, RecordId, RecordKey, RecordState, Response, Token,
};

/// A claim gives up after so many statements. Each turn that it loses is one that another claim wins.
const MOST_STATEMENTS: usize = 1000;

/// With which statements a claim begins, and reads.
#[derive(Clone, Copy)]
pub(in crate::store) enum ClaimOrder {
    /// A new key costs one statement.
    InsertFirst,
    /// A key that has a record costs one read, and no lock.
    FindFirst,
    /// The same in a transaction, whose plain reads may show the past.
    #[cfg_attr(not(feature = "capi-core"), allow(dead_code))]
    FindThenLock,
    /// In a MySQL transaction that goes on after the claim: see [`claim_in_line`].
    InLine,
}

impl ClaimOrder {
    /// A caller that follows a lead knows that there is a record.
    pub fn of(claim: &Claim<'_>) -> Self {
        if claim.following.is_some() { Self::FindFirst } else { Self::InsertFirst }
    }
}

/// A claim of a key.
#[derive(Clone, Copy)]
pub(in crate::store) struct SqlClaim<'a> {
    pub key: &'a RecordKey,
    pub claim: &'a Claim<'a>,
    /// What the lead's checkpoint is from the start.
    pub checkpoint: Option<&'a [u8]>,
}

/// The answer, and the record that was judged. There is none if `Insert` has told the epoch.
pub(in crate::store) type Judged<Row> = (Claimed, Option<Row>);

pub(in crate::store) async fn claim<D: Database>(
    db: &mut D,
    asked: SqlClaim<'_>,
    order: ClaimOrder,
) -> Result<Judged<D::Row>, Error> {
    match order {
        ClaimOrder::InsertFirst => claim_by(db, asked, [Insert, Find]).await,
        ClaimOrder::FindFirst => claim_by(db, asked, [Find, Find]).await,
        ClaimOrder::FindThenLock => claim_by(db, asked, [Find, FindLocked]).await,
        ClaimOrder::InLine => claim_in_line(db, asked).await,
    }
}

/// Waits in line with the other transactions that claim this key.
///
/// It locks before it reads, except at READ COMMITTED. At other levels, the first plain read decides what all later ones see, and what
/// others commit while this claim waits must be among it.
async fn claim_in_line<D: Database>(
    db: &mut D,
    asked: SqlClaim<'_>,
) -> Result<Judged<D::Row>, Error> {
    let id = asked.key.id();
    let params = [("id", (&id.0).into())];
    // Some clusters refuse such locks. Then all wait for the row.
    let rows = db.ask(Queue, &params).await.map(|reply| reply.rows).unwrap_or_default();
    let [is_next, reads_committed] = [0, 1]
        .map(|at| rows.first().is_some_and(|row| Cells { row, id }.flag(at).unwrap_or(false)));
    let first = if reads_committed { Find } else { Insert };
    let claimed = claim_by(db, asked, [first, FindLocked]).await;
    if is_next {
        let left = db.ask(Unqueue, &params).await;
        return claimed.and_then(|claimed| left.map(|_| claimed));
    }
    claimed
}

async fn claim_by<D: Database>(
    db: &mut D,
    SqlClaim { key, claim, checkpoint }: SqlClaim<'_>,
    [first, find]: [SqlStatement; 2],
) -> Result<Judged<D::Row>, Error> {
    let id = key.id();
    // `Find` takes the first five, `Insert` the first nine, and `Replace` all.
    let mut params = vec![
        ("id", (&id.0).into()),
        ("scope", key.scope().into()),
        ("key", key.key().into()),
        ("token", (&claim.token.0).into()),
        ("follows", claim.following.is_some().into()),
        ("fingerprint", claim.fingerprint.into()),
        ("lease", claim.lease.into()),
        ("keep", claim.keep.into()),
        ("checkpoint", checkpoint.into()),
    ];
    let mut statement = first;
    for _ in 0..MOST_STATEMENTS {
        let finds = matches!(statement, Find | FindLocked);
        let mut reply = db.ask(statement, if finds { &params[..5] } else { &params }).await?;
        params.truncate(9);
        if statement != Replace && reply.count > 1 {
            return Err(Error::store(NO_PRIMARY_KEY));
        }
        let Some(row) = reply.rows.pop() else {
            if let (Insert, 1, Some(epoch)) = (statement, reply.count, reply.drawn) {
                return Ok((Claimed::Lead(Grant::again(epoch, 1, None)), None));
            }
            statement = if finds { Insert } else { find };
            continue;
        };
        let found = Found::of(&row, id)?;
        statement = match found.judge(claim)? {
            Next::Answer(claimed) => return Ok((claimed, Some(row))),
            Next::Watch(claimed) => {
                let lead = [("id", (&id.0).into()), ("epoch", found.standing.held.epoch.into())];
                if db.ask(Watch, &lead).await?.count > 0 {
                    return Ok((claimed, Some(row)));
                }
                find
            }
            Next::Replace { succeeds } => {
                params.extend([
                    ("epoch", found.standing.held.epoch.cast_signed().into()),
                    ("state", found.state.into()),
                    ("is_live", found.standing.is_live.into()),
                    ("is_expired", found.standing.is_expired.into()),
                    ("succeeds", succeeds.into()),
                ]);
                Replace
            }
        };
    }
    let detail = format!("record {id} changes whenever it is claimed; try again");
    Err(Error::new(ErrorKind::Timeout, detail))
}

const NO_PRIMARY_KEY: &str = "onceflight_records has a key twice, so it lacks its primary key, as after a copy of the rows alone; see what \
    the requests with such keys did, delete the extra rows, and make id the primary key";

/// The columns of `Find`, in every database.
pub(super) mod column {
    pub const STATE: usize = 0;
    pub const EPOCH: usize = 1;
    pub const ATTEMPT: usize = 2;
    pub const TAKEN_OVER: usize = 3;
    pub const TOKEN: usize = 4;
    pub const IS_SAME_KEY: usize = 5;
    pub const FINGERPRINT: usize = 6;
    /// Microseconds. NULL: the lead has no lease.
    pub const LEASE_LEFT: usize = 7;
    pub const IS_EXPIRED: usize = 8;
    pub const IS_WATCHED: usize = 9;
    pub const IS_FORGOTTEN: usize = 10;
    pub const HAS_CHECKPOINT: usize = 11;
    /// A server sends it to the lead alone.
    pub const CHECKPOINT: usize = 12;
    pub const STATUS: usize = 13;
    /// A server sends an expired one to followers alone.
    pub const BODY: usize = 14;
    /// The table's schema, on a caller's connection to Postgres.
    #[cfg(feature = "capi-core")]
    pub const PLACE: usize = 15;
    /// Whether `Insert` has inserted a signpost there, too.
    #[cfg(feature = "capi-core")]
    pub const IS_POSTED: usize = 16;
}

/// The state of a row in MySQL whose record was dropped.
const GONE: i64 = 4;

/// A record that a claim has found.
pub(in crate::store) struct Found<'a, R> {
    cells: Cells<'a, R>,
    /// As the table has it.
    state: i64,
    pub standing: Standing<'a>,
    pub attempt: u32,
    lease_left: Option<Duration>,
}

/// What a claim does about it.
pub(in crate::store) enum Next {
    Answer(Claimed),
    /// The same, once the record has the mark that somebody waits.
    Watch(Claimed),
    /// The caller may lead. `succeeds`: with the next attempt, and the checkpoint.
    Replace {
        succeeds: bool,
    },
}

impl<'a, R: SqlRow> Found<'a, R> {
    pub fn of(row: &'a R, id: RecordId) -> Result<Self, Error> {
        let cells = Cells { row, id };
        let state = cells.number(column::STATE)?;
        if state == GONE {
            return Self::gone(cells);
        }
        if !cells.flag(column::IS_SAME_KEY)? {
            return Err(Error::store(format!(
                "record {id} belongs to another scope or key; it is damaged, or two keys have the same hash; check what its request did, \
                 then evict the record"
            )));
        }
        let lease_left = cells.span(column::LEASE_LEFT)?;
        let standing = Standing {
            state: cells.state(column::STATE)?,
            held: Held { token: cells.token(column::TOKEN)?, epoch: cells.number(column::EPOCH)? },
            fingerprint: cells.some_bytes(column::FINGERPRINT)?,
            has_checkpoint: cells.flag(column::HAS_CHECKPOINT)?,
            is_expired: cells.flag(column::IS_EXPIRED)?,
            is_live: state == 1 && lease_left != Some(Duration::ZERO),
        };
        let attempt = cells.number(column::ATTEMPT)?;
        Ok(Self { cells, state, standing, attempt, lease_left })
    }

    /// Nothing in such a row counts: evicting a damaged record leaves one.
    fn gone(cells: Cells<'a, R>) -> Result<Self, Error> {
        let epoch = cells.number::<i64>(column::EPOCH)?.cast_unsigned();
        let standing = Standing {
            state: RecordState::Released,
            held: Held { token: Token::NOBODY, epoch },
            fingerprint: None,
            has_checkpoint: false,
            is_expired: true,
            is_live: false,
        };
        Ok(Self { cells, state: GONE, standing, attempt: 0, lease_left: None })
    }

    pub fn judge(&self, claim: &Claim<'_>) -> Result<Next, Error> {
        let (cells, epoch) = (&self.cells, self.standing.held.epoch);
        Ok(Next::Answer(match judge_claim(claim, &self.standing) {
            ClaimVerdict::Leads { succeeds } => return Ok(Next::Replace { succeeds }),
            ClaimVerdict::LeadsAlready => Claimed::Lead(Grant {
                epoch,
                attempt: self.attempt,
                checkpoint: self.checkpoint()?,
                taken_over: cells.flag(column::TAKEN_OVER)?,
            }),
            ClaimVerdict::Completed => {
                let status = cells.number(column::STATUS)?;
                Claimed::Completed(Response::new(status, cells.bytes(column::BODY)?))
            }
            ClaimVerdict::InProgress => {
                // Callers that come after a `forget` follow the lead's successor.
                let epoch = epoch + u64::from(cells.flag(column::IS_FORGOTTEN)?);
                let claimed = Claimed::InProgress { epoch, lease_left: self.lease_left };
                if claim.watch && !cells.flag(column::IS_WATCHED)? {
                    return Ok(Next::Watch(claimed));
                }
                claimed
            }
            ClaimVerdict::Mismatch => Claimed::Mismatch,
            ClaimVerdict::Unknown => Claimed::Unknown,
        }))
    }

    pub fn checkpoint(&self) -> Result<Option<Box<[u8]>>, Error> {
        Ok(self.cells.some_bytes(column::CHECKPOINT)?.map(Into::into))
    }
}
