-- Selects the record that decides a claim.
--
-- $1 id  $2 scope  $3 key  $4 token: bytea  $5 whether the caller follows a lead: boolean
SELECT {found} FROM {schema}.onceflight_records WHERE {by_id}
