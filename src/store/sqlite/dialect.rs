//! The SQLite SQL for operations that run on a caller's connection. Durations are in microseconds,
//! as for the database servers.

use once_cell::sync::Lazy;

use super::statements::{self, DROP_SETTLED, FIND, LOCK};
use super::times::{self, Times};
use crate::platform::clock;
use crate::store::common::expiry_grace::grace;
use crate::store::sql::SqlStatement;
use crate::store::sql::caller::{DatabaseKind, Dialect, NamedValues, named};

pub(in crate::store) const DIALECT: Dialect = Dialect {
    kind: DatabaseKind::Sqlite,
    text,
    parts: PARTS,
    script: || super::TABLES.into(),
    constants: clocks,
};

const PARTS: &[(&str, &str)] = &[
    ("{key}", "key"),
    ("{is_live}", statements::IS_LIVE),
    ("{has_expired_for_min_age}", statements::HAS_EXPIRED_FOR_MIN_AGE),
    ("{correct_expiry}", statements::CORRECT_LATEST_EXPIRY),
    ("{is_expired}", statements::IS_EXPIRED),
    ("{is_legacy_repeatable}", "ifnull(keep < 1 << 53, 0)"),
    ("{since}", "(expires - keep) / 1000"),
    ("{in_body}", "instr(body, :in_answer) > 0"),
    ("{unless_locked}", ""),
    ("{as_committed}", ""),
    ("{lease_end}", ":now + :lease * 1000"),
    ("{expire}", "boot = :boot, lease_until = {until}, expires = :wall + :ttl / 1000"),
    ("{cancel}", "DELETE FROM {records}"),
    ("{update_lead}", "UPDATE {records}"),
    (
        "{put}",
        "INSERT INTO {records} AS r (id, scope, key, state, token, attempt, status, body, checkpoint, boot, lease_until, expires)
        VALUES (:id, :scope, :key, 2, :token, 1, :status, :body, :checkpoint, :boot, {until}, :wall + :ttl / 1000)
        ON CONFLICT (id) DO UPDATE SET status = excluded.status, body = excluded.body, checkpoint = excluded.checkpoint
        WHERE r.token = excluded.token",
    ),
    // Nanoseconds on the boot clock overflow after a few centuries.
    ("{until}", "iif(:ttl < 1 << 52, :now + :ttl * 1000, NULL)"),
];

/// Inserts a lead. The record of a lead on a caller's connection never expires, so `expires - keep`
/// is free to hold the time at which the lead started.
const NEW_LEAD: &str = "INTO onceflight_records (id, scope, key, fingerprint, state, token, boot, lease_until, keep, expires, attempt, checkpoint)
    SELECT :id, :scope, :key, :fingerprint, 1, :token, :boot, :now + :lease * 1000, 1 << 53, :wall + (1 << 53)";

fn text(statement: SqlStatement) -> String {
    match statement {
        SqlStatement::Insert => format!("INSERT {NEW_LEAD}, 1, :checkpoint WHERE true ON CONFLICT (id) DO NOTHING"),
        SqlStatement::Replace => format!(
            "INSERT OR REPLACE {NEW_LEAD}, iif(:succeeds, attempt + 1, 1), ifnull(:checkpoint, iif(:succeeds, checkpoint, NULL))
            FROM onceflight_records WHERE id = :id AND epoch = :epoch AND state = :state AND ifnull({}, 0) = :is_live AND {} = :is_expired",
            statements::IS_LIVE,
            statements::IS_EXPIRED
        ),
        SqlStatement::Queue => LOCK.into(),
        SqlStatement::Purge => DROP_SETTLED.into(),
        SqlStatement::Find | SqlStatement::FindLocked => FIND.into(),
        other => unreachable!("no steps in SQLite send {other:?}"),
    }
}

fn clocks() -> NamedValues {
    // If /proc is hidden, boots cannot be distinguished, as on Windows.
    static BOOT: Lazy<[u8; 16]> = Lazy::new(|| clock::boot_id().unwrap_or([0; 16]));
    let times = Times::now(*BOOT);
    let before = times.wall - times::millis(grace()).unwrap_or(0);
    vec![
        named("boot", &times.boot),
        named("booted", times.boot_time()),
        named("now", times.uptime),
        named("wall", times.wall),
        named("before", before),
        named("short_cutoff", before),
    ]
}
