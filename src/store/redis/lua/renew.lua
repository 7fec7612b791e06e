-- Restarts the lease. `till` is the deadline, which stops a delayed duplicate from undoing a later
-- renewal.

local lead, lease, till = unpack(ARGV)

if state ~= 'P' or held ~= lead then
  return STALE
end
local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
if now >= tonumber(till) then
  return redis.error_reply('LATE the deadline of the request has passed')
end
lease = tonumber(lease)
local ends, keep = -1, struct.unpack('<i8', found, 56)
if lease >= 0 then
  ends = now + lease
end
if lease >= 0 and keep >= 0 then
  -- This matches `lead_ttl_millis` in mod.rs.
  redis.call('PEXPIRE', KEYS[1], math.ceil((lease + keep) / 1000) + 1 + GRACE)
else
  redis.call('PERSIST', KEYS[1])
end
-- This write must come last. A full server rejects commands that may need memory, unless the script
-- has already made another write.
redis.call('SETRANGE', KEYS[1], 47, struct.pack('<i8', ends))
return DONE
