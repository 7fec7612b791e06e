-- Deletes a record that is not in progress. An in-progress record gets a negative status instead,
-- so that only existing followers get its response. The statement matches the epoch and state that
-- were read, so it cannot delete a newer record if it reaches the server late.
UPDATE onceflight_records FORCE INDEX (PRIMARY)
SET status = IF(state = 1, least(coalesce(status, 0), -1 - coalesce(status, 0)), status),
    expires_at = IF(state = 1, expires_at, {now}), state = IF(state = 1, 1, 4)
WHERE id = :id AND scope = :scope AND `key` = :key AND epoch = :epoch AND state = :state
