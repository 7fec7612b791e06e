//! Batch operations: many keys in one transaction. MySQL has no array parameters, so values are
//! inlined as numbers and hexadecimal literals.
//!
//! A batch of claims first reads the records in a separate round trip, so that replays take no
//! locks and consume no epochs.
//!
//! Each transaction begins by locking those of its rows that are free, and changes no others. It
//! therefore doesn't wait for a row that another transaction holds.

use std::collections::{HashMap, HashSet};
use std::fmt::Write;
use std::mem;
use std::time::{Duration, Instant};

use mysql::Row;

use super::connection::BatchEnd;
use super::statements::fill;
use super::wire::MysqlReply;
use super::{MysqlStore, durability};
use crate::error::Error;
use crate::store::api::batch::{MAX_BATCHED_RECORD_LEN, ReadResult};
use crate::store::common::rules::RecordSummary;
use crate::store::sql::claim::{ClaimAction, ExistingRecord, column};
use crate::store::sql::many::{RECORD_LEN, read_omitted, records};
use crate::store::sql::rows::{self, Cells};
use crate::store::sql::{self, SqlParam, SqlParams, ops};
use crate::store::{
    Claim, Claimed, Completion, Held, MysqlStatement, Record, RecordId, RecordKey, Release, Token,
};

/// Selects the columns of `Find`, followed by the scope, key and ID. `claim` compares the scope and
/// key on the client. A large record has no state, so it fails to decode and gets no result.
const READ: &str = "SELECT IF({is_small}, state, NULL), epoch, attempt, taken_over, token, 1, fingerprint, nullif(lease_until, {never}) - {now},
    expires_at <= {now}, watched, coalesce(status, 0) < 0, checkpoint IS NOT NULL, IF({is_small}, checkpoint, NULL), status,
    IF({is_small}, body, NULL), scope, `key`, id FROM onceflight_records WHERE id IN {ids}";

/// Remembers the ID, token and epoch of each record that has reached a goal. It runs before the commit,
/// because another claim may replace a completed record at once. It omits the rows that the batch
/// has skipped, because a lead that still owns its record would count as renewed.
const SAVE_OWNERS: &str =
    "SELECT group_concat(id, token, lpad(hex(epoch), 16, '0') SEPARATOR '') INTO @onceflight_owners
    FROM onceflight_records WHERE id IN {ids} AND {is_free} AND {goal}";

/// The length of one record's part of [`SAVE_OWNERS`].
const OWNER_LEN: usize = size_of::<RecordId>() + size_of::<Token>() + 2 * size_of::<u64>();

/// The goals of [`SAVE_OWNERS`]. An abandoned record stays in progress, and has lost its token.
const IN_PROGRESS: &str = "state = 1";
const COMPLETED: &str = "state = 2";
const RELEASED: &str = "(state IN (3, 4) OR state = 1 AND token = repeat(x'00', 16))";

/// The columns of `Read`. A large record has no state, as in [`READ`].
const RECORDS: &str = "SELECT id, scope, `key`, IF({is_small}, state, NULL), fingerprint, epoch, attempt, nullif(lease_until, {never}) - {now},
    nullif(expires_at, {never}) - {now}, status, IF({is_small}, body, NULL), IF({is_small}, checkpoint, NULL)
    FROM onceflight_records WHERE state <> 4 AND id IN {ids}";

/// Locks the rows that no other transaction holds, and remembers their IDs.
const LOCK_FREE_ROWS: &str = "SET @onceflight_free = (SELECT group_concat(id SEPARATOR '')
    FROM onceflight_records FORCE INDEX (PRIMARY) WHERE id IN {ids} FOR UPDATE SKIP LOCKED);";

/// Aborts the batch if a row has been skipped, by evaluating a subquery that returns two rows. An
/// `INSERT` cannot leave out some of its values, so the client repeats it without these keys.
const ABORT_IF_LOCKED: &str = "SELECT group_concat(id SEPARATOR '') INTO @onceflight_locked
    FROM onceflight_records FORCE INDEX (PRIMARY) WHERE id IN {ids} AND {is_free} IS NOT TRUE;
    SELECT (SELECT 1 UNION ALL SELECT 2 FROM DUAL WHERE @onceflight_locked IS NOT NULL);";

/// How often a batch of claims tries its `INSERT`, while other transactions keep locking its keys.
const MAX_INSERT_ATTEMPTS: usize = 3;

/// Selects the epoch of each row, or NULL for a tombstone.
const EPOCHS: &str =
    "SELECT IF(state = 4, NULL, epoch), id FROM onceflight_records WHERE id IN {ids}";

/// Remembers the records that a batch of evictions has locked, before it changes them.
const SAVE_FOUND: &str = "SELECT group_concat(id SEPARATOR '') INTO @onceflight_found
    FROM onceflight_records WHERE id IN {ids} AND {is_free} AND state <> 4";

/// Selects the result of [`SAVE_FOUND`], and the records that a batch of evictions has left.
const FOUND_AND_REMAINING: &str = "SELECT coalesce(@onceflight_found, '');
    SELECT id FROM onceflight_records WHERE state <> 4 AND id IN {ids}";

const INSERT: &str = "INSERT INTO onceflight_records
    (id, scope, `key`, fingerprint, state, token, attempt, taken_over, lease_until, keep, expires_at, watched, created_at) VALUES ";

const NEW_ROW: &str = "(?, ?, ?, ?, 1, ?, 1, false, coalesce(@onceflight_began + ?, {never}), ?,
    coalesce(@onceflight_began + ? + ?, {never}), false, utc_timestamp(6))";

/// A key whose record exceeds `max_len` gets no result.
pub(super) fn claim(
    store: &MysqlStore,
    claims: &[(&RecordKey, Claim<'_>)],
    max_len: usize,
    deadline: Instant,
) -> Result<Vec<Option<Claimed>>, Error> {
    store.pool.share_claims(claims, deadline, |claims, deadline| {
        send_claims(store, claims, max_len, deadline)
    })
}

pub(super) fn send_claims(
    store: &MysqlStore,
    claims: &[(&RecordKey, Claim<'_>)],
    max_len: usize,
    deadline: Instant,
) -> Result<Vec<Option<Claimed>>, Error> {
    let highest_seen = store.highest.get();
    let mut rows = read_claimed(store, claims, max_len, deadline)?;
    let vacant = claims.iter().filter(|(key, claim)| is_vacant(key, claim, rows.get(&key.id())));
    let inserted = insert_unlocked(store, vacant.copied().collect(), max_len, deadline)?;
    rows.extend(inserted);
    let outcome = |(key, claim): &(&RecordKey, Claim<'_>)| {
        let id = key.id();
        let row = rows.get(&key.id())?;
        let claimed = has_key(row, key).then(|| ops::outcome(row, id, claim))??;
        store.poll_if_waiting(key, claim, &claimed);
        Some(claimed)
    };
    let mut results: Vec<_> = claims.iter().map(outcome).collect();
    store.highest.observe_batch(highest_seen, &mut results);
    Ok(results)
}

/// Inserts the records of those claims whose rows are not locked, and returns the rows from
/// [`READ`].
fn insert_unlocked(
    store: &MysqlStore,
    mut claims: Vec<(&RecordKey, Claim<'_>)>,
    max_len: usize,
    deadline: Instant,
) -> Result<HashMap<RecordId, Row>, Error> {
    // MySQL rejects an INSERT that has the same key twice, so only a key's first claim is sent.
    let mut seen = HashSet::new();
    claims.retain(|(key, _)| seen.insert(key.id()));
    for _ in 0..MAX_INSERT_ATTEMPTS {
        let keys: Vec<_> = claims.iter().map(|(key, _)| *key).collect();
        let changes = for_keys(ABORT_IF_LOCKED, &keys) + &insert_statement(&claims);
        let read = for_small_records(READ, &keys, max_len);
        let locked = match change(store, &keys, &changes, &read, true, deadline)? {
            BatchEnd::Committed(reply) => return Ok(by_id(reply)),
            // The upload may have been too slow. Single calls have their own timeouts, and report
            // any other cause.
            BatchEnd::Aborted { locked } if locked.is_empty() => break,
            BatchEnd::Aborted { locked } => locked,
        };
        let locked: HashSet<_> = locked.chunks(size_of::<RecordId>()).collect();
        claims.retain(|(key, _)| !locked.contains(&key.id().0[..]));
    }
    Ok(HashMap::new())
}

fn insert_statement(claims: &[(&RecordKey, Claim<'_>)]) -> String {
    let mut insert = INSERT.to_owned();
    let new_row = fill(NEW_ROW);
    for (key, claim) in claims {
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
    let applies_to = |predicate: fn(&Claim<'_>) -> bool| {
        let selected = claims.iter().filter(|(_, claim)| predicate(claim));
        let keys: Vec<_> = selected.map(|(key, _)| *key).collect();
        for_keys(if keys.is_empty() { "false" } else { "id IN {ids}" }, &keys)
    };
    let update = include_str!("sql/claim_many.sql")
        .replace("{follows}", &applies_to(|claim| claim.following.is_some()))
        .replace("{takes_over}", &applies_to(|claim| claim.take_over));
    insert + &update
}

/// Reads the records of a batch of claims. If an earlier call with the same tokens was granted a
/// lead, the log is flushed, because that lead may not be on disk yet.
fn read_claimed(
    store: &MysqlStore,
    claims: &[(&RecordKey, Claim<'_>)],
    max_len: usize,
    deadline: Instant,
) -> Result<HashMap<RecordId, Row>, Error> {
    let keys: Vec<_> = claims.iter().map(|(key, _)| *key).collect();
    let read = for_small_records(READ, &keys, max_len);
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
/// A claim that follows a lead gets only an abandoned record, because that claim must receive the
/// lead's response even if the response has expired by the time of the insert.
fn is_vacant(key: &RecordKey, claim: &Claim<'_>, row: Option<&Row>) -> bool {
    let is_replaceable = |row| {
        let Ok(found) = ExistingRecord::decode(row, key.id()) else { return false };
        let RecordSummary { held, is_expired, has_checkpoint, .. } = found.summary;
        let is_abandoned = held.token == Token::NOBODY && !has_checkpoint;
        let may_lead = matches!(found.decide(claim), Ok(ClaimAction::Replace { .. }));
        let is_free = is_abandoned || is_expired && claim.following.is_none();
        is_free && may_lead && held.token != claim.token && has_key(row, key)
    };
    row.map_or(claim.following.is_none(), is_replaceable)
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
    let renewal = |&(key, held): &(_, _)| LeadChange {
        key,
        held,
        statement: MysqlStatement::Renew,
        params: vec![("lease", lease.into())],
    };
    settle(store, &leads.iter().map(renewal).collect::<Vec<_>>(), IN_PROGRESS, deadline)
}

pub(super) fn complete(
    store: &MysqlStore,
    all: &[Completion<'_>],
    deadline: Instant,
) -> Result<Vec<bool>, Error> {
    store
        .pool
        .share_completions(all, deadline, |all, deadline| send_completions(store, all, deadline))
}

pub(super) fn send_completions(
    store: &MysqlStore,
    all: &[Completion<'_>],
    deadline: Instant,
) -> Result<Vec<bool>, Error> {
    let changes = all.iter().map(|&Completion { key, held, response, ttl }| {
        let params = vec![
            ("status", response.status().into()),
            ("body", response.data().into()),
            ("ttl", ttl.into()),
            // Only a single completion reports a `forget`.
            ("forgotten", false.into()),
        ];
        LeadChange { key, held, statement: MysqlStatement::Complete, params }
    });
    settle(store, &changes.collect::<Vec<_>>(), COMPLETED, deadline)
}

pub(super) fn release(
    store: &MysqlStore,
    releases: &[(&RecordKey, Held, Release)],
    deadline: Instant,
) -> Result<Vec<bool>, Error> {
    let changes = releases.iter().map(|&(key, held, release)| {
        let (statement, params) = ops::release_statement(release);
        LeadChange { key, held, statement, params }
    });
    settle(store, &changes.collect::<Vec<_>>(), RELEASED, deadline)
}

pub(super) fn read(
    store: &MysqlStore,
    keys: &[&RecordKey],
    deadline: Instant,
) -> Result<Vec<Option<Record>>, Error> {
    read_omitted(
        store.runner_until(deadline),
        keys,
        read_up_to(store, keys, MAX_BATCHED_RECORD_LEN, deadline)?,
    )
}

/// Like [`read`], in one round trip. A record that is corrupt or exceeds `max_len` gets no result.
pub(super) fn read_up_to(
    store: &MysqlStore,
    keys: &[&RecordKey],
    max_len: usize,
    deadline: Instant,
) -> Result<Vec<ReadResult>, Error> {
    let read = for_small_records(RECORDS, keys, max_len);
    let mut reply = store.pool.with(deadline, |connection| connection.query(&read, deadline))?;
    records(keys, &reply.results.pop().unwrap_or_default())
}

/// Evicts the records of `keys`. The update matches only epochs that were read beforehand. Even if
/// it reaches the server late, it therefore cannot remove a newer record.
pub(super) fn evict(
    store: &MysqlStore,
    keys: &[&RecordKey],
    deadline: Instant,
) -> Result<Vec<Option<bool>>, Error> {
    let epochs = read_epochs(store, keys, deadline)?;
    if epochs.is_empty() {
        return Ok(vec![Some(false); keys.len()]);
    }
    let mut changes = for_keys(SAVE_FOUND, keys);
    for &(id, epoch) in &epochs {
        let params = [("id", (&id.0).into()), ("epoch", epoch.into())];
        changes.push(';');
        changes.push_str(&change_if_free(store, MysqlStatement::Evict, &params, id, keys.len()));
    }
    let select = for_keys(FOUND_AND_REMAINING, keys);
    let BatchEnd::Committed(reply) = change(store, keys, &changes, &select, false, deadline)?
    else {
        return Ok(vec![None; keys.len()]);
    };
    let found: Vec<u8> = reply.value(reply.results.len().saturating_sub(2), 0).unwrap_or_default();
    let found: HashSet<_> = found.chunks(size_of::<RecordId>()).collect();
    let remaining = by_id(reply);
    let existed = |id: RecordId| (!remaining.contains_key(&id)).then(|| found.contains(&id.0[..]));
    Ok(keys.iter().map(|key| existed(key.id())).collect())
}

/// Returns the epochs of the keys that have a record. If there are only tombstones, the log is
/// flushed, because no write follows that would keep a crash from undoing them.
fn read_epochs(
    store: &MysqlStore,
    keys: &[&RecordKey],
    deadline: Instant,
) -> Result<Vec<(RecordId, i64)>, Error> {
    let Some(first) = keys.first() else { return Ok(Vec::new()) };
    let query = for_keys(EPOCHS, keys);
    store.pool.with(deadline, |connection| {
        let rows = by_id(connection.query(&query, deadline)?);
        let epoch = |(&id, row)| Some((id, Cells { row, id }.number(0).ok()?));
        let epochs: Vec<_> = rows.iter().filter_map(epoch).collect();
        if epochs.is_empty() && !rows.is_empty() {
            durability::flush_log(connection, first.id(), deadline)?;
        }
        Ok(epochs)
    })
}

/// A statement that changes the record of a lead.
struct LeadChange<'a> {
    key: &'a RecordKey,
    held: Held,
    statement: MysqlStatement,
    /// The parameters that don't identify the lead.
    params: Vec<(&'static str, SqlParam<'a>)>,
}

/// Runs the statements in one transaction. Returns, for each lead, whether the record had reached
/// the `goal` and belonged to that lead at the commit.
fn settle(
    store: &MysqlStore,
    leads: &[LeadChange<'_>],
    goal: &str,
    deadline: Instant,
) -> Result<Vec<bool>, Error> {
    let mut changes = String::new();
    for LeadChange { key, held, statement, params } in leads {
        let id = key.id();
        let params: &SqlParams<'_> = &[&sql::lead(&id, held)[..], params].concat();
        changes.push_str(&change_if_free(store, *statement, params, id, leads.len()));
        changes.push(';');
    }
    let keys: Vec<_> = leads.iter().map(|lead| lead.key).collect();
    changes.push_str(&for_keys(SAVE_OWNERS, &keys).replace("{goal}", goal));
    let select = "SELECT coalesce(@onceflight_owners, '')";
    let has_deadline = leads.iter().any(|lead| lead.statement.has_deadline());
    let end = change(store, &keys, &changes, select, has_deadline, deadline)?;
    let owners: Option<Vec<u8>> = match end {
        BatchEnd::Committed(reply) => reply.value(reply.results.len().saturating_sub(1), 0),
        BatchEnd::Aborted { .. } => None,
    };
    let owners: HashSet<_> = owners.iter().flat_map(|all| all.chunks(OWNER_LEN)).collect();
    let is_done = |LeadChange { key, held, statement, .. }: &LeadChange<'_>| {
        let token = if *statement == MysqlStatement::Abandon { Token::NOBODY } else { held.token };
        let epoch = format!("{:016X}", held.epoch);
        owners.contains(&[&key.id().0, &token.0, epoch.as_bytes()].concat()[..])
    };
    Ok(leads.iter().map(is_done).collect())
}

/// Returns a statement that changes the row `id` only if this batch of `count` keys has locked it.
fn change_if_free(
    store: &MysqlStore,
    statement: MysqlStatement,
    params: &SqlParams<'_>,
    id: RecordId,
    count: usize,
) -> String {
    // The server may lock a row before it evaluates a separate condition.
    let filter = format!("WHERE id = IF({}, ?, NULL)", is_free(&format!("x'{id}'"), count));
    let template = store.texts.own(statement).replace("WHERE id = ?", &filter);
    let mut text = String::new();
    append_with_literals(&mut text, &template, &store.texts.in_order(statement, params));
    text
}

/// Returns the condition that [`LOCK_FREE_ROWS`] has locked the row `id` of `count` keys. It
/// usually has locked them all, which saves a search for each key.
fn is_free(id: &str, count: usize) -> String {
    let len = count * size_of::<RecordId>();
    format!("(length(@onceflight_free) = {len} OR locate({id}, @onceflight_free) > 0)")
}

/// Locks the free rows of `keys`, commits `changes`, and runs `select`. If there are no keys or the
/// request does not fit in a packet, nothing is sent and the batch counts as aborted.
///
/// If the request was resent or changed nothing, the rows may show an earlier commit that is not on
/// disk yet. The log is then flushed on behalf of any record of the batch.
fn change(
    store: &MysqlStore,
    keys: &[&RecordKey],
    changes: &str,
    select: &str,
    has_deadline: bool,
    deadline: Instant,
) -> Result<BatchEnd, Error> {
    let changes = for_keys(LOCK_FREE_ROWS, keys) + changes;
    if keys.is_empty() || changes.len() + select.len() > store.server.max_value_size() {
        return Ok(BatchEnd::Aborted { locked: Vec::new() });
    }
    // The server counts each `SELECT … INTO` as a changed row.
    let assignments = changes.matches(" INTO @").count() as u64;
    let mut was_sent = false;
    store.pool.with(deadline, |connection| {
        let is_resent = mem::replace(&mut was_sent, true);
        let end = connection.change_many(&changes, select, has_deadline, deadline)?;
        if matches!(&end, BatchEnd::Committed(reply) if is_resent || reply.changed <= assignments) {
            durability::flush_log(connection, keys[0].id(), deadline)?;
        }
        Ok(end)
    })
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

/// Expands the placeholders of a statement about `keys`.
fn for_keys(template: &str, keys: &[&RecordKey]) -> String {
    let ids: Vec<_> = keys.iter().map(|key| format!("x'{}'", key.id())).collect();
    let text = fill(template).replace("{is_free}", &is_free("id", keys.len()));
    text.replace("{ids}", &format!("({})", ids.join(",")))
}

/// Like [`for_keys`], for a query that omits the records above `max_len`.
fn for_small_records(template: &str, keys: &[&RecordKey], max_len: usize) -> String {
    for_keys(&template.replace("{is_small}", &format!("{RECORD_LEN} <= {max_len}")), keys)
}

/// Indexes the rows of the last result by their last column, the record ID.
fn by_id(mut reply: MysqlReply) -> HashMap<RecordId, Row> {
    let rows = reply.results.pop().into_iter().flatten();
    rows.filter_map(|row| Some((rows::id_at(&row, row.len() - 1).ok()?, row))).collect()
}
