-- Selects the owner and state of a record. The result shows why a statement about a lead changed
-- nothing.
SELECT token, epoch, state, attempt, expires_at > {now} AS live FROM onceflight_records WHERE id = :id AND state <> 4
