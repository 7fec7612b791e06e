-- Before a verb that may find its work done, by an earlier try whose replicas didn't answer. A WAIT waits for what its own
-- connection has written. So this writes, and changes nothing. A full server refuses it, and must still drop records.

if REPLICATED then
  local first = redis.pcall('GETRANGE', KEYS[1], 0, 0)
  if first == '' and redis.call('EXISTS', KEYS[1]) == 0 then
    redis.pcall('SET', KEYS[1], '')
    redis.call('DEL', KEYS[1])
  elseif type(first) == 'string' then
    redis.pcall('SETRANGE', KEYS[1], 0, first)
  end
end

