, posted AS (
    INSERT INTO onceflight_records (id, scope, key, state, token, attempt, status, body, checkpoint, expires_at, epoch, taken_over,
        lease_until, watched, created_at)
    SELECT :post_id, :post_scope, :post_key, 2, $4::bytea, 1, 0, $1::bytea, :post_user,
        coalesce(clock_timestamp() + :post_ttl * interval '1 us', 'infinity'), epoch, false, now(), false, now()
    FROM inserted WHERE :post_id IS NOT NULL
    ON CONFLICT (id) DO NOTHING
    RETURNING id
)
