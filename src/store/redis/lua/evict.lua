-- Deletes a record in any state. This script runs without record.lua so that it can also delete
-- corrupt records.
--
-- The client calls the script twice. The first call has no argument and returns the record's epoch
-- and token. The second call passes them back, so that a delayed request cannot delete a newer
-- record.

local function part(first, last)
  local bytes = redis.pcall('GETRANGE', KEYS[1], first, last)
  return type(bytes) == 'string' and bytes or ''
end

local lead, watched = part(19, 42), part(2, 2)
if redis.call('EXISTS', KEYS[1]) == 0 then
  return ARGV[1] and 0 or false
end
if not ARGV[1] then
  return lead
end
if lead ~= ARGV[1] then
  return 0
end
if watched ~= '0' then -- If the flag is unreadable, a process may be waiting too.
  redis.pcall('PUBLISH', CHANNEL, string.sub(KEYS[1], -32))
end
return redis.call('DEL', KEYS[1])
