-- Releases a lead whose work had no effect. The record is kept if it has a checkpoint, a caller
-- waits for it, or a successor is about to claim. In all other cases the record is deleted. Returns
-- a row on success. After a failure, `look` shows why. After a takeover, run `abandon` instead,
-- because the lost attempt may have taken effect.
--
-- $1 id  $2 token: bytea  $3 epoch: bigint
-- $4 a successor is about to claim: boolean
-- $5 retention of a released record: bigint, microseconds, or NULL (no expiry)
WITH kept AS (
    UPDATE {schema}.onceflight_records
    SET state = 3, expires_at = coalesce(clock_timestamp() + $5::bigint * interval '1 us', 'infinity')
    WHERE id = $1::bytea{and_scope} AND token = $2::bytea AND epoch = $3::bigint AND state = 1
        AND ($4::boolean OR watched OR checkpoint IS NOT NULL)
    RETURNING {notify} AS told
), dropped AS (
    DELETE FROM {schema}.onceflight_records
    WHERE id = $1::bytea{and_scope} AND token = $2::bytea AND epoch = $3::bigint AND state = 1
        AND NOT ($4::boolean OR watched OR checkpoint IS NOT NULL)
    RETURNING {notify} AS told
)
TABLE kept UNION ALL TABLE dropped
