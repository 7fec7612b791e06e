-- Selects a record without its response and checkpoint, even if it has expired.
SELECT id, scope, `key`, state, fingerprint, epoch, attempt, nullif(lease_until, {never}) - {now} AS lease_left,
    nullif(expires_at, {never}) - {now} AS expires_in, NULL AS status, NULL AS body, NULL AS checkpoint
FROM onceflight_records WHERE id = :id AND state <> 4
