, inserted_alias AS (
    INSERT INTO onceflight_records (id, scope, key, state, token, attempt, status, body, checkpoint, expires_at, epoch, taken_over,
        lease_until, watched, created_at)
    SELECT :alias_id, :alias_scope, :alias_key, 2, $4::bytea, 1, 0, $1::bytea, :alias_user,
        coalesce(clock_timestamp() + :alias_ttl * interval '1 us', 'infinity'), epoch, false, now(), false, now()
    FROM inserted WHERE :alias_id IS NOT NULL
    ON CONFLICT (id) DO NOTHING
    RETURNING id
)
