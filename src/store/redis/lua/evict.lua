-- Deletes a record in any state. It runs without record.lua so that it also deletes corrupt
-- records. Like forget.lua, it is called twice.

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
if watched ~= '0' then -- An unreadable record may be watched too.
  redis.pcall('PUBLISH', CHANNEL, string.sub(KEYS[1], -32))
end
return redis.call('DEL', KEYS[1])
