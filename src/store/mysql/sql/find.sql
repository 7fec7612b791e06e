-- Selects the record that decides a claim. :follows is whether the caller follows a lead.
SELECT state, epoch, attempt, taken_over, token, scope = :scope AND `key` = :key AS is_same_key, fingerprint,
    nullif(lease_until, {never}) - {now} AS lease_left, expires_at <= {now} AS is_expired,
    watched AS is_watched, coalesce(status, 0) < 0 AS is_forgotten, checkpoint IS NOT NULL AS has_checkpoint,
    IF(token = :token, checkpoint, NULL) AS checkpoint, status, IF(:follows OR expires_at > {now}, body, NULL) AS body
FROM onceflight_records WHERE id = :id
