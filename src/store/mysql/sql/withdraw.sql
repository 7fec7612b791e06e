-- Abandons a second or later attempt whose claim reply was lost. The next lead reuses the attempt
-- number. As an update by primary key, the statement waits for an uncommitted claim, which no plain
-- read would show.
UPDATE onceflight_records FORCE INDEX (PRIMARY)
SET lease_until = {now}, token = repeat(x'00', 16), attempt = greatest(attempt - 1, 1),
    expires_at = if(expires_at = {never}, coalesce({now} + keep, {never}), expires_at)
WHERE id = :id AND token = :token AND state = 1 AND attempt > 1
