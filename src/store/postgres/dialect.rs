//! The Postgres SQL for operations that run on a caller's connection.

use super::{schema, statements};
use crate::store::sql::caller::{DatabaseKind, Dialect};

pub(in crate::store) const DIALECT: Dialect = Dialect {
    kind: DatabaseKind::Postgres,
    text: statements::unqualified,
    parts: PARTS,
    script: schema::tables,
    constants: Vec::new,
};

const PARTS: &[(&str, &str)] = &[
    ("{key}", "key"),
    ("{is_live}", "(lease_until > clock_timestamp())"),
    ("{has_expired_for_min_age}", "(lease_until <= clock_timestamp() - :min_age * interval '1 us')"),
    ("{is_expired}", "(expires_at <= clock_timestamp())"),
    ("{is_legacy_repeatable}", "(keep IS NOT NULL)"),
    ("{since}", "CAST(floor(extract(epoch FROM created_at)) AS bigint)"),
    ("{in_body}", "position(:in_answer IN body) > 0"),
    ("{unless_locked}", "FOR UPDATE SKIP LOCKED"),
    ("{as_committed}", ""),
    ("{lease_end}", "clock_timestamp() + :lease * interval '1 us'"),
    ("{expire}", "expires_at = {expiry}"),
    ("{cancel}", "DELETE FROM {records}"),
    ("{update_lead}", "UPDATE {records}"),
    (
        "{put}",
        "INSERT INTO {records} AS r (id, scope, key, state, token, attempt, status, body, checkpoint, expires_at, epoch, taken_over,
            lease_until, watched, created_at)
        VALUES (:id, :scope, :key, 2, :token, 1, :status, :body, :checkpoint, {expiry}, :epoch, false, now(), false, now())
        ON CONFLICT (id) DO UPDATE SET status = excluded.status, body = excluded.body, checkpoint = excluded.checkpoint
        WHERE r.token = excluded.token",
    ),
    ("{expiry}", "coalesce(clock_timestamp() + :ttl * interval '1 us', 'infinity')"),
];
