-- Deletes a record in any state, and returns a row if the record existed. The statement ignores
-- scope and key, so it also removes a corrupt record.
--
-- $1 id: bytea
DELETE FROM {schema}.onceflight_records
WHERE id = $1::bytea{and_scope}{own}
    -- $2 expected epoch: bigint. It stops a delayed statement from deleting a newer record.
    AND epoch = $2::bigint{/own}
RETURNING {notify} AS told
