-- Stores a checkpoint for the next leader.
--
-- `number` increases with each checkpoint of a process, so that a delayed request cannot overwrite
-- a later checkpoint. The number is stored in the status field, as described in record.lua.

local lead, checkpoint, number = unpack(ARGV)

if state ~= 'P' or held ~= lead then
  return STALE
end
number = tonumber(number)
if number < math.max(status, -1 - status) then
  return DONE
end
number = struct.pack('<i4', status < 0 and -1 - number or number)
local record = sub(found, 1, 3) .. number .. sub(found, 8, 15) .. struct.pack('<i4', #checkpoint)
  .. sub(found, 20, HEAD + name_len + fingerprint_len) .. checkpoint
redis.call('SET', KEYS[1], record, 'KEEPTTL')
return DONE
