-- Returns the existing record, or inserts and returns a new one. Returns no row if a concurrent
-- claim inserted first.
--
-- $1 to $5 as in `find`  $6 fingerprint or NULL: bytea
-- $7 lease or NULL (none)  $8 keep or NULL (no expiry): bigint, microseconds
-- $9 initial checkpoint or NULL: bytea
WITH found AS (
    SELECT {found} FROM {schema}.onceflight_records WHERE {by_id}
), inserted AS (
    INSERT INTO {schema}.onceflight_records
    SELECT $1::bytea, $2::bytea, $3::bytea, $6::bytea, 1, $4::bytea, nextval({epochs}), 1, false,
        coalesce(clock_timestamp() + $7::bigint * interval '1 us', 'infinity'), $8::bigint * interval '1 us',
        coalesce(clock_timestamp() + ($7::bigint + $8::bigint) * interval '1 us', 'infinity'), NULL, NULL, $9::bytea, false, clock_timestamp()
    WHERE CASE WHEN EXISTS (SELECT FROM found) THEN false{own}
        -- $10 deadline: timestamptz. It stops a delayed statement from creating a lead without a
        -- caller.
        WHEN statement_timestamp() >= $10::timestamptz THEN false{/own}
        ELSE {lock} END
    -- Naming the column makes the statement fail if the unique index is missing.
    ON CONFLICT (id) DO NOTHING
    RETURNING epoch
){insert_alias}
SELECT *{alias_column} FROM (
    TABLE found UNION ALL SELECT 1, epoch, 1, 0, $4::bytea, 1, NULL, NULL, 0, 0, 0, 0, $9::bytea, NULL, NULL{schema_column} FROM inserted
) AS record
