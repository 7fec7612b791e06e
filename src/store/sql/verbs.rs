//! What a store does, over any way to run a statement: on a connection of the pool, or within the caller's own transaction.

use std::time::Duration;

use super::SqlStatement::{
    self, Abandon, Checkpoint, Complete, Evict, List, Look, Read, Release as ReleaseStatement,
    Renew,
};
use super::answers::{self, SqlFound};
use super::claim::{ClaimOrder, SqlClaim};
use super::steps::{Blocking, finish};
use super::{SqlParam, SqlParams, SqlRow, SqlRun};
use crate::error::{Error, ErrorKind};
use crate::store::checkpoints::next_checkpoint;
use crate::store::rules::judge_settle;
use crate::store::{
    Claim, Claimed, Held, Record, RecordId, RecordKey, RecordState, Release, Response, Settled,
};

pub(in crate::store) fn claim(
    run: &mut impl SqlRun,
    key: &RecordKey,
    claim: &Claim<'_>,
    order: ClaimOrder,
) -> Result<Claimed, Error> {
    fits(run, "key", key.key().len())?;
    let whole = key.key().len() + claim.fingerprint.map_or(0, <[u8]>::len);
    fits(run, "key with its fingerprint", whole)?;
    let asked = SqlClaim { key, claim, checkpoint: None };
    Ok(finish(super::claim::claim(&mut Blocking(run), asked, order))?.0)
}

pub(in crate::store) fn renew(
    run: impl SqlRun,
    key: &RecordKey,
    held: Held,
    lease: Option<Duration>,
) -> Result<Settled, Error> {
    settle(run, key, held, RecordState::InProgress, Renew, &[("lease", lease.into())])
}

pub(in crate::store) fn checkpoint(
    run: impl SqlRun,
    key: &RecordKey,
    held: Held,
    data: &[u8],
) -> Result<Settled, Error> {
    fits(&run, "checkpoint", data.len())?;
    let params = [("data", data.into()), ("number", next_checkpoint().into())];
    settle(run, key, held, RecordState::InProgress, Checkpoint, &params)
}

pub(in crate::store) fn complete(
    run: impl SqlRun,
    key: &RecordKey,
    held: Held,
    response: &Response,
    ttl: Duration,
) -> Result<Settled, Error> {
    fits(&run, "response", response.data().len())?;
    let (status, body) = (response.status().into(), response.data().into());
    let params = [("status", status), ("body", body), ("ttl", ttl.into())];
    settle(run, key, held, RecordState::Completed, Complete, &params)
}

pub(in crate::store) fn release(
    run: impl SqlRun,
    key: &RecordKey,
    held: Held,
    release: Release,
) -> Result<Settled, Error> {
    match release {
        Release::Cancel { successor, keep } => {
            let params = [("successor", successor.into()), ("keep", keep.into())];
            settle(run, key, held, RecordState::Released, ReleaseStatement, &params)
        }
        Release::Abandon => settle(run, key, held, RecordState::Released, Abandon, &[]),
    }
}

/// Changes the record of a lead that is still that key's. If there was nothing to change, it looks why: what has reached its goal by
/// an earlier call is done.
pub(in crate::store) fn settle(
    mut run: impl SqlRun,
    key: &RecordKey,
    held: Held,
    goal: RecordState,
    statement: SqlStatement,
    params: &SqlParams<'_>,
) -> Result<Settled, Error> {
    let id = key.id();
    let params = [&lead(&id, &held)[..], params].concat();
    loop {
        if run.count(statement, &params)? > 0 {
            return Ok(Settled::Done);
        }
        let found = look(&mut run, id)?.map(|found| (found.held, found.state));
        if let Some(settled) = judge_settle(held, goal, found) {
            return Ok(settled);
        }
        // A claim or checkpoint was committed between the two.
    }
}

/// The parameters that all statements about a lead begin with.
pub(in crate::store) fn lead<'a>(
    id: &'a RecordId,
    held: &'a Held,
) -> [(&'static str, SqlParam<'a>); 3] {
    [("id", (&id.0).into()), ("token", (&held.token.0).into()), ("epoch", held.epoch.into())]
}

/// Who leads a record.
pub(in crate::store) fn look(
    run: &mut impl SqlRun,
    id: RecordId,
) -> Result<Option<SqlFound>, Error> {
    let rows = run.rows(Look, &[("id", (&id.0).into())])?;
    rows.first().map(|row| answers::looked(id, row)).transpose()
}

/// Its epoch, whatever else stands in it.
pub(in crate::store) fn epoch(run: &mut impl SqlRun, id: RecordId) -> Result<Option<i64>, Error> {
    let rows = run.rows(Look, &[("id", (&id.0).into())])?;
    rows.first().map_or(Ok(None), |row| row.some_number("epoch", id))
}

/// A record, expired or not.
pub(in crate::store) fn read(
    run: &mut impl SqlRun,
    key: &RecordKey,
) -> Result<Option<Record>, Error> {
    let id = key.id();
    let rows = run.rows(Read, &[("id", (&id.0).into())])?;
    let Some(row) = rows.first() else { return Ok(None) };
    let Some(mut record) = answers::record(row)? else { return Ok(None) };
    key.check(record.key.scope(), record.key.key())?;
    if record.state == RecordState::Completed {
        record.response = Some(answers::response(row, id)?);
    }
    Ok(Some(record))
}

pub(in crate::store) fn list(
    run: &mut impl SqlRun,
    scope: &[u8],
    after: Option<RecordId>,
    max: usize,
) -> Result<Vec<Record>, Error> {
    let after = after.as_ref().map_or(&[][..], |id| &id.0);
    let params = [("scope", scope.into()), ("after", after.into()), ("max", max.into())];
    let rows = run.rows(List, &params)?;
    rows.iter().filter_map(|row| answers::record(row).transpose()).collect()
}

pub(in crate::store) fn evict(run: &mut impl SqlRun, id: RecordId) -> Result<bool, Error> {
    while let Some(epoch) = epoch(run, id)? {
        // Nothing is changed, if another leads meanwhile: then that one.
        if run.count(Evict, &[("id", (&id.0).into()), ("epoch", SqlParam::Int(epoch))])? > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

fn fits<T: SqlRun>(run: &T, what: &str, size: usize) -> Result<(), Error> {
    let most = run.most();
    if size <= most {
        return Ok(());
    }
    let detail = format!(
        "the {what} has {size} bytes, and this server takes at most {most}; make it smaller{}",
        T::MORE
    );
    Err(Error::new(ErrorKind::TooLarge, detail))
}
