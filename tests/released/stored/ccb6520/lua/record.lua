-- Reads and validates the record, whose layout is documented in mod.rs. Runs before every operation
-- except evict.lua, and defines these variables:
--
-- - found: the whole record, or false if there is none.
-- - state: 'P' in progress, 'C' completed, 'R' released, or nil if there is no record.
-- - watched: '1' if another process waits, otherwise '0'.
-- - forgotten: whether the record was completed after its key had been forgotten. Such a record
--   counts as expired even if the clock is set back. The flag shares its byte with `watched`.
-- - name_len, fingerprint_len, payload_len: the lengths of the last three fields. payload_len is
--   negative if there is no payload.
-- - status: the response status. While the record is in progress, this field holds the sequence
--   number n of the last checkpoint, or (-1 - n) if the key was forgotten.
-- - epoch: the epoch of the last lead.
-- - held: the epoch and token of the last lead, in their encoded form.
--
-- Every script validates before it writes, so a failed script changes nothing. Numbers are passed
-- to commands directly, which is exact below 2^53. Converting them to strings with `..` would round
-- them. Creating a string with sub or pack takes half as long as running a command, so claims and
-- completions create few strings and no closures.

local sub = string.sub

-- Rewrites one byte with the same value, so that the client's WAIT command waits for this record to
-- reach the replicas. WAIT only covers the writes of its own connection, and another connection may
-- have written the record.
local function replicate()
  if REPLICATED then
    redis.call('SETRANGE', KEYS[1], 0, FORMAT)
  end
end

local found = redis.pcall('GET', KEYS[1])
local format, state, watched, status, name_len, fingerprint_len, payload_len, epoch, held

if found then
  if found.err then -- Only an error reply has this field.
    return string.find(found.err, 'WRONGTYPE', 1, true) and redis.error_reply('CORRUPT it is not a string; format 1 used a hash') or found
  end
  if #found >= HEAD then
    format, state, watched, status, name_len, fingerprint_len, payload_len, epoch = struct.unpack('<c1c1c1i4I4I4i4I8', found)
    held = sub(found, 20, 43)
  end
  if format ~= FORMAT then
    format = sub(found, 1, 1)
    return redis.error_reply(format == FORMAT and 'CORRUPT it is truncated' or string.find(format, '%d') and 'FORMAT ' .. format or 'CORRUPT it has no format version')
  end
  local is_valid = #found == HEAD + name_len + fingerprint_len + (payload_len > 0 and payload_len or 0)
    and (state == 'P' or state == 'R' or state == 'C' and payload_len >= 0)
    and (watched == '0' or watched == '1')
    and epoch < 2 ^ 53
  if not is_valid then
    return redis.error_reply('CORRUPT fields are missing or invalid')
  end
end
local forgotten = state == 'C' and watched == '1'
