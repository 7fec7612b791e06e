-- Abandons a lead whose work may have taken effect, by ending its lease and clearing its token.
-- The retention of a lead with an endless lease starts now.
-- Changes one row on success. Otherwise `look` shows why.
UPDATE onceflight_records FORCE INDEX (PRIMARY)
SET lease_until = {now}, token = repeat(x'00', 16),
    expires_at = if(expires_at = {never}, coalesce({now} + keep, {never}), expires_at)
WHERE id = :id AND token = :token AND epoch = :epoch AND state = 1
