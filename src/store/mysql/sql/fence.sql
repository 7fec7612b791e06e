-- Assigns a new epoch to a lead whose epoch is below that of an earlier lead.
UPDATE onceflight_records FORCE INDEX (PRIMARY)
SET epoch = :higher
WHERE id = :id AND token = :token AND epoch = :epoch AND state = 1
