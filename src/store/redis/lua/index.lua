-- Wraps an operation if the URL has ?scopes=index. The wrapper keeps the record's ID in the sorted
-- set of the record's scope. The score is the time at which the server expires the record. The set
-- is the last of KEYS, and expires when its last record does.
--
-- Errors from writes to the set are ignored. A server that is out of memory rejects these writes
-- only if the operation wrote nothing, in which case the index needs no update.

local function operation()
{operation}
end

local reply, set = operation(), KEYS[#KEYS]
local id, left, time = string.sub(KEYS[1], -32), redis.call('PTTL', KEYS[1]), redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
if left == -2 then
  redis.pcall('ZREM', set, id)
else
  redis.pcall('ZADD', set, left == -1 and 'inf' or now + left, id)
end
redis.pcall('ZREMRANGEBYSCORE', set, '-inf', now - 1)
local last = redis.pcall('ZRANGE', set, -1, -1, 'WITHSCORES')[2]
if last == 'inf' then
  redis.pcall('PERSIST', set)
elseif last then
  redis.pcall('PEXPIREAT', set, tonumber(last) + 1)
end
return reply
