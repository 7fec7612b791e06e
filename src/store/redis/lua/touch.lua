-- Runs before an operation that an earlier attempt may have applied without reaching the replicas.
-- WAIT only covers the writes of its own connection, so this makes a write that changes nothing.
-- Errors are ignored because a server that is out of memory must still delete records.

if REPLICATED then
  local first = redis.pcall('GETRANGE', KEYS[1], 0, 0)
  if first == '' and redis.call('EXISTS', KEYS[1]) == 0 then
    redis.pcall('SET', KEYS[1], '')
    redis.call('DEL', KEYS[1])
  elseif type(first) == 'string' then
    redis.pcall('SETRANGE', KEYS[1], 0, first)
  end
end

