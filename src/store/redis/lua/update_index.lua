-- Updates the scope index in place of index.lua, while a slot migration has a record and its
-- scope's set on different servers. Another operation may have run since the client read the
-- record's TTL, so this script never removes an entry or makes it expire earlier. An outdated entry
-- is harmless, because listings skip IDs whose records no longer exist.
--
-- - KEYS: the scope's set.
-- - left: the PTTL of the record.

local set, id, left, time = KEYS[1], ARGV[1], tonumber(ARGV[2]), redis.call('TIME')
local known = redis.call('ZSCORE', set, id)
if left == -2 or known == 'inf' then
  return 0
end
local ends = time[1] * 1000 + math.floor(time[2] / 1000) + left
redis.call('ZADD', set, left == -1 and 'inf' or math.max(ends, tonumber(known) or 0), id)
local last = redis.call('ZRANGE', set, -1, -1, 'WITHSCORES')[2]
if last == 'inf' then
  return redis.call('PERSIST', set)
end
return redis.call('PEXPIREAT', set, tonumber(last) + 1)
