-- Returns the fields of an unexpired record. The payload is included if `with_payload` is '1'.

local with_payload = ARGV[1]

local left = found and redis.call('PTTL', KEYS[1])
if not found or forgotten or (left >= 0 and left <= GRACE) then
  return false
end
local time = redis.call('TIME')
local attempt, ends = struct.unpack('<I4i8', found, 44)
local lease_left = state == 'P' and ends >= 0 and math.max(ends - time[1] * 1000000 - time[2], 0)
local fingerprint_at = HEAD + name_len + 1
return {
  sub(found, HEAD + 1, HEAD + name_len), sub(found, fingerprint_at, fingerprint_at + fingerprint_len - 1), state, epoch, attempt, lease_left,
  left >= 0 and left - GRACE, status, with_payload == '1' and payload_len >= 0 and sub(found, fingerprint_at + fingerprint_len),
}
