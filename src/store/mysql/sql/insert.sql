-- Inserts a record unless the key has one. The generated AUTO_INCREMENT value is the epoch.
--
-- The second row has the same id, so it is never inserted. Its purpose is to check the deadline
-- after any wait for locks, because the server evaluates the second row only after the first row
-- has its locks.
INSERT IGNORE INTO onceflight_records
    (id, scope, `key`, fingerprint, state, token, attempt, taken_over, lease_until, keep, expires_at, watched, created_at, checkpoint)
VALUES (:id, :scope, :key, :fingerprint, 1, :token, 1, false, coalesce({now} + :lease, {never}), :keep,
        coalesce({now} + :lease + :keep, {never}), false, utc_timestamp(6), :checkpoint),
    (:id, '', '', NULL, 4, '', {may_lead}, false, 0, NULL, 0, false, utc_timestamp(6), NULL)
