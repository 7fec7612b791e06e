-- Generates a new epoch for a lead whose epoch is below that of an earlier lead.
--
-- $1 id  $2 token: bytea  $3 epoch: bigint
UPDATE {schema}.onceflight_records
SET epoch = nextval({epochs})
WHERE id = $1::bytea{and_scope} AND token = $2::bytea AND epoch = $3::bigint AND state = 1
RETURNING epoch
