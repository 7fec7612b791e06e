-- Ends a lead without a response. `mode` is 'cancel' or 'abandon'.
--
-- If `lead` is only a token, the script withdraws that token's claim regardless of its epoch. If
-- the claim was the first attempt, it is cancelled. Otherwise it is abandoned, because the previous
-- attempt may have taken effect. The attempt number is then decremented, so the withdrawn claim
-- does not count as an attempt.

local lead, mode, successor, ttl = unpack(ARGV)
local withdraws = #lead == 16

if not found then
  return DONE
end
if state == 'P' and held == sub(lead, 1, 8) .. NOBODY then
  return DONE -- This is a retry, and the lead is already abandoned.
end
if held ~= lead and not (withdraws and sub(held, 9) == lead) then
  return STALE
end
if state ~= 'P' then
  return state == 'R' and DONE or STALE
end
local attempt = sub(found, 44, 47)
if withdraws and struct.unpack('<I4', attempt) > 1 then
  mode, attempt = 'abandon', struct.pack('<I4', struct.unpack('<I4', attempt) - 1)
end
if watched == '1' then
  redis.pcall('PUBLISH', CHANNEL, sub(KEYS[1], -32))
end
if mode == 'abandon' then
  local ends, keep = struct.unpack('<i8i8', found, 48)
  if ends < 0 and keep >= 0 then -- The retention of a lead with an endless lease starts now.
    redis.call('PEXPIRE', KEYS[1], math.ceil(keep / 1000) + 1 + GRACE)
  end
  -- Clearing the token stops a renewal that is still in flight from reviving the lead.
  local time = redis.call('TIME')
  local ended = struct.pack('<i8', time[1] * 1000000 + time[2])
  redis.call('SETRANGE', KEYS[1], 2, '0' .. sub(found, 4, 27) .. NOBODY .. attempt .. ended)
elseif successor == '1' or watched == '1' or payload_len >= 0 then
  redis.call('SET', KEYS[1], FORMAT .. 'R0' .. sub(found, 4), 'PX', ttl)
else
  redis.call('DEL', KEYS[1])
end
return DONE
