//! Leads that have fallen silent, and answers that may no longer be kept. `leads.rs` explains marks.

use std::time::Duration;

use super::Caller;
use super::DatabaseKind::Mysql;
use super::leads::{COMMITTED, End, FREED, Lead, Put, REPEATABLE, Stored};
use crate::error::Error;
use crate::store::sql::SqlParam;
use crate::store::sql::rows::{Cells, corrupt, id_at};
use crate::store::{Held, RecordId, Response, Token};

/// For so long a mark keeps its lead from committing.
const BARRED_FOR: Duration = Duration::from_secs(30 * 24 * 3600);

/// What has become of a silent lead.
pub(super) enum Recovered {
    /// It is over, or isn't silent any more: claim again.
    Changed,
    InProgress,
    Unknown,
}

/// A lead of which nobody knows whether its work took effect.
pub(super) struct Open {
    pub epoch: u64,
    pub key: Vec<u8>,
    pub note: Vec<u8>,
    /// When its work began, in seconds since 1970.
    pub since: i64,
    pub has_committed: bool,
}

impl Caller {
    /// Ends a silent lead if its mark tells how. It needs a transaction.
    pub(super) async fn recover(&self, id: RecordId, epoch: u64) -> Result<Recovered, Error> {
        self.lock_file().await?;
        let Some(found) = self.read(id, "{unless_locked}").await? else {
            // It is gone, or a view of an earlier release has its lock.
            let is_gone = self.read(id, "").await?.is_none();
            return Ok(if is_gone { Recovered::Changed } else { Recovered::InProgress });
        };
        if found.held.epoch != epoch || found.state != 1 || found.is_live {
            return Ok(Recovered::Changed);
        }
        let lead = Lead { id, held: found.held, place: Vec::new() };
        let is_repeatable = found.is_dispensable || found.checkpoint.first() == Some(&REPEATABLE);
        let mark = if is_repeatable { self.bar(&lead).await? } else { self.mark_of(&lead).await? };
        if self.settle_by(mark.as_ref(), &lead).await? {
            return Ok(Recovered::Changed);
        }
        if !is_repeatable || mark.is_none_or(|mark| mark.held.token != Token::NOBODY) {
            return Ok(Recovered::Unknown);
        }
        self.end(&lead, &End::Cancelled).await?;
        Ok(Recovered::Changed)
    }

    /// The leads of a scope that were abandoned, or whose lease passed `quiet` ago. It only reads.
    pub(super) async fn undecided(
        &self,
        scope: &[u8],
        quiet: Duration,
    ) -> Result<Vec<Open>, Error> {
        const SILENT: &str = "SELECT id, epoch, {key}, checkpoint, {since} FROM {records}
            WHERE scope = :scope AND state = 1 AND NOT {is_dispensable} AND (token = :nobody OR {is_quiet})";
        let params = [
            ("scope", scope.into()),
            ("nobody", (&Token::NOBODY.0).into()),
            ("quiet", quiet.into()),
        ];
        let mut found = Vec::new();
        for row in self.query(SILENT, b"", &params).await?.rows {
            let id = id_at(&row, 0)?;
            let cells = Cells { row: &row, id };
            let (epoch, said) = (cells.number(1)?, cells.some_bytes(3)?.unwrap_or_default());
            let lead = Lead { id, held: Held { token: Token::NOBODY, epoch }, place: Vec::new() };
            let mark = self.mark_of(&lead).await?.filter(|mark| mark.held.token != Token::NOBODY);
            // Otherwise the next claim recovers it.
            let is_open = match &mark {
                Some(mark) => mark.status == COMMITTED,
                None => said.first() != Some(&REPEATABLE),
            };
            if is_open {
                let (key, note) = (cells.bytes(2)?.into(), said.get(1..).unwrap_or_default());
                let (since, has_committed) = (cells.number(4)?, mark.is_some());
                found.push(Open { epoch, key, note: note.into(), since, has_committed });
            }
        }
        Ok(found)
    }

    /// Settles a silent lead for somebody who has found out what happened. It needs a transaction. `false`: the lead isn't open any more.
    pub(super) async fn decide(&self, epoch: u64, end: &End) -> Result<bool, Error> {
        const WHICH: &str = "SELECT id FROM {records} WHERE epoch = :epoch AND state = 1";
        const BAR: &str = "UPDATE {records} SET token = :nobody, {expire} WHERE id = :id";
        self.lock_file().await?;
        let Some(row) = self.query(WHICH, b"", &[("epoch", epoch.into())]).await?.rows.pop() else {
            return Ok(false);
        };
        let id = id_at(&row, 0)?;
        let is_open =
            |found: &Stored| found.held.epoch == epoch && found.state == 1 && !found.is_live;
        let Some(found) = self.read(id, "{unless_locked}").await?.filter(is_open) else {
            return Ok(false);
        };
        let lead = Lead { id, held: found.held, place: Vec::new() };
        if self.settle_by(self.bar(&lead).await?.as_ref(), &lead).await? {
            return Ok(false);
        }
        // The work may have committed once. It mustn't commit again.
        let mark = lead.mark_name().id();
        let params = [
            ("id", (&mark.0).into()),
            ("nobody", (&Token::NOBODY.0).into()),
            ("ttl", BARRED_FOR.into()),
        ];
        self.query(BAR, b"", &params).await?;
        self.end(&lead, end).await
    }

    /// Replaces the answers of a scope that contain `in_answer`, or whose key ends with `in_key`. Returns how many.
    pub(super) async fn drop_answers(
        &self,
        scope: &[u8],
        [in_answer, in_key, instead]: [&[u8]; 3],
    ) -> Result<u64, Error> {
        const REPLACE: &str = "UPDATE {records} SET body = :instead WHERE scope = :scope AND state = 2 AND body <> :instead
            AND ({in_body} OR substr({key}, length({key}) + 1 - length(:in_key)) = :in_key)";
        let params =
            [("scope", scope), ("in_answer", in_answer), ("in_key", in_key), ("instead", instead)];
        let params = params.map(|(name, bytes)| (name, SqlParam::Bytes(bytes)));
        Ok(self.query(REPLACE, b"", &params).await?.count)
    }

    /// Returns the note that a lead was claimed with, or nothing if the record is gone.
    pub(super) async fn note(&self, id: RecordId) -> Result<Vec<u8>, Error> {
        let checkpoint = self.read(id, "").await?.map(|it| it.checkpoint).unwrap_or_default();
        Ok(checkpoint.get(1..).unwrap_or_default().into())
    }

    /// Returns the keys of the completed records in `scope` that end with `suffix`.
    pub(super) async fn completed(
        &self,
        scope: &[u8],
        suffix: &[u8],
    ) -> Result<Vec<Vec<u8>>, Error> {
        const COMPLETED: &str = "SELECT id, {key} FROM {records} WHERE scope = :scope AND state = 2
            AND substr({key}, length({key}) + 1 - length(:suffix)) = :suffix";
        let params = [("scope", scope.into()), ("suffix", suffix.into())];
        let rows = self.query(COMPLETED, b"", &params).await?.rows;
        rows.iter().map(|row| Ok(Cells { row, id: id_at(row, 0)? }.bytes(1)?.into())).collect()
    }

    /// Removes a completed record, so that the next claim leads. Returns whether there was one.
    pub(super) async fn release(&self, id: RecordId) -> Result<bool, Error> {
        const RELEASE: &str = "{cancel} WHERE id = :id AND state = 2";
        Ok(self.query(RELEASE, b"", &[("id", (&id.0).into())]).await?.count == 1)
    }

    /// Drops all records, as between two tests.
    pub(super) async fn empty(&self) -> Result<(), Error> {
        self.query("DELETE FROM {records}", b"", &[]).await.map(drop)
    }

    async fn mark_of(&self, lead: &Lead) -> Result<Option<Stored>, Error> {
        self.read(lead.mark_name().id(), "").await
    }

    /// Inserts a lead's mark before its work can. Returns the mark that there is then.
    async fn bar(&self, lead: &Lead) -> Result<Option<Stored>, Error> {
        let name = &lead.mark_name();
        if self.is(Mysql) {
            // A connection that has died without a word may hold it.
            let is_free = "SELECT 1 FROM {records} WHERE id = :id FOR UPDATE NOWAIT";
            self.query(is_free, b"", &[("id", (&name.id().0).into())]).await?;
        }
        let bar =
            Put { name, status: COMMITTED, body: b"", checkpoint: b"", ttl: Some(BARRED_FOR) };
        self.put(&lead.with_token(Token::NOBODY), &bar).await?;
        self.read(name.id(), "{as_committed}").await
    }

    /// Does what a leader would have done that died after its last commit. `false`: its mark doesn't say.
    async fn settle_by(&self, mark: Option<&Stored>, lead: &Lead) -> Result<bool, Error> {
        let Some(mark) = mark.filter(|mark| mark.status != COMMITTED) else { return Ok(false) };
        let end = if mark.status == FREED {
            End::Cancelled
        } else {
            End::Completed(Response::new(mark.status, &mark.body), ttl_of(mark, lead)?)
        };
        self.end(lead, &end).await?;
        self.drop_row(&lead.mark_name(), &lead.with_token(mark.held.token)).await?;
        Ok(true)
    }
}

/// For how long the answer in a mark is to be kept: its checkpoint has the seconds, or nothing.
fn ttl_of(mark: &Stored, lead: &Lead) -> Result<Option<Duration>, Error> {
    if mark.checkpoint.is_empty() {
        return Ok(None);
    }
    let seconds = str::from_utf8(&mark.checkpoint).ok().and_then(|seconds| seconds.parse().ok());
    Ok(Duration::try_from_secs_f64(seconds.ok_or_else(|| corrupt(lead.id))?).ok())
}
