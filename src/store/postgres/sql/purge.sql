-- Deletes records that expired at least {grace} ago, and returns a row for each. The delay lets
-- followers read an expired response. Rows that another purge or a claim has locked are skipped.
--
-- $1 limit: bigint
DELETE FROM {schema}.onceflight_records
WHERE ctid = ANY (ARRAY(
    -- An index scan needs a stable time, so this uses statement_timestamp().
    SELECT ctid FROM {schema}.onceflight_records
    WHERE expires_at <= statement_timestamp() - interval '{grace}'
    ORDER BY expires_at LIMIT $1::bigint
    FOR UPDATE SKIP LOCKED))
    -- A ctid is not unique in a partitioned table. No index matches this form of the condition.
    AND expires_at + interval '{grace}' <= statement_timestamp()
RETURNING id
