//! The MySQL and MariaDB SQL for operations that run on a caller's connection.

use super::schema::{self, REVISION};
use super::statements::{self, NEVER, NOW};
use crate::store::sql::caller::{DatabaseKind, Dialect, named};

pub(in crate::store) const DIALECT: Dialect = Dialect {
    kind: DatabaseKind::Mysql,
    text: statements::public,
    parts: PARTS,
    script: schema::tables,
    constants: || vec![named("revision", REVISION)],
};

const PARTS: &[(&str, &str)] = &[
    ("{key}", "`key`"),
    ("{is_live}", "(lease_until > {now})"),
    ("{has_expired_for_min_age}", "(lease_until <= {now} - :min_age)"),
    ("{is_expired}", "(expires_at <= {now})"),
    ("{is_legacy_repeatable}", "(keep IS NOT NULL)"),
    ("{since}", "timestampdiff(SECOND, '1970-01-01', created_at)"),
    ("{in_body}", "instr(body, :in_answer) > 0"),
    ("{unless_locked}", "FOR UPDATE SKIP LOCKED"),
    ("{as_committed}", "FOR UPDATE"),
    ("{lease_end}", "{now} + :lease"),
    ("{expire}", "expires_at = {expiry}"),
    // A cancelled record becomes a tombstone (state 4). Deleting the row immediately could let the
    // key's epoch decrease (see `mod.rs`).
    ("{cancel}", "{update_lead} SET state = 4, checkpoint = NULL, expires_at = {now}"),
    ("{update_lead}", "UPDATE {records} FORCE INDEX (PRIMARY)"),
    // An existing row is always modified, so it counts as two affected rows. Drivers disagree on
    // the count for an unchanged row.
    (
        "{put}",
        "INSERT INTO {records} (id, scope, `key`, state, token, attempt, status, body, checkpoint, expires_at, epoch, taken_over,
            lease_until, watched, created_at)
        VALUES (:id, :scope, :key, 2, :token, 1, :status, :body, :checkpoint, {expiry}, :epoch, false, 0, false, utc_timestamp(6))
        ON DUPLICATE KEY UPDATE attempt = mod(attempt, 1000) + 1, status = IF(token = VALUES(token), VALUES(status), status),
            body = IF(token = VALUES(token), VALUES(body), body), checkpoint = IF(token = VALUES(token), VALUES(checkpoint), checkpoint)",
    ),
    ("{expiry}", "coalesce({now} + :ttl, {never})"),
    ("{now}", NOW),
    ("{never}", NEVER),
];
