ON DUPLICATE KEY UPDATE
    -- This clause ends the INSERT of a batch of claims. It gives a tombstone, or an expired or
    -- abandoned record, to the new lead, and leaves any other record unchanged. The epochs of the
    -- batch are generated before its rows are locked, so a record with a later epoch is left
    -- unchanged too. So is an expired record for a claim that follows a lead, and may need its response.
    --
    -- Columns are assigned in order. Setting watched to 2 tells the later assignments that this
    -- claim leads, and 3 that it also continues the previous attempt.
    watched = CASE
        WHEN epoch >= VALUES(epoch) THEN watched
        WHEN state = 4 OR expires_at <= @onceflight_began THEN IF({follows}, watched, 2)
        WHEN {takes_over} AND state = 1 AND token = repeat(x'00', 16)
            AND fingerprint <=> VALUES(fingerprint) AND checkpoint IS NULL THEN 3
        ELSE watched END,
    epoch = IF(watched >= 2, VALUES(epoch), epoch),
    scope = IF(watched >= 2, VALUES(scope), scope),
    `key` = IF(watched >= 2, VALUES(`key`), `key`),
    fingerprint = IF(watched >= 2, VALUES(fingerprint), fingerprint),
    token = IF(watched >= 2, VALUES(token), token),
    attempt = CASE watched WHEN 2 THEN 1 WHEN 3 THEN least(attempt, 2147483646) + 1 ELSE attempt END,
    taken_over = IF(watched >= 2, watched = 3, taken_over),
    state = IF(watched >= 2, 1, state),
    lease_until = IF(watched >= 2, VALUES(lease_until), lease_until),
    keep = IF(watched >= 2, VALUES(keep), keep),
    expires_at = IF(watched >= 2, VALUES(expires_at), expires_at),
    status = IF(watched >= 2, NULL, status),
    body = IF(watched >= 2, NULL, body),
    checkpoint = IF(watched >= 2, NULL, checkpoint),
    created_at = IF(watched = 2, VALUES(created_at), created_at),
    watched = IF(watched >= 2, false, watched)
