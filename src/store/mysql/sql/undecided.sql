-- Selects the undecided records with ids from :from to :to. Undecided records are lost leads that
-- never expire and responses that onceflight::http marked as undecided.
SELECT id, scope, `key`, attempt, IF(state = 1, {now} - lease_until, NULL) AS since, substr(checkpoint, 1, 2000) AS checkpoint
FROM onceflight_records
WHERE id BETWEEN :from AND :to
    AND (state = 1 AND keep IS NULL AND lease_until <= {now}
        OR state = 2 AND status = 409 AND locate('onceflight-keep', body) > 0 AND expires_at > {now})
LIMIT :max
