-- Around a verb, with ?scopes=index: keeps the record's id in a sorted set of its scope, with the time at which the server drops the record.
-- The set is the last of KEYS, and goes with its last record. A server that is full refuses only what the verb hasn't changed, so the
-- errors of pcall don't count.

local function verb()
{verb}
end

local answer, set = verb(), KEYS[#KEYS]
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
return answer
