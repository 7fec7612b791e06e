-- Claims a key. Returns one row, whose verdict determines the relevant columns.
--
-- - granted (epoch, attempt, taken_over, checkpoint)
-- - completed (status, body)
-- - in progress (epoch; lease_left in seconds, infinity without a lease)
-- - mismatch, unknown
-- - foreign (scope and key of the record that has this id)
-- - corrupt
--
-- $1 id  $2 scope  $3 key  $4 fingerprint or NULL  $5 token: bytea
-- $6 lease or NULL (none)  $7 keep or NULL (no expiry): bigint, microseconds
-- $8 may take over a lost lead  $9 watch: boolean  $10 followed epoch or NULL: bigint
SELECT verdict, epoch, attempt, taken_over, checkpoint, lease_left, status, body, scope, key
FROM {schema}.onceflight_claim(
    $1::bytea, $2::bytea, $3::bytea, $4::bytea, $5::bytea,
    $6::bigint, $7::bigint, $8::boolean, $9::boolean, $10::bigint)
