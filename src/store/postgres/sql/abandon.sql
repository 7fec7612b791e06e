-- Abandons a lead whose work may have taken effect, by ending its lease and clearing its token.
-- The retention of a lead with an endless lease starts now.
-- Returns a row on success. Otherwise `look` shows why.
--
-- $1 id  $2 token: bytea  $3 epoch: bigint
UPDATE {schema}.onceflight_records
SET lease_until = clock_timestamp(), token = decode(repeat('00', 16), 'hex'),
    expires_at = CASE WHEN expires_at = 'infinity' THEN coalesce(clock_timestamp() + keep, 'infinity') ELSE expires_at END
WHERE id = $1::bytea{and_scope} AND token = $2::bytea AND epoch = $3::bigint AND state = 1
RETURNING {notify} AS told
