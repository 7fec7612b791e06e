-- Replaces a record in any state with a tombstone. The statement ignores scope and key, so it also
-- removes a corrupt record.
UPDATE onceflight_records FORCE INDEX (PRIMARY)
SET expires_at = {now}, state = 4, token = repeat(x'00', 16)
WHERE id = :id AND epoch = :epoch AND state <> 4
