-- Abandons a lead whose work may have taken effect, by ending its lease and clearing its token.
-- Returns a row on success. Otherwise `look` shows why.
--
-- $1 id  $2 token: bytea  $3 epoch: bigint
UPDATE {schema}.onceflight_records 
SET lease_until = clock_timestamp(), token = decode(repeat('00', 16), 'hex')
WHERE id = $1::bytea AND token = $2::bytea AND epoch = $3::bigint AND state = 1
RETURNING {notify} AS told
