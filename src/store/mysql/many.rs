//! Batch operations: many keys in one transaction. MySQL has no array parameters, so values are
//! inlined as numbers and hexadecimal literals.
//!
//! A batch of claims first reads the records in a separate round trip, so that replays take no
//! locks and consume no epochs.

use std::collections::HashMap;
use std::fmt::Write;
use std::mem;
use std::time::{Duration, Instant};

use mysql::Row;

use super::statements::fill;
use super::wire::MysqlReply;
use super::{MysqlStore, durability};
use crate::error::Error;
use crate::store::sql::claim::{ExistingRecord, column};
use crate::store::sql::rows::{self, Cells};
use crate::store::sql::{self, SqlParam, SqlParams, ops};
use crate::store::{
    Claim, Claimed, Completion, Held, MysqlStatement, Record, RecordId, RecordKey, RecordState,
};

/// Selects the columns of `Find`, followed by the scope, key and ID. `claim` compares the scope and
/// key on the client.
const READ: &str = "SELECT state, epoch, attempt, taken_over, token, 1, fingerprint, nullif(lease_until, {never}) - {now}, expires_at <= {now},
    watched, coalesce(status, 0) < 0, checkpoint IS NOT NULL, checkpoint, status, body, scope, `key`, id FROM onceflight_records WHERE id IN ";

const OWNERS: &str = "SELECT token, epoch, state, attempt, id FROM onceflight_records WHERE id IN ";

/// The columns of `Read`.
const RECORDS: &str = "SELECT id, scope, `key`, state, fingerprint, epoch, attempt, nullif(lease_until, {never}) - {now},
    nullif(expires_at, {never}) - {now}, status, body, checkpoint FROM onceflight_records WHERE state <> 4 AND id IN ";

const EPOCHS: &str = "SELECT epoch, id FROM onceflight_records WHERE state <> 4 AND id IN ";

const INSERT: &str = "INSERT INTO onceflight_records
    (id, scope, `key`, fingerprint, state, token, attempt, taken_over, lease_until, keep, expires_at, watched, created_at) VALUES ";

const NEW_ROW: &str = "(?, ?, ?, ?, 1, ?, 1, false, coalesce(@onceflight_began + ?, {never}), ?,
    coalesce(@onceflight_began + ? + ?, {never}), false, utc_timestamp(6))";

pub(super) fn claim(
    store: &MysqlStore,
    claims: &[(&RecordKey, Claim<'_>)],
    deadline: Instant,
) -> Result<Vec<Option<Claimed>>, Error> {
    let highest_seen = store.highest.get();
    let mut rows = read_claimed(store, claims, deadline)?;
    let vacant = claims.iter().filter(|(key, claim)| is_vacant(key, claim, rows.get(&key.id())));
    let vacant: Vec<_> = vacant.collect();
    if let Some((first, _)) = vacant.first() {
        let mut insert = INSERT.to_owned();
        let new_row = fill(NEW_ROW);
        for (key, claim) in &vacant {
            let id = key.id().0;
            let lease = claim.lease.into();
            let keep = claim.keep.into();
            let scope = key.scope().into();
            let name = key.key().into();
            let fingerprint = claim.fingerprint.into();
            let token = (&claim.token.0).into();
            let values = [(&id).into(), scope, name, fingerprint, token, lease, keep, lease, keep];
            append_with_literals(&mut insert, &new_row, &values);
            insert.push(',');
        }
        insert.pop();
        insert.push(' ');
        insert.push_str(include_str!("sql/claim_many.sql"));
        let read = fill(READ) + &ids(vacant.iter().map(|(key, _)| *key));
        rows.extend(change(store, first.id(), &insert, &read, true, deadline)?);
    }
    let outcome = |(key, claim): &(&RecordKey, Claim<'_>)| {
        let id = key.id();
        let row = rows.get(&key.id())?;
        has_key(row, key).then(|| ops::outcome(row, id, claim))?
    };
    let mut results: Vec<_> = claims.iter().map(outcome).collect();
    store.highest.observe_batch(highest_seen, &mut results);
    Ok(results)
}

/// Reads the records of a batch of claims. If an earlier call with the same tokens was granted a
/// lead, the log is flushed, because that lead may not be on disk yet.
fn read_claimed(
    store: &MysqlStore,
    claims: &[(&RecordKey, Claim<'_>)],
    deadline: Instant,
) -> Result<HashMap<RecordId, Row>, Error> {
    let read = fill(READ) + &ids(claims.iter().map(|(key, _)| *key));
    store.pool.with(deadline, |connection| {
        let rows = by_id(connection.query(&read, deadline)?);
        let repeated = claims.iter().find_map(|(key, claim)| {
            let id = key.id();
            let token = Cells { row: rows.get(&id)?, id }.token(column::TOKEN).ok()?;
            (token == claim.token).then_some(id)
        });
        if let Some(id) = repeated {
            durability::flush_log(connection, id, deadline)?;
        }
        Ok(rows)
    })
}

/// Returns whether the batch may grant this claim a lead, given the key's row from [`READ`].
///
/// A claim that follows a lead is left to the single call, because that claim must receive the
/// lead's response even if the response has expired by the time of the insert.
fn is_vacant(key: &RecordKey, claim: &Claim<'_>, row: Option<&Row>) -> bool {
    let is_replaceable = |row| {
        let Ok(found) = ExistingRecord::decode(row, key.id()) else { return false };
        found.summary.is_expired && found.summary.held.token != claim.token && has_key(row, key)
    };
    claim.following.is_none() && row.is_none_or(is_replaceable)
}

/// Returns whether a row from [`READ`] has this scope and key.
fn has_key(row: &Row, key: &RecordKey) -> bool {
    let cells = Cells { row, id: key.id() };
    match (cells.bytes(15), cells.bytes(16)) {
        (Ok(scope), Ok(name)) => key.check(scope, name).is_ok(),
        _ => false,
    }
}

pub(super) fn renew(
    store: &MysqlStore,
    leads: &[(&RecordKey, Held)],
    lease: Option<Duration>,
    deadline: Instant,
) -> Result<Vec<bool>, Error> {
    let params = |_| vec![("lease", lease.into())];
    settle(store, leads, MysqlStatement::Renew, params, RecordState::InProgress, deadline)
}

pub(super) fn complete(
    store: &MysqlStore,
    all: &[Completion<'_>],
    deadline: Instant,
) -> Result<Vec<bool>, Error> {
    let leads: Vec<_> = all.iter().map(|it| (it.key, it.held)).collect();
    let params = |at: usize| {
        let Completion { response, ttl, .. } = all[at];
        vec![
            ("status", response.status().into()),
            ("body", response.data().into()),
            ("ttl", ttl.into()),
            // Only a single completion reports a `forget`.
            ("forgotten", false.into()),
        ]
    };
    settle(store, &leads, MysqlStatement::Complete, params, RecordState::Completed, deadline)
}

pub(super) fn read(
    store: &MysqlStore,
    keys: &[&RecordKey],
    deadline: Instant,
) -> Result<Vec<Option<Record>>, Error> {
    let read = fill(RECORDS) + &ids(keys.iter().copied());
    let mut reply = store.pool.with(deadline, |connection| connection.query(&read, deadline))?;
    ops::records(keys, &reply.results.pop().unwrap_or_default())
}

/// Evicts the records of `keys`. The update matches only epochs that were read beforehand. Even if
/// it reaches the server late, it therefore cannot remove a newer record.
///
/// A batch that finds only tombstones doesn't flush the log. The table evicts a batch only to claim
/// the same keys, and that claim makes all earlier commits durable.
pub(super) fn evict(
    store: &MysqlStore,
    keys: &[&RecordKey],
    deadline: Instant,
) -> Result<Vec<bool>, Error> {
    let Some(first) = keys.first() else { return Ok(Vec::new()) };
    let look = EPOCHS.to_owned() + &ids(keys.iter().copied());
    let epochs =
        || store.pool.with(deadline, |connection| connection.query(&look, deadline)).map(by_id);
    let mut found = epochs()?;
    let mut changes = String::new();
    for key in keys {
        let id = key.id();
        let Some(row) = found.get(&id) else { continue };
        let epoch = SqlParam::Int(Cells { row, id }.number(0)?);
        let params = [("id", (&id.0).into()), ("epoch", epoch)];
        let values = store.texts.in_order(MysqlStatement::Evict, &params);
        append_with_literals(&mut changes, store.texts.own(MysqlStatement::Evict), &values);
        changes.push(';');
    }
    if changes.pop().is_some() {
        // `change` also succeeds if the request was too large to send, so read the records again to
        // see which ones were evicted.
        change(store, first.id(), &changes, "SELECT 1", false, deadline)?;
        found = epochs()?;
    }
    Ok(keys.iter().map(|key| !found.contains_key(&key.id())).collect())
}

/// Runs `statement` for each lead, in one transaction. Returns, for each lead, whether the record
/// is now in the `goal` state and still belongs to that lead.
fn settle<'a>(
    store: &MysqlStore,
    leads: &[(&RecordKey, Held)],
    statement: MysqlStatement,
    params: impl Fn(usize) -> Vec<(&'static str, SqlParam<'a>)>,
    goal: RecordState,
    deadline: Instant,
) -> Result<Vec<bool>, Error> {
    let Some((first, _)) = leads.first() else { return Ok(Vec::new()) };
    let mut changes = String::new();
    for (at, (key, held)) in leads.iter().enumerate() {
        let id = key.id();
        let params: &SqlParams<'_> = &[&sql::lead(&id, held)[..], &params(at)].concat();
        let values = store.texts.in_order(statement, params);
        append_with_literals(&mut changes, store.texts.own(statement), &values);
        changes.push(';');
    }
    changes.pop();
    let look = OWNERS.to_owned() + &ids(leads.iter().map(|(key, _)| *key));
    let rows = change(store, first.id(), &changes, &look, statement.has_deadline(), deadline)?;
    let is_done = |(key, held): &(&RecordKey, Held)| {
        let found = rows.get(&key.id()).and_then(|row| rows::owner(row, key.id()).ok());
        found.is_some_and(|found| (found.held, found.state) == (*held, goal))
    };
    Ok(leads.iter().map(is_done).collect())
}

/// Commits `changes` and returns the rows of `select`. If the request does not fit in a packet,
/// nothing is sent and no rows are returned.
///
/// If the request was resent or changed nothing, the rows may show an earlier commit that is not on
/// disk yet. The log is then flushed on behalf of `id`, which is any record of the batch.
fn change(
    store: &MysqlStore,
    id: RecordId,
    changes: &str,
    select: &str,
    has_deadline: bool,
    deadline: Instant,
) -> Result<HashMap<RecordId, Row>, Error> {
    if changes.len() + select.len() > store.server.max_value_size() {
        return Ok(HashMap::new());
    }
    let mut was_sent = false;
    let reply = store.pool.with(deadline, |connection| {
        let is_resent = mem::replace(&mut was_sent, true);
        let reply = connection.change_many(changes, select, has_deadline, deadline)?;
        let has_committed = !reply.results.is_empty();
        if has_committed && (is_resent || reply.changed == 0) {
            durability::flush_log(connection, id, deadline)?;
        }
        Ok(reply)
    });
    reply.map(by_id)
}

/// Appends a statement with its `?` placeholders replaced by literals.
fn append_with_literals(text: &mut String, statement: &str, values: &[SqlParam<'_>]) {
    let mut values = values.iter();
    for part in statement.split('?') {
        text.push_str(part);
        match values.next() {
            None => {}
            Some(SqlParam::Null) => text.push_str("NULL"),
            Some(SqlParam::Int(number)) => drop(write!(text, "{number}")), // Cannot fail.
            Some(SqlParam::Bytes(bytes)) => {
                let halves = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
                text.push_str("x'");
                text.extend(halves.map(|half| char::from(b"0123456789abcdef"[usize::from(half)])));
                text.push('\'');
            }
        }
    }
}

fn ids<'a>(keys: impl Iterator<Item = &'a RecordKey>) -> String {
    let ids: Vec<_> = keys.map(|key| format!("x'{}'", key.id())).collect();
    format!("({})", ids.join(","))
}

/// Indexes the rows of the last result by their last column, the record ID.
fn by_id(mut reply: MysqlReply) -> HashMap<RecordId, Row> {
    let rows = reply.results.pop().into_iter().flatten();
    rows.filter_map(|row| Some((rows::id_at(&row, row.len() - 1).ok()?, row))).collect()
}
