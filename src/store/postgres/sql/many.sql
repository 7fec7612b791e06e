-- Batch statements. Each array has one element per key, and `ordinal` numbers the keys from 1. The
-- last parameter of `claim` and `renew` is a deadline, after which a delayed statement has no
-- effect.

-- name: claim
-- Inserts the keys that have no record, and returns the records of the others. A key that another
-- transaction is claiming is omitted, so the statement never waits for one key while it holds the
-- locks of other keys.
--
-- $1 ids  $2 scopes  $3 keys  $4 fingerprints  $5 tokens  $6 leases  $7 keeps: as in `claim.sql`
WITH requested AS MATERIALIZED (
    SELECT * FROM unnest($1::bytea[], $2::bytea[], $3::bytea[], $4::bytea[], $5::bytea[], $6::bigint[], $7::bigint[])
        WITH ORDINALITY AS my (my_id, my_scope, my_key, my_fingerprint, my_token, lease, keep_for, ordinal)
    WHERE statement_timestamp() < $8::timestamptz
), found AS (
    SELECT {found}, ordinal FROM requested JOIN {schema}.onceflight_records ON id = my_id
), inserted AS (
    INSERT INTO {schema}.onceflight_records (
        id, scope, key, fingerprint, state, token, epoch, attempt, taken_over, lease_until, keep, expires_at, watched, created_at)
    SELECT my_id, my_scope, my_key, my_fingerprint, 1, my_token, nextval({epochs}), 1, false,
        coalesce(clock_timestamp() + lease * interval '1 us', 'infinity'), keep_for * interval '1 us',
        coalesce(clock_timestamp() + (lease + keep_for) * interval '1 us', 'infinity'), false, clock_timestamp()
    FROM requested
    WHERE CASE
        WHEN ordinal IN (SELECT ordinal FROM found) THEN false
        -- The server's lock table is shared by all sessions and holds a few thousand locks by
        -- default, so at most eight of these statements may insert at once.
        WHEN coalesce(
            (SELECT true FROM generate_series(0, 7) AS slot WHERE pg_try_advisory_xact_lock(x'6f6e6365'::integer, slot) LIMIT 1),
            (SELECT pg_advisory_xact_lock(x'6f6e6365'::integer, floor(random() * 8)::integer) IS NOT NULL))
        -- This is the lock that a single claim takes. The epoch is generated while it is held.
        THEN pg_try_advisory_xact_lock(('x' || encode(substr(my_id, 1, 8), 'hex'))::bit(64)::bigint)
    END
    ON CONFLICT (id) DO NOTHING
    RETURNING id, epoch
)
TABLE found
-- The IDs and epochs of the new records are concatenated in the body of a row without an ordinal.
UNION ALL SELECT NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, string_agg(id || int8send(epoch), ''), NULL
FROM inserted

-- name: renew
-- Skips locked rows, because waiting for them could deadlock with a completion of the same keys.
--
-- $1 ids  $2 tokens  $3 epochs  $4 lease: as in `renew.sql`
WITH renewed AS (
    UPDATE {schema}.onceflight_records
    SET lease_until = coalesce(clock_timestamp() + $4::bigint * interval '1 us', 'infinity'),
        expires_at = coalesce(clock_timestamp() + $4::bigint * interval '1 us' + keep, 'infinity')
    FROM (
        SELECT my_id, ordinal
        FROM unnest($1::bytea[], $2::bytea[], $3::bigint[]) WITH ORDINALITY AS my (my_id, my_token, my_epoch, ordinal)
        JOIN {schema}.onceflight_records AS r ON r.id = my_id AND r.token = my_token AND r.epoch = my_epoch AND r.state = 1
        WHERE statement_timestamp() < $5::timestamptz
        FOR NO KEY UPDATE OF r SKIP LOCKED
    ) AS free
    WHERE id = my_id
    RETURNING ordinal
)
SELECT array_agg(ordinal) AS ordinals FROM renewed

-- name: complete
-- $1 ids  $2 tokens  $3 epochs  $4 statuses  $5 bodies  $6 ttls: as in `complete.sql`
WITH saved AS (
    UPDATE {schema}.onceflight_records
    SET state = 2, status = my_status, body = my_body, checkpoint = NULL,
        expires_at = coalesce(clock_timestamp() + CASE WHEN status < 0 THEN 0 ELSE ttl END * interval '1 us', 'infinity'),
        watched = {notify} IS NOT NULL
    FROM unnest($1::bytea[], $2::bytea[], $3::bigint[], $4::integer[], $5::bytea[], $6::bigint[])
        WITH ORDINALITY AS my (my_id, my_token, my_epoch, my_status, my_body, ttl, ordinal)
    WHERE id = my_id AND token = my_token AND epoch = my_epoch AND state = 1
    RETURNING ordinal
)
SELECT array_agg(ordinal) AS ordinals FROM saved

-- name: read
-- $1 ids. The columns are those of `read.sql`.
SELECT id, scope, key, state, fingerprint, epoch, attempt,
    (extract(epoch FROM lease_until) - extract(epoch FROM clock_timestamp()))::double precision AS lease_left,
    (extract(epoch FROM expires_at) - extract(epoch FROM clock_timestamp()))::double precision AS expires_in,
    status, body, checkpoint
FROM {schema}.onceflight_records WHERE id = ANY ($1::bytea[])

-- name: epochs
-- $1 ids
SELECT ordinal, epoch
FROM unnest($1::bytea[]) WITH ORDINALITY AS my (my_id, ordinal) JOIN {schema}.onceflight_records ON id = my_id

-- name: evict
-- $1 ids  $2 epochs: as in `evict.sql`
WITH deleted AS (
    DELETE FROM {schema}.onceflight_records
    USING unnest($1::bytea[], $2::bigint[]) WITH ORDINALITY AS my (my_id, my_epoch, ordinal)
    WHERE id = my_id AND epoch = my_epoch
    RETURNING ordinal, {notify} AS notified
)
SELECT array_agg(ordinal) AS ordinals FROM deleted
