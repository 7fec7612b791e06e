//! A lead on a caller's connections, from its claim to its end.
//!
//! A lead without a lease is claimed and settled in the transaction of its work. One with a lease goes this way:
//!
//! | step | in which transaction | |
//! |-|-|-|
//! | `claim` | a short one, before the work begins | at most one caller leads |
//! | `renew` | short ones, while the work goes on | the leader lives |
//! | `mark` | each one of the work that commits | "this lead has committed", with its answer if that is known |
//! | `settle` | a short one, after the work | keeps the answer, frees the key or holds it |
//! | `recover`, `decide` | a short one | ends a lead that has fallen silent: see `staff.rs` |
//!
//! The work's transaction leaves the record to the renewals. It inserts the lead's *mark*, a row with a unique id. A successor, or
//! staff, insert the same row first. So one of the two fails, at every isolation level and on every node of a cluster. Only repeatable
//! work that knows its answer completes the record there instead, after its renewals have stopped: an earlier release knows no marks.
//!
//! A *signpost* is a row that leads from a second name to a record. By it, a key is found that comes back under another name: from
//! another caller, or at a view that has moved.
//!
//! Each statement of these steps is safe in a transaction of its own, and all steps may be sent again with the same token. Leads are
//! remembered for good, and no claim takes one over.

use std::time::Duration;

use super::DatabaseKind::{Mysql, Postgres, Sqlite};
use super::{Caller, Row};
use crate::error::Error;
use crate::store::sql::claim::{self, ClaimOrder, Found, Next, SqlClaim, column};
use crate::store::sql::rows::Cells;
use crate::store::sql::steps::{Database, SqlReply};
use crate::store::sql::{self, SqlParam, SqlParams, SqlStatement};
use crate::store::{Claim, Claimed, Held, RecordId, RecordKey, Response, Token};

const MARKS: &str = "onceflight: marks";
const SIGNPOSTS: &str = "onceflight: signposts";

/// The status of a mark without an answer: the work goes on, or has said that nothing happened.
pub(super) const COMMITTED: i32 = 0;
pub(super) const FREED: i32 = -1;

/// The first byte of a lead's checkpoint: whether work that has committed nothing may be done again. A note for staff follows.
pub(super) const REPEATABLE: u8 = b'r';
const HELD: u8 = b'h';

/// A purge drops so many at most.
const PURGED: usize = 200;

const LEADS: &str = "WHERE id = :id AND token = :token AND epoch = :epoch AND state = 1";

/// The right to do the work, and to settle it.
#[derive(Clone)]
pub(super) struct Lead {
    pub id: RecordId,
    pub held: Held,
    /// The table's schema in Postgres, since the work may change its `search_path`. Empty: where the connection finds the table.
    pub place: Vec<u8>,
}

/// What a caller wants to lead.
pub(super) struct Wish {
    pub key: RecordKey,
    pub fingerprint: Option<Vec<u8>>,
    pub token: Token,
    /// `None`: the claim is a part of the work's transaction.
    pub lease: Option<Duration>,
    pub note: Vec<u8>,
    pub is_repeatable: bool,
    pub signpost: Option<Signpost>,
}

/// A second name of a record.
pub(super) struct Signpost {
    pub key: Vec<u8>,
    /// The user that the framework has verified, or nothing. Two users don't share a signpost.
    pub user: Vec<u8>,
    pub ttl: Option<Duration>,
}

/// What a claim comes to.
pub(super) enum Outcome {
    Lead(Lead),
    Completed {
        response: Response,
        is_by_signpost: bool,
    },
    /// A lead whose lease has passed.
    Silent {
        id: RecordId,
        epoch: u64,
    },
    InProgress,
    Mismatch,
}

/// How a lead ends.
pub(super) enum End {
    /// The response is kept for so long. `None`: for good.
    Completed(Response, Option<Duration>),
    /// Nothing happened.
    Cancelled,
    /// It may have happened.
    Abandoned,
}

/// A row of the table: a record, a mark or a signpost.
pub(super) struct Stored {
    pub state: u8,
    pub held: Held,
    pub is_live: bool,
    is_expired: bool,
    /// An earlier release has claimed it for work that may be done again.
    pub is_dispensable: bool,
    pub status: i32,
    pub body: Vec<u8>,
    pub checkpoint: Vec<u8>,
}

/// A mark or a signpost that is to be written.
pub(super) struct Put<'a> {
    pub name: &'a RecordKey,
    pub status: i32,
    pub body: &'a [u8],
    pub checkpoint: &'a [u8],
    pub ttl: Option<Duration>,
}

impl Wish {
    fn claim(&self) -> Claim<'_> {
        Claim {
            token: self.token,
            fingerprint: self.fingerprint.as_deref(),
            // If a transaction commits its claim and no end, the lead is silent at once.
            lease: Some(self.lease.unwrap_or_default()),
            keep: None,
            take_over: false,
            watch: false,
            following: None,
        }
    }
}

impl Signpost {
    /// Returns the outcome for a caller whose signpost `post` points to the record `first`, or
    /// `None` if that record belongs to another verified user.
    fn outcome(&self, post: &Stored, id: RecordId, first: &Stored) -> Option<Outcome> {
        let (owner, user) = (&post.checkpoint, &self.user);
        match first.state {
            _ if !owner.is_empty() && !user.is_empty() && owner != user => None,
            2 => {
                let response = Response::new(first.status, &first.body);
                Some(Outcome::Completed { response, is_by_signpost: true })
            }
            _ if first.is_live => Some(Outcome::InProgress),
            _ => Some(Outcome::Silent { id, epoch: first.held.epoch }),
        }
    }
}

impl Lead {
    pub fn mark_name(&self) -> RecordKey {
        RecordKey::new(MARKS, format!("{} {}", self.id, self.held.epoch)).expect("a short scope")
    }

    pub fn with_token(&self, token: Token) -> Self {
        Self { held: Held { token, ..self.held }, ..self.clone() }
    }
}

impl Caller {
    pub(super) async fn claim(&self, wish: &Wish) -> Result<Outcome, Error> {
        let claim = wish.claim();
        let checkpoint =
            [&[if wish.is_repeatable { REPEATABLE } else { HELD }], &*wish.note].concat();
        let asked = SqlClaim { key: &wish.key, claim: &claim, checkpoint: Some(&checkpoint) };
        let post = match &wish.signpost {
            Some(signpost) => Some((RecordKey::new(SIGNPOSTS, &signpost.key)?, signpost)),
            None => None,
        };
        let (claimed, row) = self.judged(asked, wish.lease.is_none(), post.as_ref()).await?;
        let (id, row) = (wish.key.id(), row.unwrap_or_default());
        let cells = Cells { row: &row, id };
        let lead = match claimed {
            Claimed::Lead(grant) => {
                let place = if self.is(Postgres) { cells.bytes(column::PLACE)? } else { b"" };
                Lead {
                    id,
                    held: Held { token: wish.token, epoch: grant.epoch },
                    place: place.into(),
                }
            }
            Claimed::Completed(response) => {
                return Ok(Outcome::Completed { response, is_by_signpost: false });
            }
            Claimed::Unknown => {
                return Ok(Outcome::Silent { id, epoch: cells.number(column::EPOCH)? });
            }
            Claimed::InProgress { .. } => return Ok(Outcome::InProgress),
            Claimed::Mismatch => return Ok(Outcome::Mismatch),
        };
        // Only the row of Postgres's `Insert` has that column.
        let is_posted = cells.flag(column::IS_POSTED).unwrap_or(false);
        if let Some((name, signpost)) = post.filter(|_| !is_posted)
            && let Some(first) = self.follow(&name, signpost, &lead).await?
        {
            self.end(&lead, &End::Cancelled).await?;
            return Ok(first);
        }
        Ok(Outcome::Lead(lead))
    }

    /// Returns the outcome that a claim would have, without writing or locking anything. `None`
    /// means that the claim would lead.
    pub(super) async fn find(&self, wish: &Wish) -> Result<Option<Outcome>, Error> {
        let id = wish.key.id();
        let asked = SqlClaim { key: &wish.key, claim: &wish.claim(), checkpoint: None };
        if let Some((claimed, row)) = self.answer_without_lock(asked).await? {
            let cells = Cells { row: &row.unwrap_or_default(), id };
            return Ok(Some(match claimed {
                Claimed::Completed(response) => {
                    Outcome::Completed { response, is_by_signpost: false }
                }
                Claimed::Unknown => Outcome::Silent { id, epoch: cells.number(column::EPOCH)? },
                Claimed::Lead(_) => return Ok(None),
                Claimed::InProgress { .. } => Outcome::InProgress,
                Claimed::Mismatch => Outcome::Mismatch,
            }));
        }
        let Some(signpost) = &wish.signpost else { return Ok(None) };
        let name = RecordKey::new(SIGNPOSTS, &signpost.key)?;
        let Some(post) = self.read(name.id(), "").await? else { return Ok(None) };
        let target = self.target_of(&post, id).await?;
        Ok(target.and_then(|(id, first)| signpost.outcome(&post, id, &first)))
    }

    /// Claims in the order that suits the database. `is_within`: the transaction goes on with the work.
    async fn judged(
        &self,
        asked: SqlClaim<'_>,
        is_within: bool,
        post: Option<&(RecordKey, &Signpost)>,
    ) -> Result<claim::Judged<Row>, Error> {
        let mut db = Claiming { db: self, post };
        let order = match self.dialect.kind {
            Postgres => ClaimOrder::InsertFirst,
            Mysql if is_within => ClaimOrder::InLine,
            Mysql => ClaimOrder::FindThenLock,
            Sqlite => {
                // A replay needs no lock. But a transaction that has read can't wait for one.
                if !is_within && let Some(answered) = self.answer_without_lock(asked).await? {
                    return Ok(answered);
                }
                self.lock_file().await?;
                ClaimOrder::FindFirst
            }
        };
        claim::claim(&mut db, asked, order).await
    }

    async fn answer_without_lock(
        &self,
        SqlClaim { key, claim, .. }: SqlClaim<'_>,
    ) -> Result<Option<claim::Judged<Row>>, Error> {
        let id = key.id();
        let params = [
            ("id", (&id.0).into()),
            ("scope", key.scope().into()),
            ("key", key.key().into()),
            ("token", (&claim.token.0).into()),
            ("follows", false.into()),
        ];
        let Some(row) = self.statement(SqlStatement::Find, &params).await?.rows.pop() else {
            return Ok(None);
        };
        Ok(match Found::of(&row, id)?.judge(claim)? {
            Next::Answer(claimed) => Some((claimed, Some(row))),
            Next::Watch(_) | Next::Replace { .. } => None,
        })
    }

    /// Takes SQLite's write lock. The clocks are read for each query, so a lease begins after the wait.
    pub(super) async fn lock_file(&self) -> Result<(), Error> {
        if self.is(Sqlite) {
            self.statement(SqlStatement::Queue, &[]).await?;
        }
        Ok(())
    }

    /// What has become of the record that came first. `None`: the lead may go on. It must see what others have committed, so it needs
    /// READ COMMITTED.
    async fn follow(
        &self,
        name: &RecordKey,
        signpost: &Signpost,
        lead: &Lead,
    ) -> Result<Option<Outcome>, Error> {
        let (user, ttl) = (&*signpost.user, signpost.ttl);
        let put = Put { name, status: 0, body: &lead.id.0, checkpoint: user, ttl };
        while !self.put(lead, &put).await? {
            let Some(post) = self.read(name.id(), "").await? else { continue };
            if let Some((id, first)) = self.target_of(&post, lead.id).await? {
                return Ok(signpost.outcome(&post, id, &first));
            }
            // By its token: another lead may have taken it meanwhile, also one of the record that it names.
            self.drop_row(name, &lead.with_token(post.held.token)).await?;
        }
        Ok(None)
    }

    /// Returns the record that a signpost points to, unless it is `own`, released or expired.
    async fn target_of(
        &self,
        post: &Stored,
        own: RecordId,
    ) -> Result<Option<(RecordId, Stored)>, Error> {
        let named = post.body.as_slice().try_into().map(RecordId);
        let Some(id) = named.ok().filter(|id| *id != own) else { return Ok(None) };
        let found = self.read(id, "").await?;
        Ok(found.filter(|it| matches!(it.state, 1 | 2) && !it.is_expired).map(|it| (id, it)))
    }

    /// Gives back what a claim may have got whose answer was lost.
    pub(super) async fn withdraw(&self, id: RecordId, token: Token) -> Result<(), Error> {
        if let Some(found) = self.read(id, "").await?.filter(|found| found.held.token == token) {
            self.end(&Lead { id, held: found.held, place: Vec::new() }, &End::Cancelled).await?;
        }
        Ok(())
    }

    /// `false`: the lead is over.
    pub(super) async fn renew(&self, lead: &Lead, lease: Duration) -> Result<bool, Error> {
        let renew = "UPDATE {records} SET lease_until = {lease_end}";
        self.change(lead, renew, &[("lease", lease.into())]).await
    }

    /// The last step of a transaction of the work. `false`: the lead is barred, so the transaction mustn't commit.
    pub(super) async fn mark(&self, lead: &Lead, end: Option<&End>) -> Result<bool, Error> {
        let (status, body, ttl) = match end {
            Some(End::Completed(response, ttl)) => (response.status(), response.data(), *ttl),
            Some(End::Cancelled) => (FREED, &[][..], None),
            Some(End::Abandoned) | None => (COMMITTED, &[][..], None),
        };
        let seconds = ttl.map(|ttl| ttl.as_secs_f64().to_string()).unwrap_or_default();
        let name = &lead.mark_name();
        self.put(lead, &Put { name, status, body, checkpoint: seconds.as_bytes(), ttl: None }).await
    }

    /// `false`: the lead is over.
    pub(super) async fn settle(
        &self,
        lead: &Lead,
        end: &End,
        has_mark: bool,
    ) -> Result<bool, Error> {
        let is_done = self.end(lead, end).await?;
        // The mark of an abandoned lead tells staff that it has committed.
        if has_mark && !matches!(end, End::Abandoned) {
            self.drop_row(&lead.mark_name(), lead).await?;
        }
        Ok(is_done)
    }

    pub(super) async fn end(&self, lead: &Lead, end: &End) -> Result<bool, Error> {
        match end {
            End::Completed(response, ttl) => {
                let complete = "UPDATE {records} SET state = 2, status = :status, body = :body, checkpoint = NULL, {expire}";
                let (status, body) = (response.status().into(), response.data().into());
                let params = [("status", status), ("body", body), ("ttl", (*ttl).into())];
                self.change(lead, complete, &params).await
            }
            End::Cancelled => self.change(lead, "{cancel}", &[]).await,
            End::Abandoned => {
                let abandon = "UPDATE {records} SET token = :nobody, lease_until = {lease_end}";
                let params = [("nobody", (&Token::NOBODY.0).into()), ("lease", SqlParam::Int(0))];
                self.change(lead, abandon, &params).await
            }
        }
    }

    /// Drops some of the records that have expired.
    pub(super) async fn purge(&self) -> Result<(), Error> {
        if self.is(Sqlite) {
            self.query("{redate}", b"", &[]).await?;
        }
        self.statement(SqlStatement::Purge, &[("max", PURGED.into())]).await.map(drop)
    }

    /// Changes a lead's record if it is still that lead's.
    async fn change(
        &self,
        lead: &Lead,
        change: &str,
        params: &SqlParams<'_>,
    ) -> Result<bool, Error> {
        let params = [&sql::lead(&lead.id, &lead.held), params].concat();
        Ok(self.query(&format!("{change} {LEADS}"), &lead.place, &params).await?.count == 1)
    }

    /// Writes a row for a lead, unless it is there with another token.
    pub(super) async fn put(&self, lead: &Lead, put: &Put<'_>) -> Result<bool, Error> {
        let id = put.name.id();
        let params = [
            ("id", (&id.0).into()),
            ("scope", put.name.scope().into()),
            ("key", put.name.key().into()),
            ("token", (&lead.held.token.0).into()),
            ("epoch", lead.held.epoch.into()),
            ("status", put.status.into()),
            ("body", put.body.into()),
            ("checkpoint", put.checkpoint.into()),
            ("ttl", put.ttl.into()),
        ];
        let count = self.query("{put}", &lead.place, &params).await?.count;
        if count == 1 || !self.is(Mysql) {
            return Ok(count == 1);
        }
        // Only for a row that was there: a transaction that is older than the table can't read it.
        let whose = "SELECT token FROM {records} WHERE id = :id FOR UPDATE";
        let row = self.query(whose, &lead.place, &params).await?.rows.pop().unwrap_or_default();
        Ok(Cells { row: &row, id }.bytes(0)? == lead.held.token.0)
    }

    /// Drops a mark or a signpost that has the lead's token.
    pub(super) async fn drop_row(&self, name: &RecordKey, lead: &Lead) -> Result<(), Error> {
        let id = name.id();
        let params = [("id", (&id.0).into()), ("token", (&lead.held.token.0).into())];
        self.query("DELETE FROM {records} WHERE id = :id AND token = :token", &lead.place, &params)
            .await
            .map(drop)
    }

    pub(super) async fn read(&self, id: RecordId, lock: &str) -> Result<Option<Stored>, Error> {
        const READ: &str = "SELECT state, token, epoch, {is_live}, {is_expired}, {is_dispensable}, status, body, checkpoint
            FROM {records} WHERE id = :id ";
        let mut reply = self.query(&[READ, lock].concat(), b"", &[("id", (&id.0).into())]).await?;
        let Some(row) = reply.rows.pop() else { return Ok(None) };
        let cells = Cells { row: &row, id };
        Ok(Some(Stored {
            state: cells.number(0)?,
            held: Held { token: cells.token(1)?, epoch: cells.number(2)? },
            is_live: cells.some_number(3)? == Some(1),
            is_expired: cells.flag(4)?,
            is_dispensable: cells.flag(5)?,
            status: cells.some_number(6)?.map_or(Ok(0), |_| cells.number(6))?,
            body: cells.some_bytes(7)?.unwrap_or_default().into(),
            checkpoint: cells.some_bytes(8)?.unwrap_or_default().into(),
        }))
    }
}

/// The caller's connection while it claims. In Postgres, the statement that inserts the record inserts the signpost, too.
struct Claiming<'a> {
    db: &'a Caller,
    post: Option<&'a (RecordKey, &'a Signpost)>,
}

impl Database for Claiming<'_> {
    type Row = Row;

    async fn ask(
        &mut self,
        statement: SqlStatement,
        params: &SqlParams<'_>,
    ) -> Result<SqlReply<Row>, Error> {
        let Some((name, signpost)) = self.post else {
            return self.db.statement(statement, params).await;
        };
        let id = name.id();
        let post = [
            ("post_id", (&id.0).into()),
            ("post_scope", name.scope().into()),
            ("post_key", name.key().into()),
            ("post_user", signpost.user.as_slice().into()),
            ("post_ttl", signpost.ttl.into()),
        ];
        self.db.statement(statement, &[params, &post].concat()).await
    }
}
