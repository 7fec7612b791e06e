-- Abandons a later attempt whose claim reply was lost, so that the next lead reuses its attempt
-- number. As an update by primary key, it waits for an uncommitted claim, which no plain read would
-- show.
UPDATE onceflight_records SET lease_until = {now}, token = repeat(x'00', 16), attempt = greatest(attempt - 1, 1)
WHERE id = :id AND token = :token AND state = 1 AND attempt > 1
