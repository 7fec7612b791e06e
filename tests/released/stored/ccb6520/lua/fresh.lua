-- Claims a key that has no record, which is the common case. Runs between record.lua and claim.lua.
--
-- - KEYS: the record, and the epoch counter of its partition.
-- - first: the record of a first attempt, encoded by layout.rs.
-- - ttl: the lifetime of the key in milliseconds, or '' for no expiry.
-- - options: the take-over flag, the watch flag, the followed epoch, and a 16-digit deadline. The
--   deadline stops a delayed request from creating a lead after its caller has given up.

local first, ttl, options = unpack(ARGV)

if not found then
  local time = redis.call('TIME')
  local now = time[1] * 1000000 + time[2]
  if now >= tonumber(sub(options, -16)) then
    return redis.error_reply('LATE the deadline of the request has passed')
  end
  epoch = now
  -- Concatenating the digits from TIME avoids formatting a number, which takes as long as several
  -- commands.
  local last = tonumber(redis.call('GETSET', KEYS[2], time[1] .. sub('00000' .. time[2], -6))) or 0
  if last >= epoch then
    epoch = last + 1
    redis.call('SET', KEYS[2], epoch)
  end
  local ends = struct.unpack('<i8', first, 48)
  if ends >= 0 then
    ends = now + ends
  end
  local record = struct.pack('<c19I8c20i8', first, epoch, sub(first, 28, 47), ends) .. sub(first, 56)
  if ttl == '' then
    redis.call('SET', KEYS[1], record)
  else
    redis.call('SET', KEYS[1], record, 'PX', ttl)
  end
  -- The reply is the negated epoch, because building an array reply would take as long as two
  -- commands. No other script returns a negative number, so the reply is unambiguous.
  return -epoch
end
