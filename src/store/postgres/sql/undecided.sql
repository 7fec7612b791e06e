-- The records of all scopes that wait for a decision, and stand in some pages of the table: leads that were lost and are remembered for
-- ever, and responses of onceflight::http that say so.
--
-- $1 from which place: text, as '(0,0)' for the first page  $2 up to which  $3 how many at most: bigint
SELECT id, scope, key, attempt,
    (CASE WHEN state = 1 THEN extract(epoch FROM clock_timestamp() - lease_until) END)::double precision AS since,
    substr(checkpoint, 1, 2000) AS checkpoint
FROM {schema}.onceflight_records
WHERE ctid >= $1::text::tid AND ctid < $2::text::tid
    AND (state = 1 AND keep IS NULL AND lease_until <= clock_timestamp()
        OR status = 409 AND position('onceflight-keep'::bytea IN body) > 0 AND expires_at > clock_timestamp())
LIMIT $3::bigint
