-- Gives a record to a new lead and returns the record. Returns no row if the record was settled,
-- renewed or taken over since the claim read it.
--
-- $1 to $9 as in `insert`  $10 epoch  $11 state: bigint
-- $12 its lease was valid  $13 it had expired  $14 the claim continues the previous attempt:
-- boolean
UPDATE {schema}.onceflight_records SET
    fingerprint = $6::bytea, state = 1, token = $4::bytea, epoch = nextval({epochs}),
    attempt = CASE WHEN $14::boolean THEN least(attempt, 2147483646) + 1 ELSE 1 END,
    taken_over = $14::boolean AND state = 1,
    lease_until = coalesce(clock_timestamp() + $7::bigint * interval '1 us', 'infinity'),
    keep = $8::bigint * interval '1 us',
    expires_at = coalesce(clock_timestamp() + ($7::bigint + $8::bigint) * interval '1 us', 'infinity'),
    status = NULL, body = NULL, watched = false,
    checkpoint = coalesce($9::bytea, CASE WHEN $14::boolean THEN checkpoint END),
    created_at = CASE WHEN $14::boolean THEN created_at ELSE clock_timestamp() END
WHERE id = (SELECT $1::bytea WHERE {lock}){and_scope}
    AND epoch = $10::bigint AND state = $11::bigint
    AND (state = 1 AND lease_until > clock_timestamp()) = $12::boolean AND (expires_at <= clock_timestamp()) = $13::boolean{own}
    -- $15 deadline: timestamptz.
    AND statement_timestamp() < $15::timestamptz{/own}
RETURNING {found}
