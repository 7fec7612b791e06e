-- Flags a lead as watched. Returns no row if the lead has ended.
--
-- $1 id: bytea  $2 epoch: bigint
UPDATE {schema}.onceflight_records SET watched = true WHERE id = $1::bytea{and_scope} AND epoch = $2::bigint AND state = 1 RETURNING epoch
