-- Lists the unexpired records of a scope in id order, without responses and checkpoints.
SELECT id, scope, `key`, state, fingerprint, epoch, attempt, nullif(lease_until, {never}) - {now} AS lease_left,
    nullif(expires_at, {never}) - {now} AS expires_in, NULL AS status, NULL AS body, NULL AS checkpoint
FROM onceflight_records
WHERE scope = :scope AND id > :after AND expires_at > {now} AND state <> 4
ORDER BY id LIMIT :max
