-- Creates schema version 1, in one transaction. It also repairs an incomplete schema: a table that
-- was restored on its own has neither its primary key nor the sequence.

-- The table must not own the sequence, or TRUNCATE ... RESTART IDENTITY would reset the epochs.
CREATE SEQUENCE IF NOT EXISTS {schema}.onceflight_epochs;

CREATE TABLE IF NOT EXISTS {schema}.onceflight_records (
    id bytea PRIMARY KEY,             -- 16 bytes: the hash of scope and key
    scope bytea NOT NULL,
    key bytea NOT NULL,
    fingerprint bytea,
    state smallint NOT NULL,          -- 1 in progress, 2 completed, 3 released
    token bytea NOT NULL,             -- 16 bytes: identifies the claim; zeros if abandoned
    epoch bigint NOT NULL,
    attempt integer NOT NULL,
    taken_over boolean NOT NULL,      -- whether the previous lead was lost
    lease_until timestamptz NOT NULL, -- 'infinity' means no lease
    keep interval,                    -- retention of a lost lead after its lease; NULL for no expiry
    expires_at timestamptz NOT NULL,  -- 'infinity' means never
    status integer,
    body bytea,
    checkpoint bytea,
    watched boolean NOT NULL,         -- whether another process waits
    created_at timestamptz NOT NULL   -- when the flight began
);

-- The primary key has the same name, so this index is only created if the key is missing.
CREATE UNIQUE INDEX IF NOT EXISTS onceflight_records_pkey ON {schema}.onceflight_records (id);
-- A publication for all tables rejects every UPDATE of a table without a primary key.
DO $onceflight$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_index WHERE indrelid = to_regclass(regexp_replace({epochs}, 'epochs$', 'records')) AND indisprimary) THEN
        ALTER TABLE {schema}.onceflight_records ADD PRIMARY KEY USING INDEX onceflight_records_pkey;
    END IF;
END $onceflight$;
CREATE INDEX IF NOT EXISTS onceflight_records_by_scope ON {schema}.onceflight_records (scope, id);
CREATE INDEX IF NOT EXISTS onceflight_records_by_expiry ON {schema}.onceflight_records (expires_at);

-- A recreated sequence must continue above the epochs of the existing records.
SELECT setval({epochs}, max(epoch) + 1000000000) FROM {schema}.onceflight_records
HAVING max(epoch) > coalesce(pg_sequence_last_value(CAST({epochs} AS regclass)), 0);
