-- Deletes records that expired at least {grace} microseconds ago. The delay lets followers read an
-- expired response. Rows that another transaction has locked are skipped.
DELETE r FROM onceflight_records AS r JOIN (
    SELECT id FROM onceflight_records WHERE expires_at <= {now} - {grace} ORDER BY expires_at LIMIT :max FOR UPDATE SKIP LOCKED
) AS gone ON gone.id = r.id
