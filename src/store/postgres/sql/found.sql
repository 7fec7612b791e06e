CAST(state AS integer) AS state, epoch, attempt, CAST(taken_over AS integer) AS taken_over, token,
    CAST(scope = $2::bytea AND key = $3::bytea AS integer) AS is_same_key, fingerprint,
    CASE WHEN state = 1 AND lease_until < 'infinity' THEN
        CAST(extract(epoch FROM greatest(lease_until, statement_timestamp()) - statement_timestamp()) * 1000000 AS bigint) END AS lease_left,
    CAST(expires_at <= statement_timestamp() AS integer) AS is_expired,
    CAST(watched AS integer) AS is_watched, CAST(coalesce(status, 0) < 0 AS integer) AS is_forgotten,
    CAST(checkpoint IS NOT NULL AS integer) AS has_checkpoint, CASE WHEN token = $4::bytea THEN checkpoint END AS checkpoint,
    status, CASE WHEN $5::boolean OR expires_at > statement_timestamp() THEN body END AS body{schema_column}
