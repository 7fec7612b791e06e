-- Releases a lead whose work had no effect. The record is kept if it has a checkpoint, a caller
-- waits for it, or a successor is about to claim. In all other cases the record becomes a
-- tombstone. Changes one row on success. After a failure, `look` shows why. After a takeover, run
-- `abandon` instead, because the lost attempt may have taken effect.
--
-- :successor is whether the next attempt is about to claim. :keep is the retention of a released
-- record in microseconds, or NULL for no expiry.
UPDATE onceflight_records FORCE INDEX (PRIMARY)
SET expires_at = IF(:successor OR watched OR checkpoint IS NOT NULL, coalesce({now} + :keep, {never}), {now}),
    state = IF(:successor OR watched OR checkpoint IS NOT NULL, 3, 4)
WHERE id = :id AND token = :token AND epoch = :epoch AND state = 1
