-- Abandons a second or later attempt whose claim reply was lost. The next lead reuses the attempt
-- number. The statement takes the claim lock in order to wait for an uncommitted claim, which no
-- plain read would show.
--
-- $1 id  $2 token: bytea  $3 epoch: bigint
UPDATE {schema}.onceflight_records
SET lease_until = clock_timestamp(), token = decode(repeat('00', 16), 'hex'), attempt = greatest(attempt - 1, 1),
    expires_at = CASE WHEN expires_at = 'infinity' THEN coalesce(clock_timestamp() + keep, 'infinity') ELSE expires_at END
WHERE id = (SELECT $1::bytea WHERE {lock}){and_scope} AND token = $2::bytea AND epoch = $3::bigint AND state = 1
RETURNING {notify} AS told
