-- Selects the undecided records in a range of pages. Undecided records are lost leads that never
-- expire and responses that onceflight::http marked as undecided.
--
-- $1 first tid, such as '(0,0)'  $2 end tid: text  $3 limit: bigint
SELECT id, scope, key, attempt,
    (CASE WHEN state = 1 THEN extract(epoch FROM clock_timestamp() - lease_until) END)::double precision AS since,
    substr(checkpoint, 1, 2000) AS checkpoint
FROM {schema}.onceflight_records
WHERE ctid >= $1::text::tid AND ctid < $2::text::tid
    AND (state = 1 AND keep IS NULL AND lease_until <= clock_timestamp()
        OR status = 409 AND position('onceflight-keep'::bytea IN body) > 0 AND expires_at > clock_timestamp())
LIMIT $3::bigint
