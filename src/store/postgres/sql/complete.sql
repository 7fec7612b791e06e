-- Completes a lead. Changes one row on success. Otherwise `look` shows why. The statement notifies
-- only if a caller waits, because NOTIFY serializes commits. The notification is in SET instead of
-- RETURNING, since returning a row would account for about 1/12 of the cost of the statement.
--
-- If the key was forgotten while in progress (negative status), only existing followers get the
-- response. It expires a second early, because a concurrent reader may have read the clock before this
-- statement.
--
-- $1 id  $2 token: bytea  $3 epoch: bigint
-- $4 status: integer  $5 body: bytea  $6 ttl: bigint, microseconds, or NULL (no expiry)
UPDATE {schema}.onceflight_records
SET state = 2, status = $4::integer, body = $5::bytea, checkpoint = NULL,
    expires_at = coalesce(clock_timestamp()
        + CASE WHEN status < 0 THEN -1000000 ELSE $6::bigint END * interval '1 us', 'infinity'),
    watched = {notify} IS NOT NULL
WHERE id = $1::bytea{and_scope} AND token = $2::bytea AND epoch = $3::bigint AND state = 1{own}
    -- $7 forgotten: boolean. It tells the store whether the key was forgotten.
    AND (coalesce(status, 0) < 0) = $7::boolean{/own}
