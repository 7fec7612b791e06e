-- Marks that somebody waits for a lead. No row changed: it has ended meanwhile.
UPDATE onceflight_records SET watched = true WHERE id = :id AND epoch = :epoch AND state = 1
