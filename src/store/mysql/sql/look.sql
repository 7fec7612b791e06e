-- Selects the owner and state of a record, which explain a settlement that changed nothing.
SELECT token, epoch, state, attempt, expires_at > {now} AS live FROM onceflight_records WHERE id = :id AND state <> 4
