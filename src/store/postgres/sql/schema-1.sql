-- Version 1. Run in a transaction, by whoever comes first or finds that something is missing: a table that was restored by itself has
-- neither its primary key nor the sequence.

-- Not owned by the table: TRUNCATE ... RESTART IDENTITY would let epochs go back.
CREATE SEQUENCE IF NOT EXISTS {schema}.onceflight_epochs;

CREATE TABLE IF NOT EXISTS {schema}.onceflight_records (
    id bytea PRIMARY KEY,             -- 16 bytes: the hash of scope and key
    scope bytea NOT NULL,
    key bytea NOT NULL,
    fingerprint bytea,
    state smallint NOT NULL,          -- 1 in progress, 2 completed, 3 released
    token bytea NOT NULL,             -- 16 bytes: whose claim it is; zeros once it is abandoned
    epoch bigint NOT NULL,
    attempt integer NOT NULL,
    taken_over boolean NOT NULL,      -- from a lead that was lost
    lease_until timestamptz NOT NULL, -- 'infinity': no lease
    keep interval,                    -- how long past its lease a lost lead is remembered; NULL: for ever
    expires_at timestamptz NOT NULL,  -- 'infinity': never
    status integer,
    body bytea,
    checkpoint bytea,
    watched boolean NOT NULL,         -- somebody waits elsewhere
    created_at timestamptz NOT NULL   -- when the flight began
);

-- The primary key has this name, too.
CREATE UNIQUE INDEX IF NOT EXISTS onceflight_records_pkey ON {schema}.onceflight_records (id);
-- A publication for all tables refuses every UPDATE of a table whose index isn't a primary key.
DO $onceflight$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_index WHERE indrelid = to_regclass(regexp_replace({epochs}, 'epochs$', 'records')) AND indisprimary) THEN
        ALTER TABLE {schema}.onceflight_records ADD PRIMARY KEY USING INDEX onceflight_records_pkey;
    END IF;
END $onceflight$;
CREATE INDEX IF NOT EXISTS onceflight_records_by_scope ON {schema}.onceflight_records (scope, id);
CREATE INDEX IF NOT EXISTS onceflight_records_by_expiry ON {schema}.onceflight_records (expires_at);

-- A sequence that was made anew goes on above the records.
SELECT setval({epochs}, max(epoch) + 1000000000) FROM {schema}.onceflight_records
HAVING max(epoch) > coalesce(pg_sequence_last_value(CAST({epochs} AS regclass)), 0);
