-- Restarts the lease. `deadline` is when the client gives up on this request. Checking it stops a
-- delayed request from undoing a later renewal.

local lead, lease, deadline = unpack(ARGV)

if state ~= 'P' or held ~= lead then
  return STALE
end
local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
if now >= tonumber(deadline) then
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
-- This write must come last. A server that is out of memory rejects commands that may need memory,
-- unless the script has already made another write.
redis.call('SETRANGE', KEYS[1], 47, struct.pack('<i8', ends))
return DONE
