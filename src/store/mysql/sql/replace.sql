-- Gives a record to a new lead if :epoch, :state, :is_live and :is_expired still match. `find`
-- shows whether the claim now leads. :succeeds is whether the claim continues the previous attempt.
--
-- This is an INSERT because only an INSERT generates an epoch. If a purge has deleted the record,
-- the new row is a tombstone.
INSERT INTO onceflight_records
    (id, scope, `key`, fingerprint, state, token, attempt, taken_over, lease_until, expires_at, watched, created_at, checkpoint)
VALUES (:id, :scope, :key, :fingerprint, 4, :token, 1, false, {now}, {now}, false, utc_timestamp(6), :checkpoint)
ON DUPLICATE KEY UPDATE
    -- Columns are assigned in order. Setting watched to 2 tells the later assignments that this
    -- claim leads.
    watched = IF(epoch = :epoch AND state = :state AND (state = 1 AND lease_until > {now}) = :is_live
        AND (state = 4 OR expires_at <= {now}) = :is_expired, 1 + {may_lead}, watched),
    epoch = IF(watched = 2, VALUES(epoch), epoch),
    scope = IF(watched = 2, VALUES(scope), scope),
    `key` = IF(watched = 2, VALUES(`key`), `key`),
    fingerprint = IF(watched = 2, VALUES(fingerprint), fingerprint),
    token = IF(watched = 2, VALUES(token), token),
    attempt = IF(watched = 2, IF(:succeeds, least(attempt, 2147483646) + 1, 1), attempt),
    taken_over = IF(watched = 2, :succeeds AND state = 1, taken_over),
    state = IF(watched = 2, 1, state),
    lease_until = IF(watched = 2, coalesce({now} + :lease, {never}), lease_until),
    keep = IF(watched = 2, :keep, keep),
    expires_at = IF(watched = 2, coalesce({now} + :lease + :keep, {never}), expires_at),
    status = IF(watched = 2, NULL, status),
    body = IF(watched = 2, NULL, body),
    checkpoint = IF(watched = 2, coalesce(VALUES(checkpoint), IF(:succeeds, checkpoint, NULL)), checkpoint),
    created_at = IF(watched = 2 AND NOT :succeeds, utc_timestamp(6), created_at),
    watched = IF(watched = 2, false, watched)
