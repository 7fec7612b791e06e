-- A claim that no caller knows of, and that isn't a first attempt, is given back: as `abandon`, and the next lead has its
-- attempt.
-- It takes the lock of a claim: so it waits for a claim whose commit is still under way, which no plain read shows.
--
-- $1 id  $2 token: bytea  $3 epoch: bigint
UPDATE {schema}.onceflight_records
SET lease_until = clock_timestamp(), token = decode(repeat('00', 16), 'hex'), attempt = greatest(attempt - 1, 1)
WHERE id = (SELECT $1::bytea WHERE {lock}) AND token = $2::bytea AND epoch = $3::bigint AND state = 1
RETURNING {tell} AS told
