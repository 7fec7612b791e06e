CAST(pg_advisory_xact_lock({number} # CAST(CAST({epochs} AS regclass) AS bigint)) AS text)
    || CAST(pg_advisory_xact_lock_shared({number}) AS text) IS NOT NULL
