-- Restarts the lease. Returns a row unless the lead was superseded.
--
-- $1 id  $2 token: bytea  $3 epoch: bigint  $4 lease: bigint, microseconds, or NULL (none)
UPDATE {schema}.onceflight_records
SET lease_until = coalesce(clock_timestamp() + $4::bigint * interval '1 us', 'infinity'),
    expires_at = coalesce(clock_timestamp() + $4::bigint * interval '1 us' + keep, 'infinity')
WHERE id = $1::bytea{and_scope} AND token = $2::bytea AND epoch = $3::bigint AND state = 1{own}
    -- $5 deadline: timestamptz. It stops a delayed statement from undoing a later renewal.
    AND statement_timestamp() < $5::timestamptz{/own}
RETURNING id
