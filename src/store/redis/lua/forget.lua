-- Deletes a record that is not in progress. The client calls this script twice. The first call has
-- no argument and returns the record's epoch and token. The second call passes them back as `lead`,
-- so that a delayed request cannot delete a newer record.

local lead = ARGV[1]

if not lead then
  return held or false
end
if held ~= lead then
  return 0
end
if state == 'P' then -- Flag the lead, so that only existing followers get its response.
  if status >= 0 then
    redis.call('SETRANGE', KEYS[1], 3, struct.pack('<i4', -1 - status))
  end
  return 0
end
local left = redis.call('PTTL', KEYS[1])
redis.call('DEL', KEYS[1])
return not forgotten and (left < 0 or left > GRACE) and 1 or 0
