-- Stores a checkpoint for the next leader. Returns a row unless the lead was superseded.
--
-- $1 id  $2 token: bytea  $3 epoch: bigint  $4 checkpoint: bytea
UPDATE {schema}.onceflight_records SET {own}
    -- $5 sequence number: integer. It stops a delayed duplicate from overwriting a later
    -- checkpoint. The status column stores the number, with its bits inverted if the key was
    -- forgotten.
    status = CASE WHEN status < 0 THEN ~greatest(~status, $5::integer) ELSE greatest(status, $5::integer) END,
    checkpoint = CASE WHEN greatest(status, ~status) > $5::integer THEN checkpoint ELSE $4::bytea END{/own}{public}checkpoint = $4::bytea{/public}
WHERE id = $1::bytea{and_scope} AND token = $2::bytea AND epoch = $3::bigint AND state = 1
RETURNING id
