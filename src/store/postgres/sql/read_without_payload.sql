-- Selects a record without its response and checkpoint, even if it has expired.
--
-- $1 id: bytea
SELECT id, scope, key, state, fingerprint, epoch, attempt,
    (extract(epoch FROM lease_until) - extract(epoch FROM clock_timestamp()))::double precision AS lease_left,
    (extract(epoch FROM expires_at) - extract(epoch FROM clock_timestamp()))::double precision AS expires_in,
    NULL::integer AS status, NULL::bytea AS body, NULL::bytea AS checkpoint
FROM {schema}.onceflight_records WHERE {by_id}
