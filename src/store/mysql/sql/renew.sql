-- Restarts the lease for :lease microseconds, or without an end if the value is NULL. :till is the
-- deadline, which stops a delayed statement from undoing a later renewal.
UPDATE onceflight_records FORCE INDEX (PRIMARY)
SET lease_until = coalesce({now} + :lease, {never}), expires_at = coalesce({now} + :lease + keep, {never})
WHERE id = :id AND token = :token AND epoch = :epoch AND state = 1 AND coalesce({now} < :till, true)
