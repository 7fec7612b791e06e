-- Generates an epoch from the counter alone, without record.lua. The epoch is a minute ahead of the
-- clock, because the subsequent claim uses the greater of this epoch and the current time, and must
-- end up with this epoch.

local time = redis.call('TIME')
local last = tonumber(redis.call('GET', KEYS[1])) or 0
local epoch = math.max((time[1] + 60) * 1000000 + time[2], last + 1)
redis.call('SET', KEYS[1], epoch)
return epoch
