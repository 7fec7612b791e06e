-- Deletes a record that is not in progress. Returns a row if the record existed, with `live` set if
-- the record had not expired. An in-progress record is not deleted, and `live` is false. Such a
-- record gets a negative status, so that only existing followers get its response.
--
-- $1 id  $2 scope  $3 key: bytea
WITH marked AS (
    UPDATE {schema}.onceflight_records SET status = least(coalesce(status, 0), ~coalesce(status, 0))
    WHERE id = $1::bytea AND scope = $2::bytea AND key = $3::bytea AND state = 1{own} AND epoch = $4::bigint{/own}
    RETURNING false AS live
), dropped AS (
    DELETE FROM {schema}.onceflight_records
    WHERE id = $1::bytea AND scope = $2::bytea AND key = $3::bytea AND state <> 1{own}
        -- $4 expected epoch: bigint. It stops a delayed statement from deleting a newer record.
        AND epoch = $4::bigint{/own}
    RETURNING expires_at > clock_timestamp() AS live
)
TABLE marked UNION ALL TABLE dropped
