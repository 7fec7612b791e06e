-- Completes a lead. Changes one row on success. Otherwise `look` shows why. If the key was
-- forgotten while in progress (negative status), only existing followers get the response. It
-- expires a second early, because a concurrent reader may have read the clock before this statement.
--
-- :status is a number, :body is bytes, and :ttl is in microseconds, or NULL for no expiry.
UPDATE onceflight_records FORCE INDEX (PRIMARY)
SET expires_at = coalesce({now} + IF(status < 0, -1000000, :ttl), {never}),
    state = 2, status = :status, body = :body, checkpoint = NULL
WHERE id = :id AND token = :token AND epoch = :epoch AND state = 1
