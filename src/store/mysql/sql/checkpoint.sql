-- Stores a checkpoint for the next leader. :number increases with each checkpoint of a process, so
-- that a delayed duplicate cannot overwrite a later checkpoint. The status column stores the
-- number, with its bits inverted if the key was forgotten.
UPDATE onceflight_records FORCE INDEX (PRIMARY)
SET checkpoint = IF(greatest(coalesce(status, 0), -1 - coalesce(status, 0)) > :number, checkpoint, :data),
    status = IF(status < 0, -1 - greatest(-1 - status, :number), greatest(coalesce(status, 0), :number))
WHERE id = :id AND token = :token AND epoch = :epoch AND state = 1
