-- Selects the owner and state of a record. The result shows why a statement about a lead changed
-- nothing.
--
-- $1 id: bytea
SELECT token, epoch, state, attempt FROM {schema}.onceflight_records WHERE {by_id}
